"""The keeper finds the processes that hold a file or a port."""

import os
import socket
import subprocess
from types import SimpleNamespace

import psutil
import pytest

from sidecar.agent_side import workers
from sidecar.agent_side.footprint import Footprint, Scope
from sidecar.agent_side.tree import ProcessTree


def test_a_file_is_another_programs_only_while_that_has_it_open_for_writing(tmp_path):
    footprint = Footprint(Scope(ProcessTree(), frozenset(), ()))
    first, second, read = (tmp_path / name for name in ("first", "second", "read"))
    read.touch()
    paths = [str(first), str(second), str(read)]
    with first.open("w"), second.open("a"), read.open():
        assert [footprint._not_held_by_others([each]) for each in paths] == [[], [], [str(read)]]
    assert footprint._not_held_by_others(paths) == paths


@pytest.mark.parametrize("has_netlink", [True, False])
def test_a_ports_holders_are_the_processes_that_listen_there(monkeypatch, has_netlink):
    if not has_netlink:
        monkeypatch.delattr(socket, "AF_NETLINK")
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()),
        server.accept()[0] as accepted,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=server) as heir,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=accepted) as other,
    ):
        tree = SimpleNamespace(members=lambda: {*map(psutil.Process, (os.getpid(), heir.pid, other.pid))})
        assert workers.holders(tree, server.getsockname()[1]) == {os.getpid(), heir.pid}
        assert workers.holders(tree, None) == set()
