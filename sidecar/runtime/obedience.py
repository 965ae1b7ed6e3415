"""Execution of an operator's order by the task's owner.

An order arrives directly or through the inbox, possibly twice or late. An order about an earlier ownership or an
earlier review is ignored.
"""

from __future__ import annotations

from collections.abc import Sequence

from bridge.a2a.dialect import CANCELED, FAILED
from bridge.handoff import Handoff
from bridge.journal import Draft, Kind
from bridge.jsontext import parse_stored, write
from bridge.push import forgetting
from bridge.states import State
from sidecar.records import Json
from sidecar.runtime.owner import Owner

_ENDING = ("cancel", "fail", "settle")


def ends(body: bytes) -> bool:
    """Returns whether an order needs no agent, so that any sidecar may claim the task to carry it out."""
    return parse_stored(body)["action"] in _ENDING


async def obey(owner: Owner, order: Json, inbox: Sequence[int] = ()) -> None:
    """Carries out an order if it still applies.

    Args:
        owner: the task's owner.
        order: ``{action, by, fence, ...}``, as built by ``orders``.
        inbox: ids of the inbox rows that carried it.
    """
    handoff = owner.journal.handoff
    if not _stands(handoff, order):
        _taken(owner, inbox)
        return
    by = order["by"]
    match order["action"]:
        case "resolve":
            await owner.tell_to_stop()
            owner.write([Draft(Kind.RESOLVED, write(order["resolution"]))], (), inbox)
            if await owner.journal.written():
                owner.journal.abandon()  # any sidecar that can run it claims it again, including this one
        case "settle":
            said = order["resolution"]
            gone = said.get("erased") is True
            owner.write([*(_untold(handoff) if gone else ()), Draft(Kind.RESOLVED, write(said))], (), inbox)
            if gone and await owner.journal.written():
                owner.journal.abandon()  # stops reads from this session's in-memory copy
        case "cancel" if not order["force"]:
            await owner.cancel({"by": by, "metadata": {}}, inbox)
        case "cancel":
            owner.write([Draft(Kind.CANCEL, write({"by": by, "metadata": {}}))], (), inbox)
            await _end(owner, CANCELED, "Canceled by an operator.")
        case "fail":
            await _end(owner, FAILED, order["why"])
            _taken(owner, inbox)
        case _:
            _taken(owner, inbox)
            await owner.hand_over("operator", {"order": by, "to": order["to"]})
    await owner.journal.written()


def _stands(handoff: Handoff, order: Json) -> bool:
    action = order["action"]
    if action == "settle":
        return handoff.terminal is not None
    if action == "resolve":
        attempt = order["resolution"]["attempt"]
        return handoff.state is State.REVIEW and (handoff.review or {}).get("attempt", 0) == attempt
    if action == "release":
        return handoff.terminal is None and handoff.fence.n == order["fence"]
    return handoff.terminal is None


async def _end(owner: Owner, state: str, text: str) -> None:
    # End the task first, so that a hung agent cannot delay the client.
    await owner.end(state, text)
    await owner.tell_to_stop()


def _untold(handoff: Handoff) -> list[Draft]:
    """Returns the entry that removes the task's webhooks before an erase, stopping deliveries in flight."""
    outbox = handoff.push
    return [outbox.draft(handoff.tip.seq + 1, forgetting())] if outbox is not None else []


def _taken(owner: Owner, inbox: Sequence[int]) -> None:
    if inbox:
        owner.write([Draft(Kind.ANSWERED, write({"messageId": "order"}))], (), inbox)
