"""Conversion between A2A 0.3 and the 1.0 JSON that the sidecar uses internally.

    requests   converts a 0.3 client's requests to 1.0
    results    converts answers and events to 0.3
    agents     converts requests for an agent that has only 0.3

The SDK's own functions convert the objects, so the sidecar behaves like an SDK agent and has the same limits
(decision 0017). They load protobuf and pydantic, so these modules are imported in a thread when first needed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from importlib import import_module
from typing import Any, TypeVar

from bridge.a2a.protocol.dialect import FINAL
from bridge.jsontext import parse, write
from sidecar.base.records import Frame

T = TypeVar("T")

LARGE_BYTES = 64 << 10
"""Larger values are converted in a thread, because a long history takes seconds."""

_PARTS = ("requests", "results", "agents")
_imported: set[str] = set()


async def prepare() -> None:
    """Imports this package's modules once, without blocking the event loop."""
    for part in _PARTS:
        if part not in _imported:
            await asyncio.to_thread(import_module, f"{__name__}.{part}")
            _imported.add(part)


async def convert(size: int, function: Callable[..., T], *arguments: Any) -> T:
    """Runs the conversion of a value of ``size`` bytes; in a thread if it is large."""
    return function(*arguments) if size < LARGE_BYTES else await asyncio.to_thread(function, *arguments)


def event_of(frame: Frame) -> bytes:
    """Returns a frame's event for ``results``, with the ``final`` flag that its agent has sent."""
    return (
        write({"statusUpdate": {**parse(frame.event)["statusUpdate"], FINAL: True}})
        if frame.final
        else frame.event
    )
