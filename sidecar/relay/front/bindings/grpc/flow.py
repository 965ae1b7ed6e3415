"""Deadlines and memory limits for the messages of gRPC calls.

grpcio assembles a whole message before the sidecar sees any of it, and does not report progress. An unfinished
request therefore has no reservation: it is watched through the resident size, and its deadline allows for the
largest permitted message.
"""

from __future__ import annotations

import asyncio
import os
import socket
import stat
from contextlib import suppress
from time import monotonic
from urllib.parse import unquote

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message
from grpc import StatusCode
from grpc.aio import ServicerContext

from bridge.a2a.protocol.faults import A2AFault
from sidecar.base.net.server import CHECK_EVERY_S, CONTENDED_S
from sidecar.base.resources import memory
from sidecar.base.util.host import open_descriptors
from sidecar.relay.front.settings import FrontSettings

BYTES_PER_S = 2 << 20
"""A message's deadline grows with its size at this rate."""
POLL_S = 0.05
FIELDS_MAX = 2_000_000
"""The most fields in a request, at any depth. Parsed, each takes a hundred times its two bytes."""
COUNTED_BYTES = 16 << 10

_VARINT, _DELIMITED = 0, 2
_FIXED_BYTES = {1: 8, 5: 4}  # by wire type


class ClientTooSlow(Exception):
    """The client has missed the deadline for sending or reading a message."""


class MessageFlow:
    """Reads and writes the messages of one service's calls."""

    def __init__(self, settings: FrontSettings) -> None:
        self._limits = settings.clients
        self._read_within_s = settings.clients.body_timeout_s + settings.request_bytes_max / BYTES_PER_S
        self._port = settings.grpc_port
        self._unfinished: dict[object, None] = {}  # oldest first

    async def read(self, context: ServicerContext, kind: Descriptor) -> bytes:
        """Returns a call's request, a message of this kind, and reserves the memory for processing it.

        Raises:
            A2AFault: the call has no request, or one with too many fields.
            ClientTooSlow: the request did not arrive in time.
            Overloaded: the memory budget has no room.
        """
        reading = asyncio.ensure_future(context.read())
        try:
            if not (await asyncio.wait({reading}, timeout=POLL_S))[0]:
                await self._watch(reading)
            request = reading.result()
        finally:
            reading.cancel()
        if not isinstance(request, bytes):
            raise A2AFault("InvalidRequest", "Invalid request: the call has no message")
        if not memory.current().try_grow(len(request)):  # it is in memory already, so it cannot wait uncounted
            raise memory.budget.refusal()
        fields = await asyncio.to_thread(_count_fields, request, kind) if len(request) > COUNTED_BYTES else 0
        if fields > FIELDS_MAX:
            raise A2AFault("InvalidRequest", f"Invalid request: more than {FIELDS_MAX:,} fields")
        await memory.reserve(memory.REQUEST_COPIES * (len(request) + fields * memory.VALUE_BYTES))
        return request

    async def write(self, context: ServicerContext, message: Message) -> None:
        """Sends a message.

        Raises:
            ClientTooSlow: the client has stopped reading.
        """
        size = message.ByteSize()
        memory.current().release(keep=memory.ANSWER_COPIES * size)
        loop, allowed_s = asyncio.get_running_loop(), size / BYTES_PER_S
        began = loop.time()

        def check() -> None:
            late_s = loop.time() - began - allowed_s
            if late_s > self._limits.reader_timeout_s or (late_s > CONTENDED_S and memory.budget.contended):
                timeout.reschedule(0)
            else:
                timers.append(loop.call_later(CHECK_EVERY_S, check))

        timers = [loop.call_later(CHECK_EVERY_S, check)]
        try:
            async with asyncio.timeout(None) as timeout:
                await context.write(message)
        except TimeoutError:
            raise self._too_slow("stalled_reader", "The client has stopped reading") from None
        finally:
            timers[-1].cancel()

    async def drop(self, context: ServicerContext, reason: str) -> None:
        """Ends the call of a client that is too slow.

        grpcio cannot reset one call: the status queues behind the message that the client is not reading. If that
        memory is needed, the whole connection is cut.
        """
        aborting = asyncio.ensure_future(context.abort(StatusCode.DEADLINE_EXCEEDED, reason))
        try:
            while not (await asyncio.wait({aborting}, timeout=CHECK_EVERY_S))[0]:
                if memory.budget.contended or memory.budget.used > memory.budget.limit // 2:
                    _cut(self._port, context.peer())
            await aborting
        finally:
            aborting.cancel()

    async def _watch(self, reading: asyncio.Future[object]) -> None:
        """Waits for a large or slow request. While memory is short, only the oldest such request may go on."""
        deadline, budget = monotonic() + self._read_within_s, memory.budget
        self._unfinished[reading] = None
        try:
            while not (await asyncio.wait({reading}, timeout=POLL_S))[0]:
                if monotonic() > deadline:
                    raise self._too_slow("slow_body", "The request did not arrive in time")
                if budget.used > budget.limit // 2 and next(iter(self._unfinished)) is not reading:
                    raise budget.refusal()
        finally:
            del self._unfinished[reading]

    def _too_slow(self, reason: str, text: str) -> ClientTooSlow:
        self._limits.dropped(reason)
        return ClientTooSlow(text)


def _count_fields(data: bytes, kind: Descriptor) -> int:
    """Counts a serialized message's fields without building it; stops above ``FIELDS_MAX``."""
    count, at, enclosing = 0, 0, [(len(data), kind)]
    with suppress(IndexError):  # it is malformed, which its parser will report
        while at < len(data) and count <= FIELDS_MAX:
            while at >= enclosing[-1][0]:
                enclosing.pop()
            tag, at = _varint(data, at)
            count += 1
            if tag & 7 not in (_VARINT, _DELIMITED):
                at += _FIXED_BYTES.get(tag & 7, 0)
                continue
            length, at = _varint(data, at)
            if tag & 7 == _DELIMITED:
                field = enclosing[-1][1].fields_by_number.get(tag >> 3 & 0x1FFFFFFF)
                if field is not None and field.message_type is not None:
                    enclosing.append((at + length, field.message_type))
                else:
                    at += length
    return count


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """Returns the number at a position, and the position after it."""
    value = 0
    for shift in range(0, 70, 7):
        value, at = value | (data[at] & 0x7F) << shift, at + 1
        if data[at - 1] < 0x80:
            break
    return value, at


def _cut(port: int, peer: str) -> None:
    """Shuts down grpcio's connection from a peer such as ``ipv6:[::1]:50000``."""
    host, _, peer_port = unquote(peer).partition(":")[2].rpartition(":")
    for descriptor in open_descriptors():
        with suppress(OSError):  # it has been closed, or is not connected
            if stat.S_ISSOCK(os.fstat(descriptor).st_mode):
                with socket.fromfd(descriptor, socket.AF_INET6, socket.SOCK_STREAM) as found:
                    peer_address = found.getpeername()
                    if peer_address[1:2] != (int(peer_port),) or found.getsockname()[1] != port:
                        continue
                    if peer_address[0].removeprefix("::ffff:") == host.strip("[]"):
                        found.shutdown(socket.SHUT_RDWR)
