"""The search for a command that a local agent waits for."""

import os
import socket
import subprocess

import psutil
import pytest

from sidecar.host.agent_side import listeners


@pytest.mark.parametrize(("is_young", "shares_port"), [(True, False), (True, True), (False, False)])
def test_only_young_processes_and_their_parents_are_asked_for_sockets(monkeypatch, is_young, shares_port):
    asked, ports = [], listeners.listening_ports

    def counted(process):
        asked.append(process.pid)
        return ports(process)

    monkeypatch.setattr(listeners, "listening_ports", counted)
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[server.fileno()] * shares_port) as child,
    ):
        births = {psutil.Process(1): 0, psutil.Process(): 0, psutil.Process(child.pid): 200 * is_young}
        monkeypatch.setattr(listeners, "all_processes", lambda: births)
        monkeypatch.setattr(psutil.Process, "create_time", lambda process: births[process])
        found = listeners.has_young_child(server.getsockname()[1], 100)
    assert (found, asked) == (is_young and not shares_port, [os.getpid(), child.pid] * is_young)
