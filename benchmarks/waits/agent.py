"""The measured agent in Python: ``python -m benchmarks.waits.agent PORT``. ``agent.mjs`` is its twin.

A plan is a list of stages, ``[KIND, LABEL, SECONDS]``. The client gets each label when its stage has ended.
"""

from __future__ import annotations

import asyncio
import contextvars
import sys
import time
from collections.abc import Awaitable, Callable
from types import FunctionType
from typing import Any

import openai
from a2a.server.tasks import TaskUpdater
from a2a.types import Part

from benchmarks.rows.work.__main__ import serve

client = openai.AsyncOpenAI(max_retries=0)


async def create(label: str, *, background: bool = False) -> dict[str, Any]:
    try:
        response = await client.responses.create(model="gpt-4o", input=label, background=background)
    except openai.RateLimitError as error:
        return {"retry_after": float(error.response.headers["Retry-After"])}
    return {"id": response.id, "status": response.status}


async def retrieve(job: str) -> dict[str, Any]:
    return {"id": job, "status": (await client.responses.retrieve(job)).status}


async def run(
    plan: list[list[Any]],
    poll_s: float,
    say: Callable[[str], Awaitable[object]],
    sleep: Callable[[float], Awaitable[object]],
    calls: tuple[Callable[..., Awaitable[dict[str, Any]]], ...] = (create, retrieve),
) -> None:
    """The task itself. DBOS passes its own sleep, and the calls as steps."""
    start, poll = calls
    for kind, label, seconds in plan:
        if kind == "sleep":
            await sleep(seconds)
        else:
            while "retry_after" in (response := await start(label, background=kind == "job")):
                await sleep(response["retry_after"])
            while response["status"] != "completed":
                await sleep(poll_s)
                response = await poll(response["id"])
        await say(label)


async def task(updater: TaskUpdater, plan: list[list[Any]], poll_s: float) -> None:
    await run(plan, poll_s, lambda label: updater.add_artifact([Part(text=label)], label), asyncio.sleep)


def _loop_times(loop: asyncio.AbstractEventLoop, numbers: range) -> None:
    for _ in numbers:
        loop.time()


async def repeat(_: TaskUpdater, what: str, count: int) -> float:
    """Returns the seconds for one of ``count`` operations. The call after them brings them into the journal."""
    began = time.clock_gettime(time.CLOCK_MONOTONIC_RAW)
    if what == "wall":
        for _ in range(count):
            time.time()
    elif what == "monotonic":
        for _ in range(count):
            time.monotonic()
    elif what == "loop":  # with the file name and the globals of the loop's own code, and outside any task
        module = asyncio.base_events
        as_the_loop = FunctionType(_loop_times.__code__.replace(co_filename=module.__file__), vars(module))
        contextvars.Context().run(as_the_loop, asyncio.get_running_loop(), range(count))
    else:
        for _ in range(count):
            await asyncio.sleep(0)
    took_s = time.clock_gettime(time.CLOCK_MONOTONIC_RAW) - began
    await create("done")
    return took_s / count


if __name__ == "__main__":
    serve(int(sys.argv[1]))
