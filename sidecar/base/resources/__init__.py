"""Limits on the process's resources: the memory budget, the event loop's time, and the sizes of answers."""
