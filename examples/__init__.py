"""Example agents and workers, written to be run and read.

The ``demo`` and ``handoff_kit`` packages kill them in the middle of a task and check that the task still
completes.
"""
