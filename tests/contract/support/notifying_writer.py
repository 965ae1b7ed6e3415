"""A process that appends one task under its own session, asks to cancel it, and exits."""

from __future__ import annotations

import asyncio
import sys

from bridge.consensus.quorum import Appended
from bridge.journal import Fence
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import beginning


async def main(url: str) -> None:
    store = await SqliteStore.open(url)
    session = await store.sessions.register("teller")
    assert isinstance(await store.voter.append_soon(beginning("t", Fence(1, session.session))), Appended)
    await store.inbox_put("t", "cancel", b"{}")
    await store.sessions.release(session)
    await store.close()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
