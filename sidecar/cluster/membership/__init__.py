"""Cluster membership: the member list, its changes, and the rebalancing and catch-up of journals.

It also covers two-host pairs and sidecars that join without a vote.
"""
