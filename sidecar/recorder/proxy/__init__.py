"""The recording proxy: the agent's calls to models and tools pass through it.

Calls are journalled with the task that made them. A re-run of that task gets the recorded answers, so it pays for
no call twice and repeats no effect. The rules are in ``bridge.calls``.
"""
