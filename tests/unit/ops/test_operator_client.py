"""The operator's client tells an order that was never sent from one whose outcome is unknown."""

from __future__ import annotations

import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from sidecar.base.config import Config
from sidecar.base.errors import ConfigError
from sidecar.ops.client import control_request


@contextmanager
def replying(reply: bytes) -> Iterator[int]:
    """Yields the port of a server that reads one request, sends the reply and closes the connection."""

    def serve() -> None:
        connection, _ = listener.accept()
        with connection:
            connection.recv(65536)
            connection.sendall(reply)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield listener.getsockname()[1]
        finally:
            thread.join()


@pytest.fixture
def refusing_port() -> Iterator[int]:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound.getsockname()[1]


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_a_refused_connection_means_that_nothing_was_sent(refusing_port: int, method: str) -> None:
    with pytest.raises(ConfigError, match=r"no sidecar answers at http://127.0.0.1:\d+/tasks: Connection refused"):
        control_request(Config(control_port=refusing_port), method, "/tasks")


@pytest.mark.parametrize("reply", [b"", b"not HTTP\r\n\r\n", b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n{"])
def test_an_order_without_a_complete_response_has_an_unknown_outcome(reply: bytes) -> None:
    with replying(reply) as port, pytest.raises(ConfigError, match="not known whether"):
        control_request(Config(control_port=port), "POST", "/tasks")


def test_proxy_variables_are_ignored(refusing_port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("http_proxy", "all_proxy"):
        monkeypatch.setenv(name, f"http://127.0.0.1:{refusing_port}")
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    with replying(b'HTTP/1.1 200 OK\r\n\r\n{"well": true}') as port:
        assert control_request(Config(control_port=port), "GET", "/cluster")[1:] == (200, {"well": True})


def test_commands_load_no_http_library_until_they_send() -> None:
    script = "import sys, sidecar.ops.cluster, sidecar.ops.tasks; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", script], text=True).split()
    assert not {"httpx", "starlette"} & set(loaded)
