"""A fake model and a fake bank, which ``recorded`` tasks call through their sidecar's recording proxy.

For each step the agent asks the model for a reference, which is new each time, and pays with it. The agent keeps
no checkpoint and no receipt, so a re-run pays again unless it gets the first run's answers. A ``tree`` task
sends its messages through the same proxy, with new ids in each run.
"""

from __future__ import annotations

import asyncio
import json
import re
import socket
import uuid
from http import HTTPStatus

import httpx
from aiohttp import web

from sidecar.tools.chaos.checks.observations import ClientView
from sidecar.tools.chaos.history import History
from sidecar.tools.chaos.script import RPC_PATH, Script

ANSWER_S = 0.02
"""The time that each upstream takes, so that faults strike calls in flight."""
RETRY_S = 0.3


class Upstreams:
    """Serves the model and the bank in the storm's own process, which no fault strikes.

    Args:
        host: the address at which every sidecar reaches this process.
        history: records each model call and payment.

    Attributes:
        url: the address of both.
    """

    def __init__(self, host: str, history: History) -> None:
        self._history = history
        self._paid: set[str] = set()
        self._listener = socket.create_server((host, 0))
        self.url = f"http://{host}:{self._listener.getsockname()[1]}"
        app = web.Application()
        app.add_routes([web.post("/chat/completions", self._model), web.post("/payments", self._bank)])
        self._runner = web.AppRunner(app, access_log=None, handler_cancellation=True, shutdown_timeout=1)

    async def start(self) -> None:
        """Starts to answer."""
        await self._runner.setup()
        await web.SockSite(self._runner, self._listener).start()

    async def close(self) -> None:
        """Closes the port and all connections."""
        await self._runner.cleanup()
        self._listener.close()

    async def _model(self, request: web.Request) -> web.StreamResponse:
        prompt = (await request.json())["messages"][0]["content"]
        nonce, step = prompt.split()
        self._history.note("asked", nonce=nonce, step=int(step), agent=request.headers["user-agent"])
        text = {"choices": [{"delta": {"content": f"{prompt} {uuid.uuid4().hex}"}}]}
        response = web.StreamResponse(headers={"content-type": "text/event-stream"})
        try:
            await response.prepare(request)
            await response.write(f"data: {json.dumps(text)}\n\n".encode())
            await asyncio.sleep(ANSWER_S)
            await response.write(b"data: [DONE]\n\n")
        except ConnectionError:
            pass  # the sidecar was killed
        return response

    async def _bank(self, request: web.Request) -> web.Response:
        reference = (await request.json())["reference"]
        # A known key with another reference is another payment. So is each request without a key.
        key = f"{request.headers.get('idempotency-key', uuid.uuid4())} {reference}"
        if key not in self._paid:
            self._paid.add(key)
            nonce, step, _ = reference.split()
            self._history.note("paid", key=key, nonce=nonce, step=int(step))
        await asyncio.sleep(ANSWER_S)
        return web.json_response({"paid": reference})


async def call_model_and_pay(proxy: httpx.AsyncClient, traceparent: str, nonce: str, step: int) -> str:
    """Makes the agent's two calls for one step, and returns the receipt that follows from their answers."""
    messages = [{"role": "user", "content": f"{nonce} {step}"}]
    stream = await _post(proxy, "/model/chat/completions", traceparent, {"messages": messages, "stream": True})
    reference = json.loads(stream.splitlines()[0].removeprefix("data:"))["choices"][0]["delta"]["content"]
    paid = json.loads(await _post(proxy, "/bank/payments", traceparent, {"reference": reference}))["paid"]
    return "-".join(paid.split()[:2])


async def call_child(proxy: httpx.AsyncClient, traceparent: str, script: Script, *, streams: bool) -> str:
    """Sends a script to the agent's own group, and returns the text of that task's artifact."""
    message = {"messageId": str(uuid.uuid4()), "role": "ROLE_USER", "parts": [{"text": script.text}]}
    method = "SendStreamingMessage" if streams else "SendMessage"
    body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": {"message": message}}
    answer = await _post(proxy, f"/group{RPC_PATH}", traceparent, body)
    view = ClientView()
    for text in re.findall("^data:(.*)", answer, re.MULTILINE) or [answer]:
        view.apply(json.loads(text).get("result") or {})
    if view.state != "COMPLETED":
        raise RuntimeError(f"the child {script.nonce} has not completed: {answer[-500:]}")
    return "".join(view.texts.values())


async def _post(proxy: httpx.AsyncClient, path: str, traceparent: str, body: object) -> str:
    """Retries what model clients retry, lost connections and server errors, for as long as it takes."""
    while True:
        try:
            answer = await proxy.post(path, json=body, headers={"traceparent": traceparent, "a2a-version": "1.0"})
            if answer.status_code < HTTPStatus.INTERNAL_SERVER_ERROR:
                return answer.raise_for_status().text
        except httpx.TransportError:
            pass
        await asyncio.sleep(RETRY_S)
