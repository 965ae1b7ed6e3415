"""How a sidecar leaves: it takes nothing new, hands over what runs, and lets clients read to the end.

This file must not know what clients are connected to, only how many wait. The failure it prevents: a rolling
restart that clients notice, because their tasks or their streams were cut while somebody could have gone on.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from sidecar.errors import StoreError
from sidecar.runtime.membership import Membership
from sidecar.runtime.node import Node
from sidecar.runtime.ownership import Ownership

log = logging.getLogger(__name__)

LOOK_S = 0.05
LAST_WORDS_S = 1.0


async def drain(node: Node, ownership: Ownership, membership: Membership, responses: Callable[[], int]) -> None:
    """Take no new work; hand over what runs as soon as somebody can take it; let clients read on meanwhile.

    Where nobody can, what runs here runs on: its clients are told how it ended, if that is in time. Whatever
    is left then belongs to the next sidecar that starts, which finds the run that is alive.

    Args:
        node: this sidecar.
        ownership: what it owns.
        membership: tells the others that it leaves.
        responses: how many are open.
    """
    node.draining = True
    membership.renew_now()
    with suppress(TimeoutError):
        async with asyncio.timeout(node.config.drain_s):
            while await _goes_on(node, ownership, responses):  # noqa: ASYNC110 - looks at the store, too
                await asyncio.sleep(LOOK_S)
            async with asyncio.timeout(LAST_WORDS_S):  # of what has ended; nothing else ends any more
                while responses():  # noqa: ASYNC110 - they end by themselves
                    await asyncio.sleep(LOOK_S)
    if responses():
        log.warning("the drain is over: %d responses are cut", responses())


async def _goes_on(node: Node, ownership: Ownership, responses: Callable[[], int]) -> bool:
    """One look: hand over what can be; whether there is anything left to wait for."""
    try:
        if not node.superseded:
            if not await node.others_ready():
                for owner in list(ownership.owners.values()):
                    owner.note_stopping()
                return node.link.ready and any(each.working for each in ownership.owners.values())
            await ownership.release_all("drain")
    except StoreError as error:
        log.warning("handing over failed and will be tried again: %s", error)
        return True
    return responses() > 0


async def unless(event: asyncio.Event, work: Coroutine[Any, Any, None]) -> None:
    """Do something, and leave it when the event is set."""
    working, waiting = asyncio.ensure_future(work), asyncio.ensure_future(event.wait())
    await asyncio.wait((working, waiting), return_when=asyncio.FIRST_COMPLETED)
    for each in (working, waiting):
        each.cancel()
    said, _ = await asyncio.gather(working, waiting, return_exceptions=True)
    if isinstance(said, Exception):
        log.error("draining failed; it is left", exc_info=said)
