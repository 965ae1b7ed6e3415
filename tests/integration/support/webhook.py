"""A webhook that records push notifications and responds as the test tells it."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from aiohttp import web

Json = dict[str, Any]


@dataclass
class Post:
    """One request."""

    path: str
    headers: dict[str, str]
    event: Json

    @property
    def id(self) -> str:
        return self.headers["DHP-Event-Id"]

    @property
    def seq(self) -> int:
        return int(self.id.rpartition("/")[2])

    @property
    def says(self) -> str:
        """The event in a word: its kind, or the state that it brings."""
        ((kind, body),) = self.event.items()
        state = (body.get("status") or {}).get("state", "")
        return state.removeprefix("TASK_STATE_").lower() or kind


@dataclass
class Receiver:
    """A web server that takes what is posted to it; ``status`` and ``delay_s`` may change at any time."""

    port: int = 0
    status: int = 204
    delay_s: float = 0.0
    location: str = ""
    retry_after: str = ""
    times: list[float] = field(default_factory=list)
    posts: list[Post] = field(default_factory=list)
    refused: int = 0

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def at(self, path: str) -> list[Post]:
        """What came for one of several receivers."""
        return [post for post in self.posts if post.path == path]

    async def take(self, request: web.Request) -> web.Response:
        body = await request.read()
        self.times.append(time.monotonic())
        await asyncio.sleep(self.delay_s)
        if self.status >= 300:
            self.refused += 1
            headers = {"Location": self.location, "Retry-After": self.retry_after}
            return web.Response(status=self.status, headers={name: text for name, text in headers.items() if text})
        self.posts.append(Post(request.path, dict(request.headers), json.loads(body)))
        return web.Response(status=self.status)


@asynccontextmanager
async def receiving(port: int = 0) -> AsyncIterator[Receiver]:
    """A receiver for the duration of the block."""
    receiver = Receiver()
    app = web.Application(client_max_size=64 << 20)
    app.router.add_post("/{path:.*}", receiver.take)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", port)
    await site.start()
    receiver.port = runner.addresses[0][1]
    try:
        yield receiver
    finally:
        await runner.cleanup()
