"""Inspects and changes the machine on which the agent runs.

``agent_side`` inspects the agent's processes, files and connections, through the keeper if the agent is attached.
``workspace`` scans and restores the directory of ``--workspace``.
"""
