"""Reads and writes the directory of ``--workspace``. Everything here blocks, and nothing knows of a journal.

``directory`` scans and restores the files, ``marker`` remembers which task used them last, ``pulse`` until when
its run lived, and ``writers`` finds the processes that may be changing them. ``repository`` handles a git
directory outside the workspace. The rules are in ``bridge.workspace``.
"""
