"""The rules for a directory that is part of a task (``--workspace``).

``tree`` describes and compares the files, ``history`` reads their snapshots from a journal, and ``replay`` decides
which state a re-run's files are brought to, with ``content`` to compare two runs' changes.
``authors``, ``displaced``, ``excluded``, ``git`` and ``outer`` keep a restore from undoing a person's work.
``sidecar.host.workspace`` reads and writes the directory.
"""
