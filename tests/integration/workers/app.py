"""An agent for WSGI and ASGI servers, which keeps its conversations and tasks in memory.

It answers with the messages that it remembers. First it runs a message that begins with ``$`` in a shell, and
calls one that is a model's URL. With the word "unnamed", it sends no event before that.
"""

import asyncio
import json
import os
import subprocess
import uuid
from urllib.request import Request, urlopen

LOG = os.open(os.environ["NOTES"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
INTERFACE = {"url": f"http://127.0.0.1:{os.environ['PORT']}/rpc", "protocolBinding": "JSONRPC"}
CARD = {
    "name": "workers", "description": "", "version": "1", "capabilities": {"streaming": True}, "skills": [],
    "supportedInterfaces": [INTERFACE | {"protocolVersion": "1.0"}],
    "defaultInputModes": ["text/plain"], "defaultOutputModes": ["text/plain"],
}  # fmt: skip
conversations, tasks = {}, {}


def note(what, value=None):
    os.write(LOG, json.dumps({"what": what, "pid": os.getpid(), "value": value}).encode() + b"\n")


def work(message):
    text, context = message["parts"][0]["text"], message.get("contextId") or str(uuid.uuid4())
    conversations.setdefault(context, []).append(text)
    note("turn", conversations[context])
    task = {"id": uuid.uuid4().hex, "contextId": context, "status": {"state": "TASK_STATE_WORKING"}}
    tasks[task["id"]], ids = task, {"taskId": task["id"], "contextId": context}
    if "unnamed" not in text:
        yield {"task": task}
    if text.startswith("$"):
        subprocess.run(text[1:], shell=True, check=True, cwd=os.environ["WORK"])
    if text.startswith("http"):
        urlopen(Request(text, b'{"model": "m", "messages": []}', {"Content-Type": "application/json"})).read()
    if "unnamed" in text:
        yield {"task": task}
    artifact = {"artifactId": "a", "parts": [{"text": " ".join(conversations[context])}]}
    task |= {"artifacts": [artifact], "status": {"state": "TASK_STATE_COMPLETED"}}
    yield {"artifactUpdate": ids | {"artifact": artifact}}
    yield {"statusUpdate": ids | {"status": task["status"]}}


def respond(body):
    """Returns the media type and the chunks."""
    if not body:
        note("card")
        return "application/json", iter([json.dumps(CARD).encode()])
    call = json.loads(body)
    envelope = {"jsonrpc": "2.0", "id": call["id"]}
    if call["method"] == "SendStreamingMessage":
        events = (json.dumps(envelope | {"result": each}) for each in work(call["params"]["message"]))
        return "text/event-stream", (f"data: {each}\n\n".encode() for each in events)
    task = tasks.get(call["params"].get("id"))
    answer = {"result": task} if task else {"error": {"code": -32001, "message": "unknown"}}
    return "application/json", iter([json.dumps(envelope | answer).encode()])


def wsgi(environ, start_response):
    media_type, chunks = respond(environ["wsgi.input"].read())
    start_response("200 OK", [("Content-Type", media_type)])
    return chunks


async def asgi(scope, receive, send):
    if scope["type"] == "http":
        parts = [await receive()]
        while parts[-1].get("more_body"):
            parts.append(await receive())
        media_type, chunks = respond(b"".join(each.get("body", b"") for each in parts))
        headers = [(b"content-type", media_type.encode())]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        while chunk := await asyncio.to_thread(next, chunks, b""):
            await send({"type": "http.response.body", "body": chunk, "more_body": True})
        await send({"type": "http.response.body"})


note("start", os.getppid())
