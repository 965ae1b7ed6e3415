"""An A2A agent with clients of the MCP SDK: ``agent.py DIRECTORY PORT SERVER``, with a URL or ``stdio``.

Each word of a message is a step. ``TOOL=ITEM`` uses the client that is opened at the start, or the last one named:
``own`` is closed before the task ends, ``late`` after that, and ``kept=NAME`` never. A name may begin with
another path of the server. ``hold`` waits for the file ``go``, as does the answer to a question with that word.
"""

import asyncio
import json
import os
import sys
import uuid
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import uvicorn
from mcp import Client, StdioServerParameters
from mcp.types import CreateMessageResult, TextContent
from starlette.applications import Starlette
from starlette.responses import JSONResponse, StreamingResponse
from starlette.routing import Route

DIRECTORY, PORT, SERVER = Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
kept, holders = {}, []
LOG = os.open(DIRECTORY / "notes.log", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)


def note(what):
    os.write(LOG, json.dumps({"what": what, "pid": os.getpid()}).encode() + b"\n")


async def hold():
    note("hold")
    while not (DIRECTORY / "go").exists():
        await asyncio.sleep(0.01)


async def sample(_, params):
    if "hold" in params.messages[0].content.text:
        await hold()
    return CreateMessageResult(role="assistant", model="any", content=TextContent(type="text", text="green"))


async def connect(path=""):
    """Returns a client, and the function that closes it. A task of its own holds it."""
    arguments = [str(Path(__file__).with_name("server.py")), str(DIRECTORY)]
    server = StdioServerParameters(command=sys.executable, args=arguments) if SERVER == "stdio" else SERVER
    server = server.replace("/sse/", f"/{path}/") if path in ("json", "resumable") else server
    opened, closing = asyncio.Future(), asyncio.Event()

    async def keep():
        async with Client(server, mode="legacy", sampling_callback=sample) as client:
            await client.list_tools()
            opened.set_result(client)
            await closing.wait()
        note("closed")

    async def close():
        closing.set()
        await holder

    holders.append(holder := asyncio.create_task(keep()))
    return await opened, close


async def work(text, later):
    client, results = kept[""], []
    async with AsyncExitStack() as stack:
        for tool, _, item in (each.partition("=") for each in text.split()):
            if tool in ("own", "late"):
                client, close = await connect()
                stack.push_async_callback(close) if tool == "own" else later.append(close)
            elif tool == "kept":
                client = kept[item] = kept.get(item) or (await connect(item.partition("-")[0]))[0]
            elif tool == "hold":
                await hold()
            else:
                results.append((await client.call_tool(tool, {"item": item})).content[0].text)
    return "|".join(results)


async def close_when_told(closers):
    for close in closers:
        while not (DIRECTORY / "close").exists():
            await asyncio.sleep(0.01)
        await close()


async def card(_):
    interface = {"url": f"http://127.0.0.1:{PORT}/rpc", "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}
    return JSONResponse({
        "name": "shopper", "description": "", "version": "1", "supportedInterfaces": [interface], "skills": [],
        "capabilities": {"streaming": True}, "defaultInputModes": ["text/plain"],
        "defaultOutputModes": ["text/plain"],
    })  # fmt: skip


async def rpc(request):
    call = await request.json()
    envelope = {"jsonrpc": "2.0", "id": call["id"]}
    if call["method"] != "SendStreamingMessage":
        return JSONResponse({**envelope, "error": {"code": -32001, "message": "no such task"}})
    message = call["params"]["message"]
    ids = {"taskId": uuid.uuid4().hex, "contextId": message.get("contextId") or uuid.uuid4().hex}

    def event(**result):
        return f"data: {json.dumps({**envelope, 'result': result})}\n\n"

    async def events():
        status, later = {"state": "TASK_STATE_WORKING"}, []
        yield event(task={"id": ids["taskId"], "contextId": ids["contextId"], "status": status})
        text = await work(message["parts"][0]["text"], later)
        holders.append(asyncio.create_task(close_when_told(later)))
        yield event(artifactUpdate={**ids, "artifact": {"artifactId": "a", "parts": [{"text": text}]}})
        yield event(statusUpdate={**ids, "status": {"state": "TASK_STATE_COMPLETED"}})

    return StreamingResponse(events(), media_type="text/event-stream")


@asynccontextmanager
async def lifespan(_):
    kept[""], close = await connect()
    note("agent")
    yield
    await close()


routes = [Route("/.well-known/agent-card.json", card), Route("/rpc", rpc, methods=["POST"])]
uvicorn.run(Starlette(routes=routes, lifespan=lifespan), port=PORT, log_level="warning")
