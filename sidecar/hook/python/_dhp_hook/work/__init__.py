"""Follows a run from its request into threads, tasks and queues."""
