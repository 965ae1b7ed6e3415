"""The operator's interface to a sidecar.

It holds the control port, and the commands that inspect journals or send orders about tasks and cluster
membership.
"""
