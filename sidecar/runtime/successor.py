"""Lookup of the run that a new owner has bound after this session lost the handoff.

The old owner uses it to avoid cancelling a run that the new owner has reattached to.
"""

from __future__ import annotations

import asyncio

from bridge.journal import TERMINAL, Kind
from bridge.jsontext import parse_stored
from sidecar.errors import StoreError
from sidecar.records import Json
from sidecar.runtime.node import Node

LOOK_FIRST_S = 0.1
LOOK_MOST_S = 2.0


async def bound_after(node: Node, task: str, seq: int) -> Json:
    """Waits for the new owner's ``bound`` entry and returns its body, or {} if the task has ended."""
    pause = LOOK_FIRST_S
    while (bound := await _look(node, task, seq)) is None:
        await asyncio.sleep(pause)
        pause = min(pause * 2, LOOK_MOST_S)
    return bound


async def _look(node: Node, task: str, seq: int) -> Json | None:
    try:
        entries = await node.store.entries(task, seq)
    except StoreError:
        return None
    if any(each.kind in TERMINAL for each in entries):
        return {}
    bound = [each.body for each in entries if each.kind is Kind.BOUND and each.body is not None]
    return parse_stored(bound[-1]) if bound else None
