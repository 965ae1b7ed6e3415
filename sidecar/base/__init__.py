"""The parts that every other package may use.

These are options, errors, the records and ports between packages, telemetry, and helpers for the network, the
memory and the operating system. Nothing here knows how a task runs.
"""
