"""Reads the body of a call that the recorder is to see: into memory, or into a file if it is too large."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator
from contextlib import ExitStack
from hashlib import sha256
from typing import IO

from sidecar.base.resources import memory
from sidecar.recorder.proxy.envelope import Envelope
from sidecar.recorder.proxy.routes import Refusal

READ_BYTES = 1 << 20
SAMPLES, SAMPLE_BYTES = 127, 256


async def read_body(
    chunks: AsyncIterator[bytes], envelope: Envelope, bytes_max: int, files: ExitStack | None
) -> bytes:
    """Returns a body. If it exceeds ``bytes_max``, it returns its digest and leaves it in ``envelope.upload``.

    Args:
        chunks: the body.
        envelope: its call.
        bytes_max: the most that is held in memory.
        files: closes the file of a larger body. None refuses such a body.

    Raises:
        Refusal: the body is malformed or too large.
    """
    parts, size = [], 0
    if (envelope.declared_bytes or 0) <= bytes_max:
        async for chunk in chunks:
            parts.append(chunk)
            if (size := size + len(chunk)) > bytes_max:
                break
            await memory.reserve(size)
        else:
            body = b"".join(parts)
            await memory.reserve(parsing_cost(body))
            return body
    if files is None:
        text = f"the request is larger than {bytes_max:,} bytes; raise front.request_bytes_max"
        raise Refusal(413, "proxy_request_too_large", text)
    file, digest = files.enter_context(tempfile.TemporaryFile()), sha256()  # noqa: SIM115

    def keep(chunk: bytes) -> None:
        digest.update(chunk)
        try:
            file.write(chunk)
        except OSError as error:
            text = f"a request above front.request_bytes_max cannot be kept in a temporary file: {error.strerror}"
            raise Refusal(413, "proxy_request_too_large", text) from None

    await asyncio.to_thread(keep, b"".join(parts))
    parts.clear()
    async for chunk in chunks:
        await asyncio.to_thread(keep, chunk)
    envelope.upload = lambda: _read(file)
    return f"sha256:{digest.hexdigest()}".encode()


def parsing_cost(body: bytes) -> int:
    """Estimates the memory for parsing a body. Scanning all of a large one would take as long as parsing it."""
    step = len(body) // SAMPLES
    if step <= SAMPLE_BYTES:
        return memory.json_cost(body, memory.ANSWER_COPIES)
    sample = b"".join(body[at : at + SAMPLE_BYTES] for at in range(0, len(body), step))
    return memory.json_cost(sample, memory.ANSWER_COPIES) * len(body) // len(sample)


async def _read(file: IO[bytes]) -> AsyncIterator[bytes]:
    await asyncio.to_thread(file.seek, 0)
    while chunk := await asyncio.to_thread(file.read, READ_BYTES):
        yield chunk
