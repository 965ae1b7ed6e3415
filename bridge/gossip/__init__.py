"""Gossip about cluster membership and handoff ownership: SWIM with Lifeguard, as a state machine without I/O.

The results are hints for routing, display and the choice of a standby. Fences and commits never depend on them.
"""
