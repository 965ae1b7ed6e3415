"""A task's journal as the runtime uses it: the owner's writer, the fan-out to followers, and the view row.

It also holds what entries carry or yield: clients' credentials, bindings to the agent's ids, and status texts.
"""
