"""The path between clients and the agent.

``front`` serves clients, and ``agent`` calls the agent. ``legacy`` converts A2A 0.3, ``push`` delivers webhooks,
and ``routing`` takes a gateway's requests to a task's owner.
"""
