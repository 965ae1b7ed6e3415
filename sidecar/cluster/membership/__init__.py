"""Cluster membership: the member list, its changes, and the rebalancing of journals afterwards.

It also covers two-host pairs and sidecars that join without a vote.
"""
