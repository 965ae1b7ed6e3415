"""Records and replays the steps of a run.

``proxy`` receives them from the agent and carries them out. ``recording`` journals them, and drives the
step machine.
"""
