"""Netlink, the tables in ``/proc`` and psutil give the same sockets."""

import os
import socket
import subprocess
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from sidecar.base.system import sockets
from sidecar.base.system.processes import Family, Process, descriptors
from sidecar.base.util import host
from sidecar.host.agent_side import sockets as agent_sockets
from sidecar.host.agent_side.sockets import AgentSockets, Traffic, is_outsider
from sidecar.host.agent_side.tree import ProcessTree

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")


@pytest.fixture(params=["netlink", "tables", "portable"])
def way(request, monkeypatch):
    for module in (host, agent_sockets):
        monkeypatch.setattr(module, "PORTABLE", request.param == "portable")
    if request.param == "tables":
        monkeypatch.setattr(sockets, "_AF_NETLINK", 255)


PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}


@pytest.fixture
def connected():
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
    ):
        yield server, client


@pytest.fixture
def shared_port(monkeypatch):
    """An agent with a connection to its database, and a visitor who is connected to the agent from the same port.

    Linux gives two connections the same port by chance. Here they ask for it.
    """
    with ExitStack() as stack:
        server, database = (stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(2))
        visitor, query, own_call = (stack.enter_context(socket.socket()) for _ in range(3))
        for each in (visitor, query):
            each.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        visitor.bind(("127.0.0.1", 0))
        query.bind(visitor.getsockname())
        for each, target in ((visitor, server), (query, database), (own_call, server)):
            each.connect(target.getsockname())
        held = [each.fileno() for each in (server, query, own_call)]
        agent = Process(
            stack.enter_context(subprocess.Popen(["/bin/cat"], stdin=subprocess.PIPE, pass_fds=held)).pid
        )
        monkeypatch.setattr(ProcessTree, "members", lambda *_, **__: {agent})
        yield SimpleNamespace(agent=agent, visitor=visitor, query=query, own_call=own_call)


def ends_of(client):
    return client.getsockname(), client.getpeername()


def test_a_connection_is_not_taken_for_another_one_with_its_port(way, shared_port):
    agent = shared_port.agent
    assert sockets.with_connection([agent], ends_of(shared_port.query)) == agent
    assert sockets.with_connection([agent], ends_of(shared_port.visitor)) is None


def test_a_visitor_is_an_outsider_although_the_agent_or_its_proxy_uses_the_same_port(way, shared_port):
    def judge(client, *dialed):
        ports = frozenset(each.getpeername()[1] for each in dialed)
        return is_outsider(ProcessTree(keeper=os.getpid()), client.getsockname(), 1, ports)

    visitor = shared_port.visitor
    assert judge(visitor)
    assert judge(visitor, shared_port.query)
    assert not judge(visitor, visitor), "the proxy has made this connection for the agent"
    assert not judge(shared_port.own_call)


def test_a_family_has_its_new_members_and_not_its_ended_ones():
    script = "read _; cat <&3 & echo $!; wait"
    with (
        subprocess.Popen(["/bin/cat"], stdin=subprocess.PIPE),
        subprocess.Popen(["/bin/sh", "-c", f"exec 3<&0; {script}; echo; read _"], **PIPES) as root,
    ):
        family = Family(root.pid)
        assert family.members() == set()
        root.stdin.write(b"\n")
        child = Process(int(root.stdout.readline()))
        assert family.members() == family.members() == {child}
        child.kill()
        root.stdout.readline()
        assert family.members() == set()


def test_a_process_is_found_by_either_end_of_a_connection(way, connected):
    (server, client), own = connected, Process()
    (_, server_port), (_, client_port) = server.getsockname(), client.getsockname()
    assert server_port in sockets.listening_ports(own)
    assert [*sockets.listening_at([own], server_port)] == [own]
    assert sockets.with_connection([own], ends_of(client)) == own
    assert sockets.with_connection([own], sockets.NO_ENDS) is None
    assert sockets.with_listener([own], server_port) == own
    assert sockets.with_listener([own], client_port) is None
    assert sockets.with_listener([own], 0) is None
    [(_, found)] = sockets.tcp_sockets([own], port=client_port)
    assert found.ends == (client.getsockname(), server.getsockname())


def test_a_sample_names_a_udp_peer_but_not_the_agents_own_server(way, connected, monkeypatch):
    server, _ = connected
    monkeypatch.setattr(ProcessTree, "members", lambda _: {Process()})
    with socket.socket(type=socket.SOCK_DGRAM) as peer, socket.socket(type=socket.SOCK_DGRAM) as sender:
        peer.bind(("127.0.0.1", 0))
        sender.connect(peer.getsockname())
        addresses, _ = AgentSockets(ProcessTree(keeper=os.getpid()), None, frozenset()).sample()
        assert f"127.0.0.1:{peer.getsockname()[1]}" in addresses
    assert f"127.0.0.1:{server.getsockname()[1]}" not in addresses


def test_a_connection_counts_as_used_only_after_it_has_sent_data(connected):
    (server, client), traffic = connected, Traffic(frozenset())
    held = {each.socket_inode: each for each in descriptors(os.getpid()) if each.number == client.fileno()}
    assert traffic.used(held) == set()
    client.sendall(b"data")
    assert traffic.used(held) == {(f"127.0.0.1:{server.getsockname()[1]}", os.getpid())}
    assert traffic.used(held) == set()
