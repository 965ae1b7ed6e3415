"""The sidecar process, which runs beside an A2A agent and journals its tasks so that a standby can continue them.

This package does the I/O: sockets, disk and timers. The protocol's rules are pure functions in ``bridge``.
"""

__version__ = "0.1.0"
