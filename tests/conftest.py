"""For all tests: none fails for what the machine, or a test before it, happened to do at that moment.

An example of Hypothesis may take as long as it takes. On a busy machine any of them can take a quarter of a
second; how long something takes is measured where it matters (``tests/alone``, ``benchmarks``).
"""

from __future__ import annotations

import asyncio
import os
import socket
from asyncio.selector_events import BaseSelectorEventLoop
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import settings

# The SDK's built-in tracing warns on import that it is deprecated, and warnings are errors here.
os.environ["OTEL_INSTRUMENTATION_A2A_SDK_ENABLED"] = "false"

settings.register_profile("patient", deadline=None)
settings.load_profile("patient")


@pytest.fixture(autouse=True, scope="session")
def latecomers_are_turned_away() -> Iterator[None]:
    """Close a connection whose server has closed between accepting it and making its transport.

    asyncio drops that socket open, out of every server's reach, and the warning fails whichever test runs when the
    garbage is collected. Sidecars run on uvloop; the servers that tests run in their own process do not.
    """
    name = "_accept_connection2"
    go_on = getattr(BaseSelectorEventLoop, name)

    async def accepted(loop: Any, factory: Any, connection: socket.socket, *more: Any, **named: Any) -> None:
        if any(isinstance(each, asyncio.Server) and not each.is_serving() for each in more):
            connection.close()
        else:
            await go_on(loop, factory, connection, *more, **named)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(BaseSelectorEventLoop, name, accepted)
        yield
