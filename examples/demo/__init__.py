"""The takeover demo: ``python -m examples.demo``.

Each act starts real agents and sidecars, kills or stops some of them during a task, and checks that an unmodified
A2A client still receives the complete result.
"""
