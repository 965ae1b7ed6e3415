"""The floor of any proxy in Python: copies bytes between two local ports, and looks at none of them.

python -m benchmarks.rows.relay PORT TARGET_PORT
"""

from __future__ import annotations

import asyncio
import sys
from contextlib import closing, suppress

import uvloop

READ_BYTES = 1 << 20


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(ConnectionError):
        while (data := await reader.read(READ_BYTES)) and not writer.is_closing():
            writer.write(data)


async def serve(port: int, target: int) -> None:
    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            answers, requests = await asyncio.open_connection("127.0.0.1", target, limit=READ_BYTES)
            await asyncio.gather(copy(reader, requests), copy(answers, writer))

    server = await asyncio.start_server(relay, "127.0.0.1", port, limit=READ_BYTES, backlog=4096)
    print("listening", flush=True)
    await server.serve_forever()


if __name__ == "__main__":
    uvloop.run(serve(*map(int, sys.argv[1:])))
