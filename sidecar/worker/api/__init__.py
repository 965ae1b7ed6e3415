"""The worker service: ``sidecar.worker`` for remote callers, which name a claim by handoff id and fence.

``service`` has the operations and ``leases`` the claims behind them. ``http`` serves them on the control port, and
``dhp-mcp`` as tools. In a cluster the service writes through ``cluster.workers``.
"""
