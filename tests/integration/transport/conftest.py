"""Two hosts' stores, and the transport server of the second."""

import json
import shutil
import socket
from contextlib import ExitStack, contextmanager

import pytest

from sidecar import worker as dhp


class Peer:
    """A server that can go away and come back on its port."""

    def __init__(self, logdir):
        self.logdir, self.server = logdir, dhp.TransportServer(logdir, port=0).start_background()
        self.port, self.shippers = self.server.port, ExitStack()

    @contextmanager
    def away(self):
        self.server.stop()
        self.server = dhp.TransportServer(self.logdir, port=self.port)  # keeps the port, and refuses connections
        yield
        self.server.start_background()

    def shipper(self, **options):
        return self.shippers.enter_context(dhp.NetShipper("127.0.0.1", self.port, **options))

    def log(self, handoff):
        return self.logdir / f"{handoff}.log"

    def seqs(self, handoff):
        frames = map(json.loads, self.log(handoff).read_bytes().splitlines())
        return [frame["seq"] for frame in frames if frame["type"] == "checkpoint"]

    @contextmanager
    def wire(self):
        """Yields a function that sends a frame or raw bytes, and returns the reply."""
        with socket.create_connection(("127.0.0.1", self.port), 30) as raw, raw.makefile("rb") as replies:

            def exchange(frame):
                raw.sendall(frame if isinstance(frame, bytes) else json.dumps(frame).encode() + b"\n")
                return json.loads(replies.readline())

            yield exchange


@pytest.fixture(autouse=True)
def _quick_retries(monkeypatch):
    monkeypatch.setattr("sidecar.worker.shipping.shipper.RETRY_AFTER_S", (0.0,))
    monkeypatch.delenv("DHP_TRANSPORT_TOKEN", raising=False)


@pytest.fixture
def peer(tmp_path):
    peer = Peer(tmp_path / "logs")
    with peer.shippers:
        yield peer
    peer.server.stop()


@pytest.fixture(scope="session")
def empty_store(tmp_path_factory):
    where = tmp_path_factory.mktemp("empty")
    dhp.Store(where).close()
    return where


@pytest.fixture
def a(tmp_path, empty_store):
    with dhp.Store(shutil.copytree(empty_store, tmp_path / "a")) as store:
        yield store


@pytest.fixture
def b(tmp_path, empty_store):
    with dhp.Store(shutil.copytree(empty_store, tmp_path / "b")) as store:
        yield store
