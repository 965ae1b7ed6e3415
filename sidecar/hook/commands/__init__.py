"""The program that an agent starts in place of a command, so that the command can be recorded and replayed.

``stand_in`` is the process that the agent knows. ``runner`` runs the command beside it, and outlives a dead agent.
They use only the standard library, so that they start quickly.
``sidecar/recorder/proxy/commands/frames.py`` describes the frames.
"""
