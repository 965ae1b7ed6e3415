"""Works on the machine where the agent runs.

``agent_side`` inspects its processes, files and connections, through the keeper if it is attached. ``workspace``
scans and restores its directory.
"""
