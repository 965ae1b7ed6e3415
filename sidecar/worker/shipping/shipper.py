"""``NetShipper``: sends handoffs to a ``TransportServer``, ours or dhp-protocol's.

Each handoff has a connection. Every new connection first sends what the server lacks: the envelope, the journal,
and the checkpoints in the local log or in memory. Repeats are harmless, so a cut connection needs no other care.
"""

from __future__ import annotations

import logging
import os
import socket
import ssl
import threading
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, Final, Self

from bridge.errors import RecordRefused
from bridge.transport.records import Checkpoint, Header, Journaled, frame_of, header, line_of, tagged_line
from bridge.transport.shipment import Shipment
from sidecar.base.config.paths import argument
from sidecar.base.errors import BadInput, Fenced, SidecarError, TransportError
from sidecar.base.net.tls import TlsFiles, blocking_client_context
from sidecar.worker.shipping import settings
from sidecar.worker.shipping.logs import LocalLog, checked_checkpoint, checked_envelope
from sidecar.worker.shipping.settings import DEFAULT_PORT, HELLO_MAX, TOKEN_VARIABLE, DHPConfig

log = logging.getLogger(__name__)

TIMEOUT_S: Final = 15.0
RETRY_AFTER_S: Final = (0.0, 0.1, 0.4)
CHANNELS_MAX: Final = 64
BACKLOG_BYTES: Final = 64 << 20
WINDOW: Final = 256
"""The most lines that await their replies. The replies must fit in the socket's buffer, or both ends block."""

_THEIR_STATE_MAX: Final = 1_000_000
"""dhp-protocol's server hangs up on a larger state, which would block all later checkpoints."""

Journal = Callable[[int], Iterable[Journaled]]
"""Returns a handoff's committed entries after a position."""


class Envelope(dict[str, Any]):
    """The result of ``Store.get_envelope``: a dict that also connects a shipper to the handoff's journal.

    Attributes:
        follow: makes the handoff's owner ship its journal through a shipper.
    """

    follow: Callable[[NetShipper], None]

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)  # a store cannot be copied or pickled


class NetShipper:
    """Ships handoffs to another host. Threads may share it.

    Args:
        host, port: the server's address.
        token: the server's secret; by default ``DHP_TRANSPORT_TOKEN``.
        local_logpath: a file that keeps all envelopes and checkpoints, so that they can be sent again after this
            process has ended or the server has lost them. Handoffs may share it.
        cfg: the line limit.
        tls: True to verify the server with the system's CAs, or a context of your own.
        tls_ca_file: turns TLS on, and verifies the server with these CAs.

    Raises:
        BadInput, ConfigError: an argument is invalid.
        TransportError: the local log cannot be used.
    """

    def __init__(  # noqa: PLR0913 - dhp-protocol's arguments, and those for TLS
        self,
        host: str,
        port: int = DEFAULT_PORT,
        token: str | None = None,
        local_logpath: str | os.PathLike[str] | None = None,
        cfg: DHPConfig | None = None,
        *,
        tls: bool | ssl.SSLContext = False,
        tls_ca_file: str | os.PathLike[str] = "",
    ) -> None:
        self.host, self.port = settings.address_of(host, port)
        self._token, self._line_max = settings.token_of(token), settings.line_limit(cfg)
        if not isinstance(tls, ssl.SSLContext) and (tls or tls_ca_file):
            tls = blocking_client_context(TlsFiles(ca=argument(str(tls_ca_file or ""))))
        self._tls = tls if isinstance(tls, ssl.SSLContext) else None
        self._local = LocalLog(settings.path_of("local_logpath", local_logpath)) if local_logpath else None
        names = (name for name, _ in self._local.read()) if self._local else ()
        self._logged = set(filter(settings.is_handoff_id, names))
        self._unconfirmed = set(self._logged)  # logged, without a channel, and perhaps not on the server
        self._channels: OrderedDict[str, _Channel] = OrderedDict()
        self._lock = threading.RLock()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        for channel in getattr(self, "_channels", {}).values():
            channel.disconnect()

    @property
    def address(self) -> str:
        """The server's host and port."""
        return f"{self.host}:{self.port}"

    def ship_envelope(self, hid: str, envelope: dict[str, Any]) -> None:
        """Ships a handoff's description, without which it cannot be ingested.

        If ``envelope`` is the result of ``Store.get_envelope``, the handoff's journal follows from now on: its
        fence, receipts, spend and result.

        Raises:
            BadInput: the envelope was changed, or is that of another handoff.
            Fenced, TransportError: see ``ship_checkpoint``.
        """
        record = checked_envelope(envelope, self._line_max)
        if hid not in record.identity.names:
            raise BadInput(f"envelope: it does not describe handoff {hid!r:.80}", "give store.get_envelope(hid)")
        if isinstance(envelope, Envelope):
            # An ingest that comes between the envelope and the first entry must fence this host too.
            record = header({**envelope, "execution": {**record.execution, "journal": True}})
            with self._lock:
                self._keep(hid, record)
            envelope.follow(self)  # outside the lock: an owner takes its own lock first
        with self._lock:
            self._deliver(self._keep(hid, record))

    def ship_checkpoint(self, hid: str, seq: int, state: dict[str, Any], *, wait: bool = True) -> None:
        """Ships a checkpoint, and returns when the server has acknowledged it.

        Args:
            hid: the handoff's id.
            seq: a number that grows with each checkpoint, such as the result of ``TaskContext.checkpoint``.
            state: a JSON object.
            wait: False returns before the acknowledgement; ``flush`` waits for it.

        Raises:
            BadInput: an argument is invalid, or this ``seq`` was shipped with another state.
            Fenced: the other host has taken the handoff over.
            TransportError: the server refused it or is unreachable. In the second case a later call sends it.
        """
        record = checked_checkpoint(seq, state, self._line_max)
        with self._lock:
            self._deliver(self._keep(hid, record), [record], wait=wait)

    def ship_journal(
        self, hid: str, envelope: Header, journal: Journal, latest: Sequence[Journaled], *, connect: bool = True
    ) -> None:
        """Ships a journal up to its latest entries, for its owner. Raises as ``ship_checkpoint``.

        Without ``connect`` it does nothing unless the handoff's connection is open.
        """
        with self._lock:
            channel = self._keep(hid, envelope)
            channel.journal = journal
            if channel.entries is not None and (connect or channel.connected):
                self._deliver(channel, latest)

    def flush(self) -> None:
        """Returns when the server has acknowledged everything, including what the local log held at the start.

        Raises:
            Fenced, TransportError: see ``ship_checkpoint``. The other handoffs are shipped first.
        """
        errors: list[SidecarError] = []
        with self._lock:
            for hid in [*self._channels, *sorted(self._unconfirmed)]:
                try:
                    self._deliver(self._channel(hid))
                except Fenced as error:
                    errors.append(error)
                    self._channels.pop(hid)
        if errors:
            raise errors[0]

    def close(self) -> None:
        """Tries to ship what is left, and closes the connections. A later call opens them again."""
        with self._lock:
            for channel in self._channels.values():
                self._finish(channel)

    def _finish(self, channel: _Channel) -> None:
        try:
            if channel.backlog:
                self._deliver(channel)
        except SidecarError as error:
            log.warning("%d checkpoints were not shipped: %s", len(channel.backlog), error)
        channel.disconnect(gracefully=True)

    def _channel(self, hid: str) -> _Channel:
        if not settings.is_handoff_id(hid):
            raise BadInput(f"{hid!r:.80} is not a handoff id", "give the 64 hex digits that dispatch returned")
        if hid in self._channels:
            self._channels.move_to_end(hid)
            return self._channels[hid]
        if len(self._channels) >= CHANNELS_MAX:
            name, oldest = self._channels.popitem(last=False)
            self._finish(oldest)
            if oldest.backlog and self._local:
                self._unconfirmed.add(name)
        channel = self._channels[hid] = _Channel(hid, self.address, self._local)
        self._unconfirmed.discard(hid)
        for record in channel.logged() if hid in self._logged else ():
            with suppress(RecordRefused):
                channel.shipment.add(record)
        return channel

    def _keep(self, hid: str, record: Header | Checkpoint) -> _Channel:
        """Keeps a record for later connections, and returns its handoff's channel."""
        channel = self._channel(hid)
        try:
            new = channel.shipment.add(record)
        except RecordRefused as refused:
            raise BadInput(f"handoff {hid[:12]}: {refused}", "give each checkpoint a larger seq") from None
        if isinstance(record, Checkpoint):
            channel.enqueue(record)
        if new and self._local:
            self._logged.add(hid)
            self._local.write(tagged_line(record, hid))
        return channel

    def _deliver(
        self, channel: _Channel, latest: Sequence[Checkpoint | Journaled] = (), *, wait: bool = True
    ) -> None:
        pauses = iter(RETRY_AFTER_S)
        while True:
            try:
                if not channel.connected:
                    channel.connect(self._connection(), self._token)
                channel.send(latest, wait=wait)
            except OSError as error:
                channel.disconnect()
                pause = next(pauses, None)
                if pause is None or isinstance(error, TimeoutError | ssl.SSLCertVerificationError):
                    if self._local:
                        self._local.write(sync=True)
                    message = f"handoff {channel.shipment.handoff[:12]}: cannot ship to {self.address}: {error}"
                    hint = "check the server, and TLS on both ends; the next call sends it again"
                    raise TransportError(message, hint) from error
                time.sleep(pause)
            except BaseException:
                channel.disconnect()  # replies may be unread
                raise
            else:
                return

    def _connection(self) -> socket.socket:
        try:
            connection = socket.create_connection((self.host, self.port), TIMEOUT_S)
        except UnicodeError as error:
            raise BadInput(f"host: {self.host!r:.80} is not a host name") from error
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self._tls.wrap_socket(connection, server_hostname=self.host) if self._tls else connection


class _Channel:
    """One handoff's connection, and what is needed to resume after it is cut.

    Attributes:
        shipment: the envelope and the checkpoints that were given to the shipper.
        backlog: the checkpoints that the server has not answered, by sequence number.
        journal: reads the handoff's journal, if that is shipped.
        entries: how many entries the server has; None if it is dhp-protocol's, which takes none.
    """

    def __init__(self, handoff: str, address: str, local: LocalLog | None) -> None:
        self.shipment, self._address, self._local = Shipment(handoff), address, local
        self.backlog: dict[int, Checkpoint] = {}
        self.journal: Journal = lambda _: ()
        self.entries: int | None = 0
        self._backlog_bytes, self._has_envelope = 0, False
        self._socket: socket.socket | None = None
        self._received = b""
        self._awaited: deque[Header | Checkpoint | Journaled] = deque()
        self._sent: set[int] = set()

    @property
    def connected(self) -> bool:
        return self._socket is not None

    def logged(self) -> Iterable[Header | Checkpoint]:
        found = self._local.read() if self._local else ()
        return (record for name, record in found if name == self.shipment.handoff)

    def enqueue(self, record: Checkpoint) -> None:
        """Adds a checkpoint to the backlog. A full backlog drops the oldest; the local log still has them."""
        self._forget(record.seq)
        self.backlog[record.seq] = record
        self._backlog_bytes += len(record.line)
        while self._backlog_bytes > BACKLOG_BYTES and len(self.backlog) > 1:
            self._forget(next(iter(self.backlog)))
        if self.connected and not self._awaited:  # the server syncs its disk while the local log is written
            try:
                self._send(record)
            except OSError:
                self.disconnect()

    def connect(self, connection: socket.socket, token: str) -> None:
        """Greets the server and sends what it lacks."""
        self._socket, shipment = connection, self.shipment
        hello = {"type": "hello", "handoff_id": shipment.handoff, "token": token, "journal": True}
        connection.sendall(line_of(hello))
        reply = self._reply()
        newest, entries, count = reply.get("ack_seq"), reply.get("entries"), reply.get("checkpoints")
        if reply.get("ok") is not True or not isinstance(newest, int):
            raise self._error(reply)
        self.entries = entries if isinstance(entries, int) else None
        self._send_envelope()
        self._send_journal()
        if isinstance(count, int) and count < sum(seq <= newest for seq in shipment.digests):
            newest = -1  # the server lacks an older checkpoint, so send them all
        missing = {seq for seq in shipment.digests if seq > newest and seq not in self.backlog}
        for record in self.logged() if missing else ():
            if isinstance(record, Checkpoint) and record.seq in missing:
                missing.remove(record.seq)
                self._send(record)
        for record in [*self.backlog.values()]:
            self._send(record)

    def send(self, latest: Sequence[Checkpoint | Journaled], *, wait: bool) -> None:
        self._send_envelope()
        for record in latest:
            if isinstance(record, Checkpoint):
                if record.seq in self.backlog and record.seq not in self._sent:
                    self._send(record)
            elif self.entries is not None:
                if record.entry.seq > self.entries + 1:
                    self._send_journal()
                self._send(record)
        self._collect(0 if wait else WINDOW)

    def disconnect(self, *, gracefully: bool = False) -> None:
        if self._socket is not None:
            with suppress(OSError), self._socket:
                if gracefully:
                    self._socket.sendall(line_of({"type": "bye"}))
        self._socket, self._received, self._has_envelope = None, b"", False
        self._awaited.clear()
        self._sent.clear()

    def _send_envelope(self) -> None:
        if self.shipment.header is not None and not self._has_envelope:
            self._has_envelope = True
            self._send(self.shipment.header)

    def _send_journal(self) -> None:
        for record in () if self.entries is None else self.journal(self.entries):
            self._send(record)

    def _send(self, record: Header | Checkpoint | Journaled) -> None:
        assert self._socket is not None
        if isinstance(record, Checkpoint):
            if self.entries is None and record.size > _THEIR_STATE_MAX:
                self._on_reply(record, {"error": f"dhp-protocol takes states of up to {_THEIR_STATE_MAX} bytes"})
                return
            self._sent.add(record.seq)
        elif isinstance(record, Journaled):
            self.entries = max(self.entries or 0, record.entry.seq)
        if len(self._awaited) >= WINDOW:
            self._collect(WINDOW // 2)
        self._socket.sendall(record.line)
        self._awaited.append(record)

    def _collect(self, left: int) -> None:
        """Reads replies until at most ``left`` are outstanding."""
        while len(self._awaited) > left:
            reply = self._reply()
            self._on_reply(self._awaited.popleft(), reply)

    def _on_reply(self, record: Header | Checkpoint | Journaled, reply: dict[str, Any]) -> None:
        awaited = True
        if isinstance(record, Checkpoint):
            self._sent.discard(record.seq)
            awaited = self._forget(record.seq)
        if reply.get("ok") is not True:
            if awaited or reply.get("code") == "fenced":
                raise self._error(reply)
            log.warning("%s", self._error(reply))  # an old line of the local log must not block the new ones

    def _forget(self, seq: int) -> bool:
        record = self.backlog.pop(seq, None)
        self._backlog_bytes -= 0 if record is None else len(record.line)
        return record is not None

    def _reply(self) -> dict[str, Any]:
        assert self._socket is not None
        while b"\n" not in self._received:
            data = self._socket.recv(HELLO_MAX)
            if not data or len(self._received) > HELLO_MAX:
                raise ConnectionError("it is not a transport server" if data else "it closed the connection")
            self._received += data
        line, _, self._received = self._received.partition(b"\n")
        try:
            reply = frame_of(line)
        except RecordRefused:
            raise ConnectionError("it is not a transport server") from None
        if reply.get("code") == "unavailable":
            raise ConnectionError(f"{reply.get('error')!r:.200}")
        return reply

    def _error(self, reply: dict[str, Any]) -> SidecarError:
        message = f"handoff {self.shipment.handoff[:12]}: {self._address} answered {reply.get('error')!r:.200}"
        if reply.get("code") == "fenced":
            return Fenced(message, "stop working on it here; the other host has the handoff")
        bad_token = reply.get("error") == "bad token"
        return TransportError(message, f"set the same {TOKEN_VARIABLE} on both hosts" if bad_token else "")
