"""A2A 0.3 where it comes in and goes out; in between there is 1.0 JSON alone.

    requests   what a client of 0.3 asks for, in 1.0
    results    what it is answered, in 0.3
    agents     what an agent that has only 0.3 is asked

The objects are converted by the SDK's own functions, so that a client cannot tell a sidecar from an SDK agent,
with the limits that these have (decision 0017). They bring protobuf and pydantic: nothing in here is imported
before the first request that needs it, and then beside the event loop.
"""

from __future__ import annotations

import asyncio
from importlib import import_module

LARGE_BYTES = 64 << 10
"""What is larger is converted beside the event loop: a long history takes seconds."""

_PARTS = ("requests", "results", "agents")
_imported: set[str] = set()


async def prepare() -> None:
    """Import what the rest of this package stands on, once, without holding up the event loop."""
    for part in _PARTS:
        if part not in _imported:
            await asyncio.to_thread(import_module, f"{__name__}.{part}")
            _imported.add(part)
