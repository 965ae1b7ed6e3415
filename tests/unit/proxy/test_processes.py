"""The search for the process that serves a loopback port."""

import asyncio
import socket
import subprocess
import threading
from unittest.mock import Mock

import psutil
import pytest

from sidecar.host.agent_side.client import AgentSideClient
from sidecar.host.agent_side.processes import COMMAND, RUN
from sidecar.recorder.proxy.inbound.processes import AgentProcesses, ServerOwner
from sidecar.recorder.proxy.routes import Origin


@pytest.fixture
def side():
    side = AgentSideClient()
    side.tree = Mock()
    return side


async def test_clients_that_connect_together_share_one_search(side) -> None:
    processes = AgentProcesses(side)
    side.tree.members = Mock(return_value=[])
    found = await asyncio.gather(*(processes.listener(Origin("http", "127.0.0.1", 1)) for _ in range(20)))
    assert (set(found), side.tree.members.call_count) == ({ServerOwner.FOREIGN}, 1)


async def test_a_client_does_not_share_a_search_that_began_before_it_came(side) -> None:
    processes, began, may_end = AgentProcesses(side), threading.Event(), threading.Event()

    def without_the_server():
        began.set()
        may_end.wait(30)
        return []

    with socket.create_server(("127.0.0.1", 0)) as server:
        origin, side.tree.members = Origin("http", *server.getsockname()), without_the_server
        early = asyncio.ensure_future(processes.listener(origin))
        await asyncio.to_thread(began.wait, 30)
        side.tree.members = lambda: [psutil.Process()]
        late = asyncio.ensure_future(processes.listener(origin))
        await asyncio.sleep(0)
        may_end.set()
        assert (await early, await late) == (ServerOwner.FOREIGN, ServerOwner.AGENT)


async def test_clients_that_share_a_search_each_learn_whether_the_server_is_their_commands(side) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as own,
        socket.create_connection(server.getsockname()) as other,
        subprocess.Popen(
            ["/bin/cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0, env={COMMAND: "1", RUN: "1"},
            pass_fds=[server.fileno(), own.fileno()],
        ) as command,
    ):  # fmt: skip
        command.stdin.write(b"\n")
        command.stdout.readline()  # it has started, so its variables can be read
        processes, origin = AgentProcesses(side), Origin("http", *server.getsockname())
        side.tree.members = lambda: [psutil.Process(command.pid)]
        clients = [(each.getsockname(), each.getpeername()) for each in (own, other)]
        found = await asyncio.gather(*(processes.listener(origin, ends) for ends in clients))
    assert found == [ServerOwner.SAME_COMMAND, ServerOwner.OTHER_COMMAND]
