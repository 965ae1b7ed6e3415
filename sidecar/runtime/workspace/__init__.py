"""Makes the directory of ``--workspace`` part of a task.

``files`` moves snapshots between the directory and the journal, ``turns`` begins and ends a run's turns with them,
and ``calls`` follows the run's recorded calls. ``restores`` takes the files back after a lost run, ``relaunch``
does so before a launched agent starts, and ``heartbeat`` notes until when a run lived. The rules are in
``bridge.workspace``.
"""
