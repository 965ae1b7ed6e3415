"""Cluster support: the protocol between sidecars, journal replication to a quorum, and membership.

``transport`` connects sidecars, ``rpc`` carries their calls and ``service`` answers them. ``replication``
implements ``ports.Voter`` over several voters, ``membership`` keeps the member list and ``leases`` tracks live
sessions. ``store`` presents the cluster to the runtime as one store, and ``node`` wires the parts together.
"""
