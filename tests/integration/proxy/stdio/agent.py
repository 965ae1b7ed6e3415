"""An A2A agent that calls an MCP server over stdio: ``agent.py DIRECTORY PORT SERVER...``.

Each word of a message is a step: ``TOOL=ITEM``; ``own``, which starts a server for this task alone; ``lists``,
which reads every page of the server's lists; or ``hold``, which waits for the file ``go``. The answer lists the
results. A file ``inherit`` gives the server the agent's whole environment, and with a file ``uncached`` each
task begins by reading the lists.
"""

import asyncio
import json
import os
import subprocess
import sys
import uuid
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import uvicorn
from mcp import Client, MCPError, StdioServerParameters
from mcp.client.stdio import stdio_client
from starlette.applications import Starlette
from starlette.responses import JSONResponse, StreamingResponse
from starlette.routing import Route

DIRECTORY, PORT, SERVER = Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]
shared = []
LOG = os.open(DIRECTORY / "notes.log", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)


def note(what, **details):
    os.write(LOG, json.dumps({"what": what, "pid": os.getpid(), **details}).encode() + b"\n")


async def roots(_):
    return {"roots": [{"uri": "file:///home"}]}


async def connect(stack):
    env = {**(os.environ if (DIRECTORY / "inherit").exists() else {}), "ACCOUNT": "ann"}
    server = StdioServerParameters(command=SERVER[0], args=SERVER[1:], env=env, cwd=DIRECTORY)
    transport = stdio_client(server, subprocess.PIPE)
    client = await stack.enter_async_context(Client(transport, list_roots_callback=roots))
    await client.list_tools()
    return client


async def names(client):
    found = []
    for kind in ("tools", "prompts", "resources", "resource_templates"):
        page = None
        while page is None or page.next_cursor:
            page = await getattr(client, f"list_{kind}")(cursor=page and page.next_cursor)
            found += [each.name for each in getattr(page, kind)]
    return ",".join(found)


async def work(text):
    client, results = shared[0], []
    if (DIRECTORY / "uncached").exists():
        await names(client)
    async with AsyncExitStack() as stack:
        for tool, _, item in (each.partition("=") for each in text.split()):
            if tool == "own":
                client = await connect(stack)
            elif tool == "lists":
                results.append(await names(client))
            elif tool == "hold":
                note("hold")
                while not (DIRECTORY / "go").exists():
                    await asyncio.sleep(0.01)
            else:
                try:
                    result = await client.call_tool(
                        tool, {"item": {"uuid": str(uuid.uuid4()), "pid": str(os.getpid())}.get(item, item)}
                    )
                    results.append(result.content[0].text)
                except MCPError as error:
                    results.append(f"error: {error}")
    return "|".join(results)


async def card(_):
    interface = {"url": f"http://127.0.0.1:{PORT}/rpc", "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}
    return JSONResponse({
        "name": "shopper", "description": "", "version": "1", "supportedInterfaces": [interface], "skills": [],
        "capabilities": {"streaming": True}, "defaultInputModes": ["text/plain"],
        "defaultOutputModes": ["text/plain"],
    })  # fmt: skip


async def rpc(request):
    call = await request.json()
    envelope, ids = {"jsonrpc": "2.0", "id": call["id"]}, {"taskId": uuid.uuid4().hex, "contextId": "c"}
    if call["method"] != "SendStreamingMessage":
        return JSONResponse({**envelope, "error": {"code": -32001, "message": "no such task"}})

    def event(**result):
        return f"data: {json.dumps({**envelope, 'result': result})}\n\n"

    async def events():
        yield event(task={"id": ids["taskId"], "contextId": "c", "status": {"state": "TASK_STATE_WORKING"}})
        text = await work(call["params"]["message"]["parts"][0]["text"])
        yield event(artifactUpdate={**ids, "artifact": {"artifactId": "a", "parts": [{"text": text}]}})
        yield event(statusUpdate={**ids, "status": {"state": "TASK_STATE_COMPLETED"}})

    return StreamingResponse(events(), media_type="text/event-stream")


@asynccontextmanager
async def lifespan(_):
    async with AsyncExitStack() as stack:
        shared.append(await connect(stack))
        note("agent")
        yield


routes = [Route("/.well-known/agent-card.json", card), Route("/rpc", rpc, methods=["POST"])]
uvicorn.run(Starlette(routes=routes, lifespan=lifespan), port=PORT, log_level="warning")
