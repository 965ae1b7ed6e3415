"""Replication of each handoff's journal to a quorum of voters: elections and appends.

The rules are in ``bridge.consensus.proposer`` and ``bridge.consensus.quorum``; this package does their I/O.
"""
