"""A fake of OpenAI's Responses API, whose calls, jobs and rate limits last as long as a plan says."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple

from aiohttp import web

from sidecar.testing.processes import free_port


class Stage(NamedTuple):
    """A part of the task. Its kind is ``model``, ``job``, ``limit`` or ``sleep``."""

    kind: str
    label: str
    seconds: float


class Provider:
    """Serves one agent. A request's input is its stage's label.

    Attributes:
        repeats: the requests for a stage that this had already answered in full, or for a job that it had begun.
    """

    def __init__(self, plan: Sequence[Stage]) -> None:
        self.port, self.repeats = free_port(), 0
        self._stages = {each.label: each for each in plan}
        self._ends: dict[str, float] = {}
        self._finished: set[str] = set()

    async def _create(self, request: web.Request) -> web.Response:
        kind, label, seconds = self._stages[(await request.json())["input"]]
        is_known = label in self._ends
        rest_s = self._ends.setdefault(label, time.monotonic() + seconds) - time.monotonic()
        if kind == "limit" and (rest_s > 0 or not is_known):
            self.repeats += is_known
            headers = {"Retry-After": f"{max(rest_s, 0) + 0.01:.3f}"}  # a timer may fire a millisecond early
            return web.json_response({"error": {"code": "rate_limit_exceeded"}}, status=429, headers=headers)
        self.repeats += label in self._finished if kind == "limit" else is_known
        if kind == "model":
            await asyncio.sleep(seconds)
        return self._response(label, "queued" if kind == "job" else "completed")

    async def _retrieve(self, request: web.Request) -> web.Response:
        label = request.match_info["label"]
        self.repeats += label in self._finished
        return self._response(label, "in_progress" if time.monotonic() < self._ends[label] else "completed")

    def _response(self, label: str, status: str) -> web.Response:
        output = []
        if status == "completed":
            self._finished.add(label)
            content = [{"type": "output_text", "text": f"The answer for {label}.", "annotations": []}]
            output = [{"type": "message", "id": f"msg_{label}", "role": "assistant", "content": content}]
        response = {"id": f"resp_{label}", "object": "response", "model": "gpt-4o", "status": status}
        return web.json_response({**response, "output": output})

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[Provider]:
        app = web.Application()
        app.router.add_post("/v1/responses", self._create)
        app.router.add_get("/v1/responses/resp_{label}", self._retrieve)
        await (runner := web.AppRunner(app, access_log=None, shutdown_timeout=0.1)).setup()
        try:
            await web.TCPSite(runner, "127.0.0.1", self.port).start()
            yield self
        finally:
            await runner.cleanup()
