"""The TCP transport, which ships a worker's checkpoints and journal to log files on another host.

``server`` receives them, ``shipper`` sends them, and ``logs`` holds the files of both. The rules are in
``bridge.transport``; ``sidecar.worker`` connects the transport to a store.
"""
