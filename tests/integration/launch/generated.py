"""A script for ``agent.py``: runs the program in ``program.json`` beside it, with httpx against real targets."""

import asyncio
import json
import os
import random
import runpy
import time
from pathlib import Path

import httpx

PROGRAMS = runpy.run_path(str(Path(__file__).parents[2] / "simulation/steps/programs.py"))


class World:
    def __init__(self, web, given):
        self._web, self._given = web, given

    async def call(self, name, kind, values):
        url, body = (
            self._given["urls"].get(name, self._given["url"]),
            {"name": name, "kind": kind, "values": values},
        )
        timeout = httpx.Timeout(60, read=self._given["timeouts"].get(name, 60))
        # The target kills this process, and a header that is known to vary does not tell calls apart.
        options = {"headers": {"x-request-id": str(os.getpid())}, "timeout": timeout}
        try:
            if kind == "read":
                answer = await self._web.get(f"{url}/read", params={"body": json.dumps(body)}, **options)
            elif kind == "model":
                answer = await self._web.post(f"{url}/chat/completions", json={"messages": [], **body}, **options)
            else:
                answer = await self._web.post(f"{url}/{kind}", json=body, **options)
        except httpx.TransportError:
            return "error"
        return {200: answer.text[1:-1], 500: "error"}.get(answer.status_code, "refused")

    def draw(self, _name, source):
        return int(time.time() * 1000) if source == "time" else random.randrange(10**6)

    async def say(self, _name):
        pass

    async def sleep(self, ms):
        await asyncio.sleep(min(ms, 300) / 1000)


async def main(given):
    async with httpx.AsyncClient(verify=False) as web:
        return await PROGRAMS["Agent"](World(web, given)).run(given["program"])


result = asyncio.run(main(json.loads(Path(words[1]).read_text())))  # noqa: F821 - from agent.py
