"""Replication of each handoff's journal to a quorum of voters: elections, appends and catch-up.

The rules are in ``bridge.proposer`` and ``bridge.quorum``; this package does their I/O.
"""
