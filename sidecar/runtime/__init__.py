"""The sidecar's runtime: accepts messages, owns handoffs, drives the agent and takes over orphans.

The fronts call it through ``service``. It carries out the rules of ``bridge`` against the store and the agent
link.
"""
