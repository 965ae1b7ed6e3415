"""An agent whose card, and the card's location, may contradict its endpoint.

It answers in exactly one binding and version at exactly one path, and records every request.
"""

import json
import uuid
from collections.abc import Mapping
from typing import NamedTuple

from aiohttp import web

WELL_KNOWN = "/.well-known/agent-card.json"
OLD = "/.well-known/agent.json"
RPC_1, RPC_03 = ("JSONRPC", "1.0"), ("JSONRPC", "0.3")
REST_1, REST_03 = ("HTTP+JSON", "1.0"), ("HTTP+JSON", "0.3")
_METHODS = {
    "1.0": {"SendMessage": "send", "SendStreamingMessage": "stream", "GetTask": "get"},
    "0.3": {"message/send": "send", "message/stream": "stream", "tasks/get": "get"},
}


class Seen(NamedTuple):
    method: str
    target: str
    headers: Mapping


def old_card(url="http://agent.invalid/a2a", **more):
    """A card in the layout of 0.3; a member that is None is left out."""
    card = {
        "name": "helper", "description": "", "version": "1", "url": url, "protocolVersion": "0.3.0",
        "capabilities": {"streaming": True}, "skills": [], "defaultInputModes": [], "defaultOutputModes": [],
        **more,
    }  # fmt: skip
    return {name: value for name, value in card.items() if value is not None}


def new_card(url="http://agent.invalid/a2a", binding="JSONRPC", version="1.0", **more):
    listed = [{"url": url, "protocolBinding": binding, "protocolVersion": version}]
    return old_card(None, **{"protocolVersion": None, "supportedInterfaces": listed, **more})


def page(status=200, body=b"", **headers):
    """A fixed answer for ``pages``."""
    body = body if isinstance(body, bytes) else json.dumps(body).encode()
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return lambda _: web.Response(status=status, body=body, headers=named)


class LabelledAgent:
    """Serves ``pages`` (path to handler; "*" for all others) and an endpoint at ``at``.

    Attributes:
        runs: the messages that it has acted on.
        seen: all requests.
    """

    def __init__(self, card=None, speaks=(RPC_03,), at="/a2a", pages=None, *, get_task=True, says="done"):
        self.pages = {**({WELL_KNOWN: page(body=card)} if card is not None else {}), **(pages or {})}
        self.speaks, self.at, self.get_task, self.says = speaks, at, get_task, says
        self.runs, self.seen, self._tasks = [], [], {}

    async def __aenter__(self):
        self._runner = web.ServerRunner(web.Server(self._handle), shutdown_timeout=0.1)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", 0).start()
        self.url = f"http://127.0.0.1:{self._runner.addresses[0][1]}"
        return self

    async def __aexit__(self, *_):
        await self._runner.cleanup()

    async def _handle(self, request):
        self.seen.append(Seen(request.method, request.raw_path, request.headers))
        if request.path in self.pages and (answer := self.pages[request.path](request)) is not None:
            return answer
        versions = [version for binding, version in self.speaks if binding == "JSONRPC"]
        if versions and request.method == "POST" and request.path == self.at:
            return self._rpc(await request.json(), versions)
        for way in self.speaks:
            root = self.at.rstrip("/") + ("/v1" if way == REST_03 else "")
            below = request.path.removeprefix(root) if request.path.startswith(root) else ""
            if way[0] == "HTTP+JSON" and below.startswith(("/message:", "/tasks/")):
                return await self._rest(request, way, below)
        return self.pages.get("*", page(404, f"Cannot {request.method} {request.path}".encode()))(request)

    def _rpc(self, asked, versions):
        known = {method: (version, kind) for version in versions for method, kind in _METHODS[version].items()}
        version, kind = known.get(asked["method"], ("", ""))
        frame = {"jsonrpc": "2.0", "id": asked["id"]}
        if not kind or (kind == "get" and not self.get_task):
            return web.json_response({**frame, "error": {"code": -32601, "message": "Method not found"}})
        if kind == "get":
            task = self._tasks.get(asked["params"]["id"])
            missing = {"error": {"code": -32001, "message": "Task not found"}}
            return web.json_response({**frame, **({"result": task} if task else missing)})
        task = self._run(("JSONRPC", version), asked["params"])
        return _answer(kind, {**frame, "result": task if version == "0.3" else {"task": task}})

    async def _rest(self, request, way, below):
        if below.startswith("/message:"):
            return _answer(below.removeprefix("/message:"), {"task": self._run(way, await request.json())})
        if task := self._tasks.get(below.removeprefix("/tasks/")):
            return web.json_response(task)
        error = {"code": 404, "status": "NOT_FOUND", "message": "Task not found"}
        return web.json_response({"error": error} if way == REST_1 else {"message": "Task not found"}, status=404)

    def _run(self, way, params):
        self.runs.append(params)
        kind = way == RPC_03
        part = {"kind": "text", "text": self.says} if kind else {"text": self.says}
        task = {
            **({"kind": "task"} if kind else {}), "id": str(uuid.uuid4()), "contextId": "c",
            "status": {"state": "completed" if kind else "TASK_STATE_COMPLETED"},
            "artifacts": [{"artifactId": "a", "parts": [part]}],
        }  # fmt: skip
        self._tasks[task["id"]] = task
        return task


def _answer(kind, value):
    if kind == "stream":
        return web.Response(text=f"data: {json.dumps(value)}\n\n", content_type="text/event-stream")
    return web.json_response(value)
