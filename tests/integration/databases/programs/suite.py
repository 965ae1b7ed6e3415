"""Runs a driver's own tests in this process, and returns the verdict on each."""

import io
import os
import sqlite3
import unittest
import uuid
from unittest import mock


def in_files(connect):
    """The hook leaves a database in memory alone, so each of those becomes a file."""

    def replacement(database=None, *args, **kwargs):
        return connect(f"{uuid.uuid4()}.db" if database == ":memory:" else database, *args, **kwargs)

    return mock.patch.object(sqlite3, "connect", replacement)


def run(directory, start, *, files=False):
    os.chdir(directory)
    with in_files(sqlite3.connect) if files else io.StringIO():
        loader = unittest.TestLoader()
        tests = (
            loader.discover(start, top_level_dir=directory) if "/" in start else loader.loadTestsFromName(start)
        )
        result = unittest.TextTestRunner(io.StringIO()).run(tests)
    faults = {each.id(): text.strip().splitlines()[-1][:200] for each, text in result.failures + result.errors}
    return {"ran": result.testsRun, "skipped": len(result.skipped), "faults": faults}
