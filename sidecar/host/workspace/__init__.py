"""Reads and writes the directory of ``--workspace``. Everything here blocks, and nothing knows of a journal.

``directory`` scans and restores the files, ``marker`` remembers which task used them last, ``pulse`` until when
its run lived, and ``inspector`` asks the agent's side about its processes and its git repositories.
The rules are in ``bridge.workspace``.
"""
