"""Graceful shutdown: stop starting work, hand over running tasks, and let open responses finish."""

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
    """Hands running tasks over as soon as a standby is ready, and keeps serving open responses meanwhile.

    Without a standby, tasks keep running here until they end or ``drain_s`` expires. The next sidecar to start
    claims the rest and reattaches to the runs that are still alive.

    Args:
        node: the sidecar's shared state.
        ownership: the handoffs to hand over.
        membership: announces the drain to the other sidecars.
        responses: returns the number of open responses.
    """
    node.draining = True
    membership.renew_now()
    with suppress(TimeoutError):
        async with asyncio.timeout(node.config.drain_s):
            while await _goes_on(node, ownership, responses):  # noqa: ASYNC110 - also polls the store
                await asyncio.sleep(LOOK_S)
            async with asyncio.timeout(LAST_WORDS_S):  # only responses of ended tasks can still finish
                while responses():  # noqa: ASYNC110 - they end by themselves
                    await asyncio.sleep(LOOK_S)
    if responses():
        log.warning("the drain has ended: cutting off %d open responses", responses())


async def _goes_on(node: Node, ownership: Ownership, responses: Callable[[], int]) -> bool:
    """Hands over tasks if a standby is ready. Returns whether anything is left to wait for."""
    try:
        if not node.superseded:
            if not await node.others_ready():
                for owner in list(ownership.owners.values()):
                    owner.note_stopping()
                return node.link.ready and any(each.working for each in ownership.owners.values())
            await ownership.release_all("drain")
    except StoreError as error:
        log.warning("handing over tasks failed; will retry: %s", error)
        return True
    return responses() > 0


async def unless(event: asyncio.Event, work: Coroutine[Any, Any, None]) -> None:
    """Runs ``work`` until it finishes or the event is set."""
    working, waiting = asyncio.ensure_future(work), asyncio.ensure_future(event.wait())
    await asyncio.wait((working, waiting), return_when=asyncio.FIRST_COMPLETED)
    for each in (working, waiting):
        each.cancel()
    said, _ = await asyncio.gather(working, waiting, return_exceptions=True)
    if isinstance(said, Exception):
        log.error("draining failed; shutting down anyway", exc_info=said)
