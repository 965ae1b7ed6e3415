"""Logs, Prometheus metrics and OpenTelemetry traces. ``spans`` and ``export`` are loaded only if tracing is on."""
