"""Streams a model's answers to the task's client, as one artifact."""

from __future__ import annotations

import functools
import json
import os
from collections.abc import AsyncIterator
from datetime import UTC, datetime

import httpx
from a2a.server.tasks import TaskUpdater
from a2a.types import Part

CALLS = 2

_tls = functools.cache(httpx.create_ssl_context)


async def write(updater: TaskUpdater, name: str, tokens: int, chunk: int, *, rate: int, stamps: bool) -> None:
    """Makes ``CALLS`` calls of so many tokens, and sends an event for every ``chunk`` of them."""
    messages, begun = [{"role": "user", "content": name}], False
    # A pool that hundreds of tasks share may close a connection that it has just given to a request.
    async with httpx.AsyncClient(timeout=600, verify=_tls()) as web:
        for _ in range(CALLS):
            said = []
            async for token in _ask(web, messages, tokens, rate):
                said.append(token)
                if len(said) % chunk == 0:
                    part, stamp = Part(text="".join(said[-chunk:])), stamps and datetime.now(UTC).isoformat()
                    await updater.add_artifact(
                        [part], "text", metadata={"at": stamp} if stamp else None, append=begun
                    )
                    begun = True
            messages += ({"role": "assistant", "content": "".join(said)}, {"role": "user", "content": "Go on."})


async def _ask(
    web: httpx.AsyncClient, messages: list[dict[str, str]], tokens: int, rate: int
) -> AsyncIterator[str]:
    request = {"model": "m", "messages": messages, "stream": True, "max_tokens": tokens, "rate": rate}
    async with web.stream("POST", f"{os.environ['OPENAI_BASE_URL']}/chat/completions", json=request) as response:
        async for line in response.raise_for_status().aiter_lines():
            if line.startswith("data: {") and (delta := json.loads(line[6:])["choices"][0]["delta"]):
                yield delta["content"]
