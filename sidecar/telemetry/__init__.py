"""Logs and metrics: the formatters, the task context of log lines and the Prometheus export."""
