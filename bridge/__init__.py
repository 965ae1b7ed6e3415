"""The durable handoff protocol: its data types, rules and state machines.

The rules are data in, data out. They do no I/O, read no clock, draw no random numbers and never await; the
``sidecar`` package supplies their inputs and carries out their effects.
"""
