"""The keeper finds the processes that hold a file or a port."""

import os
import socket
import subprocess
from types import SimpleNamespace

import psutil
import pytest

from sidecar.base.system import sockets
from sidecar.base.util.unix_sockets import listen_at
from sidecar.host.agent_side import workers
from sidecar.host.agent_side.footprint import Footprint, Scope
from sidecar.host.agent_side.sockets import unix_servers
from sidecar.host.agent_side.tree import ProcessTree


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
        monkeypatch.setattr(sockets, "_AF_NETLINK", 255)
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


@pytest.mark.parametrize(("is_sidecars", "servers"), [(True, []), (False, ["served"])])
def test_the_sidecars_own_socket_is_none_of_the_agents_servers(tmp_path, monkeypatch, is_sidecars, servers):
    monkeypatch.chdir(tmp_path)
    if is_sidecars:
        server = listen_at(tmp_path / "served")
    else:
        server = socket.create_server("served", family=socket.AF_UNIX)
    with server, socket.socket(socket.AF_UNIX) as client:
        client.connect("served")
        with server.accept()[0]:
            assert [*unix_servers([os.fstat(client.fileno()).st_ino], ())] == servers
