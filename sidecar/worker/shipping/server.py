"""``TransportServer``: receives shipped lines and acknowledges them once they are on its disk.

Each connection has a thread. The lines that arrive together are written with one disk sync, so a sender that does
not wait for each acknowledgement shares the syncs.
"""

from __future__ import annotations

import hmac
import ipaddress
import logging
import os
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any, Final, Self

from bridge.errors import RecordRefused
from bridge.transport.records import (
    ENTRY_LINE_MAX,
    ENTRY_PREFIX,
    Checkpoint,
    Record,
    Takeover,
    frame_of,
    line_of,
    record_of,
)
from sidecar.base.config.paths import argument
from sidecar.base.errors import ConfigError, TransportError
from sidecar.base.net.tls import TlsFiles, server_context
from sidecar.worker.shipping import settings
from sidecar.worker.shipping.logs import PeerLog, file_errors, make_directory
from sidecar.worker.shipping.settings import DEFAULT_PORT, HELLO_MAX, TOKEN_VARIABLE, DHPConfig

log = logging.getLogger(__name__)

CONNECTIONS_MAX: Final = 400
HELLO_S: Final = 10.0
IDLE_S: Final = 600.0
"""A silent connection is closed after this time. A shipper reconnects by itself."""

_READ_BYTES: Final = 1 << 18
_OK: Final = b'{"ok": true}\n'

FilePath = str | os.PathLike[str]


class TransportServer:
    """Receives handoffs from ``NetShipper`` and appends each to ``<logdir>/<handoff id>.log``.

    Args:
        logdir: the directory of the logs, created if it is missing.
        host: the address to listen on. Any but a loopback address needs a token.
        port: 0 picks a free port, which the attribute ``port`` then holds.
        token: the secret that shippers must present; by default ``DHP_TRANSPORT_TOKEN``.
        cfg: the line limit.
        tls_cert_file, tls_key_file: PEM files that turn TLS on. They are read again when they change.
        tls_client_ca_file: accept only shippers with a certificate from these CAs.

    Raises:
        BadInput, ConfigError: an argument is invalid.
        TransportError: the directory or the address cannot be used.
    """

    def __init__(  # noqa: PLR0913 - dhp-protocol's arguments, and those for TLS
        self,
        logdir: FilePath,
        host: str = "127.0.0.1",
        port: int = DEFAULT_PORT,
        token: str | None = None,
        cfg: DHPConfig | None = None,
        *,
        tls_cert_file: FilePath = "",
        tls_key_file: FilePath = "",
        tls_client_ca_file: FilePath = "",
    ) -> None:
        self._directory, self._line_max = settings.path_of("logdir", logdir), settings.line_limit(cfg)
        self.logdir, (self.host, self.port) = str(self._directory), settings.address_of(host, port)
        self._token = settings.token_of(token).strip()
        paths = (argument(str(each or "")) for each in (tls_cert_file, tls_key_file, tls_client_ca_file))
        files = TlsFiles(next(paths), next(paths), next(paths), require_certificate=True)
        if files.paths and not files.cert:
            raise ConfigError("TLS needs a certificate", "give --tls-cert-file")
        self._tls = server_context(files) if files.cert else None
        with file_errors(self._directory):
            make_directory(self._directory)
        self._listener = self._bound()
        self.port = self._listener.getsockname()[1]
        self._connections: dict[socket.socket, threading.Thread] = {}
        self._lock, self._stopped = threading.Lock(), threading.Event()
        self._listening = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def serve_forever(self) -> None:
        """Serves until ``stop`` is called."""
        self.start_background()
        self._stopped.wait()

    def start_background(self) -> Self:
        """Serves in a thread. The port accepts connections when this returns."""
        try:
            if not self._listening:
                self._listener.listen(CONNECTIONS_MAX)
                self._listening = True
                threading.Thread(target=self._accept, name="dhp-transport", daemon=True).start()
        except OSError as error:
            if not self._stopped.is_set():
                raise self._cannot_listen(error) from error
        return self

    def stop(self) -> None:
        """Closes the port and all connections. Nothing is written after this returns."""
        with self._lock:
            self._stopped.set()
            connections = {**self._connections}
            for each in (self._listener, *connections):
                with suppress(OSError):
                    each.shutdown(socket.SHUT_RDWR)
            self._listener.close()
        for thread in connections.values():
            thread.join()

    def _bound(self) -> socket.socket:
        try:
            found = socket.getaddrinfo(self.host or None, self.port, 0, socket.SOCK_STREAM, 0, socket.AI_PASSIVE)
        except (OSError, UnicodeError) as error:
            raise self._cannot_listen(error) from error
        family, _, _, _, address = min(found, key=lambda each: each[0] != socket.AF_INET)
        if not ipaddress.ip_address(address[0]).is_loopback:
            if not self._token:
                message = f"listening on {address[0]} without a token would let any host write to {self.logdir}"
                raise ConfigError(message, f"set {TOKEN_VARIABLE} on both hosts, or listen on 127.0.0.1")
            if self._tls is None:
                log.warning("TLS is off: the token and the checkpoints cross the network unencrypted")
        listener = socket.socket(family)
        try:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind(address)
        except OSError as error:
            listener.close()
            raise self._cannot_listen(error) from error
        return listener

    def _cannot_listen(self, error: Exception) -> TransportError:
        return TransportError(f"cannot listen on {self.host}:{self.port}: {error}", "choose another host or port")

    def _accept(self) -> None:
        while not self._stopped.is_set():
            try:
                connection, address = self._listener.accept()
            except OSError as error:
                if not self._stopped.wait(0.1):
                    log.warning("cannot accept a connection: %s", error)
                continue
            thread = threading.Thread(target=self._serve, args=(connection, address[0]), daemon=True)
            with self._lock:
                if self._stopped.is_set() or len(self._connections) >= CONNECTIONS_MAX:
                    log.warning("refused %s: the server is stopping or has too many connections", address[0])
                    connection.close()
                else:
                    self._connections[connection] = thread
                    thread.start()

    def _serve(self, accepted: socket.socket, client: str) -> None:
        try:
            accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            accepted.settimeout(HELLO_S)
            # TLS takes over the socket that it is given, and ``stop`` needs one to shut down.
            with self._tls.wrap_socket(accepted.dup(), server_side=True) if self._tls else accepted as connection:
                _Session(connection, client, self._directory, self._token, self._line_max).run()
        except OSError as error:
            log.debug("lost %s: %s", client, error)
        finally:
            with self._lock:
                del self._connections[accepted]
                accepted.close()


class _Session:
    """One connection: a hello, then the records of its handoff."""

    def __init__(self, connection: socket.socket, client: str, directory: Path, token: str, line_max: int) -> None:
        self._connection, self._client, self._directory = connection, client, directory
        self._token, self._line_max = token, line_max
        self._log: PeerLog | None = None
        self._hello_until = time.monotonic() + HELLO_S

    def run(self) -> None:
        try:
            for lines in self._batches():
                if self._log is None:
                    self._connection.sendall(self._hello(frame_of(lines.pop(0))))
                    self._connection.settimeout(IDLE_S)
                if lines and not self._answer(lines):
                    return
        except RecordRefused as refused:
            log.warning("refused %s: %s", self._client, refused)
            self._connection.sendall(_refusal(refused))

    def _batches(self) -> Iterator[list[bytes]]:
        """Yields the complete lines of each read. An unfinished last line is dropped."""
        rest = bytearray()
        while data := self._connection.recv(_READ_BYTES):
            rest += data
            if b"\n" in data:
                *lines, last = bytes(rest).split(b"\n")
                rest = bytearray(last)
                yield lines
            if self._log is None and (len(rest) > HELLO_MAX or time.monotonic() > self._hello_until):
                raise RecordRefused("want hello")
            self._check_length(rest)

    def _check_length(self, line: bytes | bytearray) -> None:
        limit = ENTRY_LINE_MAX if line.startswith(ENTRY_PREFIX) else self._line_max
        if len(line) >= limit:
            raise RecordRefused(f"line too long: the limit is {limit} bytes", "too_long")

    def _hello(self, frame: dict[str, Any]) -> bytes:
        handoff, token = frame.get("handoff_id"), frame.get("token")
        if frame.get("type") != "hello":
            raise RecordRefused("want hello")
        if self._token and not (isinstance(token, str) and _tokens_equal(token.strip(), self._token)):
            raise RecordRefused("bad token", "bad_token")
        if not settings.is_handoff_id(handoff):
            raise RecordRefused("malformed handoff_id")
        try:
            self._log = PeerLog(self._directory, handoff)
        except OSError as error:
            raise _unavailable(error) from error
        shipment = self._log.shipment
        log.debug("%s ships handoff %s", self._client, handoff[:12])
        more = {"entries": len(shipment.hashes), "checkpoints": len(shipment.digests)}
        return line_of({"ok": True, "ack_seq": shipment.newest, **(more if frame.get("journal") else {})})

    def _answer(self, lines: list[bytes]) -> bool:
        """Stores the lines' records and then answers each line. Returns False after ``bye``."""
        assert self._log is not None
        replies: list[bytes] = []
        batch: dict[int, Record] = {}
        continues = True
        for line in lines:
            try:
                self._check_length(line)
                frame = frame_of(line)
                if frame.get("type") == "bye":
                    replies.append(_OK)
                    continues = False
                    break
                record = record_of(frame)
                if isinstance(record, Takeover):
                    raise RecordRefused("unknown type")
            except RecordRefused as refused:
                replies.append(_refusal(refused))
            else:
                batch[len(replies)] = record
                replies.append(b'{"ok": true, "seq": %d}\n' % record.seq if type(record) is Checkpoint else _OK)
        try:
            refusals = self._log.store(batch.values()) if batch else []
        except OSError as error:
            raise _unavailable(error) from error
        for place, refusal in zip(batch, refusals, strict=True):
            if refusal is not None:
                replies[place] = _refusal(refusal)
        self._connection.sendall(b"".join(replies))
        return continues


def _tokens_equal(presented: str, token: str) -> bool:
    """Compares in constant time. Hashing first hides the token's length too."""
    return hmac.compare_digest(sha256(presented.encode()).digest(), sha256(token.encode()).digest())


def _unavailable(error: OSError) -> RecordRefused:
    return RecordRefused(f"cannot write the log: {error.strerror or error}", "unavailable")


def _refusal(refused: RecordRefused) -> bytes:
    return line_of({"ok": False, "error": str(refused), "code": refused.why})
