"""The user and the process at the other end of a connection."""

import os
import socket
import subprocess
import sys
from contextlib import closing

import pytest

from sidecar.base.net.callers import Caller, find_caller
from sidecar.base.system import sockets
from sidecar.base.util import host

ME = os.geteuid()


@pytest.fixture(params=["netlink", "tables", "portable"])
def way(request, monkeypatch):
    if request.param == "portable":
        monkeypatch.setattr(host, "PORTABLE", True)
    elif request.param == "tables":
        monkeypatch.setattr(sockets, "_AF_NETLINK", 255)
    return request.param


@pytest.mark.parametrize(
    ("listens", "calls"),
    [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("::", "127.0.0.1"), ("127.0.0.1", "::ffff:127.0.0.1")],
)
def test_an_open_connection_is_this_users_and_a_closed_one_is_nobodys(way, listens, calls):
    family = socket.AF_INET6 if ":" in listens else socket.AF_INET
    try:
        listener = socket.create_server((listens, 0), family=family, dualstack_ipv6=listens == "::")
        with listener:
            client = socket.create_connection((calls, listener.getsockname()[1]))
            server, address = listener.accept()
    except (OSError, ValueError):
        pytest.skip("needs IPv6")
    with server:
        with client:
            assert find_caller(address, server.getsockname()) == Caller(ME, ME, is_hidden=True)
        assert find_caller(address, server.getsockname()).uid is None


def test_a_listener_on_the_callers_port_is_not_the_caller(way):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert find_caller(listener.getsockname(), ("127.0.0.1", 1)).uid is None


def test_a_caller_on_another_host_is_unknown():
    assert find_caller(("192.0.2.1", 1), ("192.0.2.2", 2)) == find_caller(None, None) == Caller()


def test_the_child_of_an_agent_is_known_without_its_variables(way):
    call = "import socket, sys; socket.create_connection(('127.0.0.1', int(sys.argv[1]))).recv(1)"
    with socket.create_server(("127.0.0.1", 0)) as listener:
        script = ["sh", "-c", 'env -i "$@"; :', "sh", sys.executable, "-S", "-c", call, listener.getsockname()[1]]
        with (
            subprocess.Popen([*map(str, script)], env={**os.environ, "DHP_LAUNCH": "x"}),
            closing(listener.accept()[0]) as server,
        ):
            assert find_caller(server.getpeername(), server.getsockname()) == Caller(ME, ME, is_agent=True)
