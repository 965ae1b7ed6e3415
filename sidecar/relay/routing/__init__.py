"""Routing of new tasks from a gateway to the sidecar that will run them.

The gateway accepts the message and picks an owner (``gateway``, ``owners``). The owner dispatches and claims the
task in one commit (``endpoint``). ``protocol`` defines the encrypted requests between them.
"""
