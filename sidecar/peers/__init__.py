"""Cluster support: the protocol between sidecars, journal replication to a quorum, and membership.

``codec`` and ``frames`` define the wire format, ``sealing`` authenticates it, and ``link`` and ``port`` are the
client and server ends of a connection. ``quorum`` implements ``ports.Voter`` over several voters, ``sessions``
renews and tracks leases, and ``cluster`` wires the parts together.
"""
