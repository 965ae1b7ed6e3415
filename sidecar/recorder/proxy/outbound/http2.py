"""Sends one call in HTTP/2, because its client would have. The server may speak nothing else."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import h11
from h2 import events
from h2.connection import H2Connection
from h2.exceptions import H2Error

from sidecar.recorder.proxy.envelope import Envelope, RawHeaders, Streams
from sidecar.recorder.proxy.messages import Request, Response, UpstreamFailed
from sidecar.recorder.proxy.outbound.dialer import Dialer
from sidecar.recorder.proxy.outbound.upstream import UpstreamClient
from sidecar.recorder.proxy.routes import Origin, split_target

_STREAM = 1
_GOAWAY, _FRAME_HEAD_BYTES = 7, 9  # RFC 9113, 6.8 and 4.1


class Http2Client(UpstreamClient):
    """An ``UpstreamClient`` that uses each connection for one call."""

    _streams: Streams | None = None

    async def connect(self, dialer: Dialer, origin: Origin) -> None:
        """See ``UpstreamClient.connect``."""
        self._streams = await dialer.open(origin, origin.authority, within_s=None)

    def close(self) -> None:
        """Closes the connection."""
        if self._streams is not None:
            self._streams[1].transport.abort()
        self._streams = None

    @asynccontextmanager
    async def send(self, request: Request, envelope: Envelope, dialer: Dialer) -> AsyncIterator[Response]:
        """See ``UpstreamClient.send``."""
        origin, path = split_target(request.url, "")
        own = envelope.for_upstream(origin, request)
        head = [
            (b":method", request.method.encode()),
            (b":scheme", origin.scheme.encode()),
            (b":path", path.encode()),
        ]
        head += [(b":authority", value) for name, value in own if name.lower() == b"host"]
        head += [each for each in own if each[0].lower() != b"host"]
        body = b"".join([each async for each in envelope.upload()]) if envelope.upload else request.body
        self._streams = self._streams or await dialer.open(origin, request.target)
        try:
            answer = _exchange(self._streams, head, memoryview(body), request.target)
            first = await anext(answer)
            assert isinstance(first, h11.Response)
            content = (each async for each in answer if isinstance(each, bytes))
            yield Response(first.status_code, envelope.answered(first), content)
        finally:
            self.close()


async def _exchange(
    streams: Streams, head: RawHeaders, body: memoryview, name: str
) -> AsyncIterator[h11.Response | bytes]:
    """Sends a request, and yields its answer's head and then its content."""
    (reader, writer), http = streams, H2Connection()
    try:
        http.initiate_connection()
        http.send_headers(_STREAM, head, end_stream=not body)
        while True:
            while (
                body and (size := min(http.local_flow_control_window(_STREAM), http.max_outbound_frame_size)) > 0
            ):
                http.send_data(_STREAM, bytes(body[:size]), end_stream=size >= len(body))
                body = body[size:]
            if not writer.is_closing():
                writer.write(http.data_to_send())
            frame = await reader.readexactly(_FRAME_HEAD_BYTES)
            frame += await reader.readexactly(int.from_bytes(frame[:3]))
            # A server that shuts down still finishes the streams that it names, but h2 would take no more frames.
            is_draining = frame[3] == _GOAWAY and any(frame[_FRAME_HEAD_BYTES:][:4])
            for event in () if is_draining else http.receive_data(frame):
                if isinstance(event, events.StreamReset | events.ConnectionTerminated):
                    raise ConnectionResetError
                if isinstance(event, events.PushedStreamReceived):
                    http.reset_stream(event.pushed_stream_id or 0)
                elif isinstance(event, events.ResponseReceived):
                    (_, status), *headers = event.headers
                    yield h11.Response(status_code=int(status), headers=[(each[0], each[1]) for each in headers])
                elif isinstance(event, events.DataReceived):
                    http.acknowledge_received_data(event.flow_controlled_length, _STREAM)
                    yield event.data
                elif isinstance(event, events.StreamEnded):
                    return
    except (OSError, EOFError, ValueError, H2Error, h11.ProtocolError) as error:
        raise UpstreamFailed(
            f"the upstream {name} gave no whole answer: {type(error).__name__}", sent=True
        ) from None
