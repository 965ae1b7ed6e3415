"""Asks a model, and runs the command that it orders."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import time

import httpx


async def code(_: object, url: str, directory: str, steps: int, *, is_recorded: bool) -> list[float]:
    """Returns the seconds of each step."""
    messages, times = [{"role": "user", "content": "Edit the files."}], []
    async with httpx.AsyncClient(timeout=60) as web:
        for _ in range(steps):
            began = time.perf_counter()
            response = await web.post(f"{url}/chat/completions", json={"model": "m", "messages": messages})
            message = response.raise_for_status().json()["choices"][0]["message"]
            [call] = message["tool_calls"]
            command = ["bash", "-c", json.loads(call["function"]["arguments"])["command"]]
            output = await asyncio.to_thread(subprocess.check_output, command, cwd=directory, text=True)
            assert (int(output.split()[-1]) != os.getpid()) == is_recorded  # its parent is then a runner
            messages += (message, {"role": "tool", "tool_call_id": call["id"], "content": output})
            times.append(time.perf_counter() - began)
    return times
