"""The tools as an MCP server, and that server on standard input and output."""

from __future__ import annotations

import asyncio
import inspect
import signal
from collections.abc import Callable
from typing import Any, Final

import anyio.to_thread
from mcp import types
from mcp.server import Server, ServerRequestContext
from mcp.server.stdio import stdio_server

from bridge.jsontext import write
from sidecar import __version__
from sidecar.worker.api.service import Service
from sidecar.worker.mcp import tools
from sidecar.worker.mcp.connection import Connection

Context = ServerRequestContext[Any]

INSTRUCTIONS: Final = (
    "These tools make long work survive the end of a conversation. First call dhp_list: continue orphaned work "
    "with dhp_recover, from resume_from. For new work call dhp_dispatch and dhp_claim, dhp_checkpoint after every "
    'step, and dhp_complete at the end. Every answer is JSON; check its "ok". Stop if its "code" is "fenced".'
)
_OUTPUT_SCHEMA: Final = {"type": "object", "properties": {"result": {"type": "string"}}, "required": ["result"]}
"""dhp-protocol's tools return their JSON as a string, which the SDK wraps like this; clients may read either."""


def build(connection_of: Callable[[Context], Connection]) -> Server[Any]:
    """Returns the MCP server. ``connection_of`` finds the connection that a request belongs to."""
    listed = [
        types.Tool(
            name=name,
            description=inspect.getdoc(tool.function),
            input_schema=tool.arguments.model_json_schema(),
            output_schema=_OUTPUT_SCHEMA,
            annotations=types.ToolAnnotations(read_only_hint=tool.read_only, open_world_hint=False),
        )
        for name, tool in tools.TOOLS.items()
    ]

    async def list_tools(_context: Context, _params: object) -> types.ListToolsResult:
        return types.ListToolsResult(tools=listed)

    async def call_tool(context: Context, params: types.CallToolRequestParams) -> types.CallToolResult:
        connection = connection_of(context)
        answer = await anyio.to_thread.run_sync(tools.call, connection, params.name, params.arguments or {})
        text = write(answer).decode()
        return types.CallToolResult(
            content=[types.TextContent(text=text)],
            structured_content={"result": text},
            is_error=params.name not in tools.TOOLS,
        )

    return Server(
        "dhp", version=__version__, instructions=INSTRUCTIONS, on_list_tools=list_tools, on_call_tool=call_tool
    )


async def serve_stdio(service: Service) -> None:
    """Serves one client until it closes standard input, as the kernel does when the client dies."""
    connection = Connection(service)
    server = build(lambda _: connection)

    def stop(number: int) -> None:
        """Releases the claims and re-raises the signal, since the thread that reads stdin cannot be cancelled."""
        signal.signal(number, signal.SIG_DFL)
        connection.release_all("dhp-mcp was stopped", close=True)
        signal.raise_signal(number)

    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(number, stop, number)
    try:
        async with stdio_server() as (incoming, outgoing):
            await server.run(incoming, outgoing, server.create_initialization_options())
    except* BrokenPipeError:
        pass  # the client died while an answer was on its way
    finally:
        connection.release_all("its MCP client disconnected", close=True)
