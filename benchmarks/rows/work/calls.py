"""Holds a long conversation with a model, in the shapes of several providers."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Iterator
from functools import cache
from itertools import count, islice
from typing import Any

import httpx
from a2a.server.tasks import TaskUpdater
from a2a.types import Part

Requests = Iterator[tuple[str, dict[str, Any]]]
"""The path and body of each call. A prompt grows by two texts of ``TEXT_LENGTH`` characters."""

TEXT_LENGTH = 1 << 10
SYSTEM = "You work for a shop. Check each order before you answer.\n" * 200
SCHEMA = {"type": "object", "properties": {each: {"type": "string", "maxLength": 99} for each in "abcdef"}}
TOOLS = [{"name": f"tool_{at}", "description": f"Does job {at} of the shop. " * 50} for at in range(20)]
_web = cache(httpx.AsyncClient)


def question(turn: int, unit: str = "euros") -> str:
    return (f'Turn {turn}: order 4711 costs 12.50 {unit}.\nWhat does "net" mean here? ' * 20)[:TEXT_LENGTH]


def answer(turn: int) -> str:
    return (f"Answer {turn}: the net price is the one before tax. That makes 10.50 euros.\n" * 20)[:TEXT_LENGTH]


def _output(turn: int) -> str:
    return f"{question(turn)}\n3 passed in 0.{turn % 90 + 10}s\npid: {turn}"


def chat(unit: str = "euros") -> Requests:
    messages = []
    for turn in count():
        messages.append({"role": "user", "content": question(turn, unit)})
        yield "/chat/completions", {"model": "m", "messages": messages}
        messages.append({"role": "assistant", "content": answer(turn)})


def responses() -> Requests:
    items: list[Any] = [{"role": "user", "content": question(0)}]
    tools = [{"type": "function", **each, "parameters": SCHEMA} for each in TOOLS]
    for turn in count():
        yield "/responses", {"model": "m", "instructions": SYSTEM, "input": items, "tools": tools}
        call = {"call_id": f"call_{turn}", "name": "shell", "arguments": f'{{"cmd": "pytest {turn}"}}'}
        items += (
            {"type": "message", "id": f"msg_{turn}", "role": "assistant", "content": answer(turn)},
            {"type": "function_call", "id": f"fc_{turn}", **call},
            {"type": "function_call_output", "call_id": f"call_{turn}", "output": _output(turn)},
        )


def anthropic() -> Requests:
    """The marker for the provider's cache moves to the last message, and the tools follow the messages."""
    messages: list[Any] = []
    block = {"type": "text", "text": question(0)}
    rest = {
        "system": [{"type": "text", "text": SYSTEM}],
        "tools": [each | {"input_schema": SCHEMA} for each in TOOLS],
    }
    for turn in count():
        last = {"role": "user", "content": [block | {"cache_control": {"type": "ephemeral"}}]}
        yield "/messages", {"model": "m", "messages": [*messages, last], **rest, "max_tokens": 999}
        call = {"type": "tool_use", "id": f"toolu_{turn}", "name": "Bash", "input": {"command": f"pytest {turn}"}}
        messages += (
            {"role": "user", "content": [block]},
            {"role": "assistant", "content": [{"type": "text", "text": answer(turn)}, call]},
        )
        block = {"type": "tool_result", "tool_use_id": f"toolu_{turn}", "content": _output(turn)}


def gemini() -> Requests:
    contents: list[Any] = [{"role": "user", "parts": [{"text": question(0)}]}]
    tools = [{"functionDeclarations": [each | {"parameters": SCHEMA} for each in TOOLS]}]
    for turn in count():
        body = {"contents": contents, "systemInstruction": {"parts": [{"text": SYSTEM}]}, "tools": tools}
        yield "/models/m:generateContent", body
        call = {"name": "run_shell_command", "args": {"command": f"pytest {turn}"}}
        result = {"name": "run_shell_command", "response": {"output": _output(turn)}}
        contents += (
            {"role": "model", "parts": [{"text": answer(turn)}, {"functionCall": call}]},
            {"role": "user", "parts": [{"functionResponse": result}]},
        )


def changing_start() -> Requests:
    for turn, (path, body) in enumerate(chat()):
        yield (
            path,
            body | {"messages": [{"role": "system", "content": f"This is step {turn}."}, *body["messages"]]},
        )


def interleaved() -> Requests:
    for requests in zip(chat(), chat("dollars"), strict=True):
        yield from requests


SHAPES: dict[str, Callable[[], Requests]] = {
    each.__name__: each for each in (chat, responses, anthropic, gemini, changing_start, interleaved)
} | {"non_ascii": lambda: chat("€, 欧元 💶")}


async def converse(_: object, url: str, shape: str, calls: int, *, dies: bool = False) -> float:
    """Returns the seconds for the calls. If it ``dies`` after its first run, each run tells the model."""
    async with httpx.AsyncClient(timeout=60) as web:
        began, cpu_s, replayed = time.perf_counter(), time.process_time(), 0
        for path, body in islice(SHAPES[shape](), calls):
            response = await web.post(url + path, json=body)
            response.raise_for_status().json()
            replayed += "dhp-replayed" in response.headers
        took_s = time.perf_counter() - began
        if dies:
            await web.get(f"{url}/took?{took_s},{time.process_time() - cpu_s}")
    if dies and not replayed:
        os.kill(os.getpid(), signal.SIGKILL)
    assert replayed == calls * dies
    return took_s


async def converse_and_stream(updater: TaskUpdater, url: str, calls: int, tokens: int) -> None:
    for path, body in islice(chat(), calls):
        (await _web().post(url + path, json=body)).raise_for_status()
    for number in range(tokens):
        await updater.add_artifact([Part(text="word ")], "text", append=bool(number))
