"""The sidecar's knowledge of its agent: its card, its runs, its contexts and ids, and its signs of life.

``sidecar.relay.agent`` is the client that talks to the agent. This package keeps and looks up what that has shown.
"""
