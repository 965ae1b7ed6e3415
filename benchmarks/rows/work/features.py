"""Tools that agents use, and an MCP server over stdio: ``python -m benchmarks.rows.work.features``.

Each function does its work ``count`` times, and returns the seconds that this took.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import subprocess
import sys
import time
from pathlib import Path

import httpx
from mcp import Client, StdioServerParameters
from mcp.server.mcpserver import MCPServer

_web = functools.cache(httpx.AsyncClient)


async def empty(_: object) -> float:
    return 0


async def mcp_calls(_: object, count: int) -> float:
    server = StdioServerParameters(command=sys.executable, args=[__file__])
    async with Client(server) as client:
        began = time.perf_counter()
        for number in range(count):
            result = await client.call_tool("place_order", {"item": number})
            assert result.structured_content == {"result": f"ordered {number}"}
        return time.perf_counter() - began


async def commands(_: object, count: int) -> float:
    began = time.perf_counter()
    for number in range(count):
        output = await asyncio.to_thread(subprocess.check_output, f"echo {number} | cat", shell=True)
        assert int(output) == number
    return time.perf_counter() - began


async def http_reads(_: object, count: int, url: str) -> float:
    web, began = _web(), time.perf_counter()
    for number in range(count):
        assert (await web.get(url, params={"order": number})).text == "paid"
    return time.perf_counter() - began


async def files(_: object, count: int, directory: str) -> float:
    began = time.perf_counter()
    for number in range(count):
        file, text = Path(directory, f"{began}-{number}.txt"), f"note {number}\n" * 100
        file.write_text(text)  # noqa: ASYNC240 - as tools do
        assert file.read_text() == text  # noqa: ASYNC240
    return time.perf_counter() - began


async def log_lines(_: object, count: int, directory: str) -> float:
    log, began = logging.Logger("shop"), time.perf_counter()  # noqa: LOG001 - it must not reach the console
    log.addHandler(handler := logging.FileHandler(Path(directory, "shop.log")))
    for number in range(count):
        log.warning("order %d is late", number)
    handler.close()
    return time.perf_counter() - began


def place_order(item: int) -> str:
    """Orders an item."""
    return f"ordered {item}"


if __name__ == "__main__":
    (shop := MCPServer("shop", log_level="WARNING")).add_tool(place_order)
    shop.run()
