"""A command is recognised although the processes above it end while they are looked up."""

import subprocess
import sys
from itertools import count

import psutil
import pytest

from sidecar.host.agent_side.commands import ancestry_of

KEEPER = """
import os, subprocess, sys
from sidecar.base.util.host import adopt_orphans
adopt_orphans()
subprocess.Popen(["sh", "-c", sys.argv[1]])
try:
    while True:
        os.wait()
except ChildProcessError:
    pass
"""
NESTED = """sh -c 'sh -c "echo \\$\\$; read line; :" mark; :'; :"""

pytestmark = pytest.mark.skipif(not psutil.LINUX, reason="only Linux lets the keeper adopt orphans")


@pytest.fixture
def stand_in():
    """A process with a parent, a grandparent and a keeper."""
    command = [sys.executable, "-c", KEEPER, NESTED]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as keeper:
        yield psutil.Process(int(keeper.stdout.readline()))


@pytest.mark.parametrize("lookups", range(1, 5))
@pytest.mark.parametrize("generation", [0, 1], ids=["parent", "grandparent"])
def test_the_end_of_an_ancestor_does_not_hide_the_others(stand_in, monkeypatch, generation, lookups):
    victim, original, calls = stand_in.parents()[generation], psutil.Process.ppid, count(1)

    def ppid(process):
        found = original(process)
        if next(calls) == lookups:
            victim.kill()
            victim.wait()
        return found

    monkeypatch.setattr(psutil.Process, "ppid", ppid)
    found = ancestry_of(stand_in.pid, "mark")

    assert next(calls) > lookups
    assert found.pids
    assert not found.is_of_coding_agent


def test_a_command_has_no_ancestry_if_its_ancestors_are_hidden(stand_in, monkeypatch):
    def denied(process):
        raise psutil.AccessDenied(process.pid)

    monkeypatch.setattr(psutil.Process, "ppid", denied)
    assert ancestry_of(stand_in.pid, "mark") is None


def test_an_id_from_a_sandbox_has_no_ancestors(stand_in):
    assert ancestry_of(stand_in.pid, "another mark") == ([], False)
