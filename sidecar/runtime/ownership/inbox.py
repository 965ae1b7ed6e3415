"""The owner's inbox: messages, cancellations and operators' orders that other sidecars received."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from bridge.a2a.protocol.dialect import CANCELED, FAILED
from bridge.entries import CancelBody, PushBody
from bridge.journal import Draft, Kind
from bridge.jsontext import parse_stored, write
from bridge.lifecycle import answered
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from bridge.run.transitions import doubts_only_output
from sidecar.base.errors import Fenced
from sidecar.base.records import InboxRow, Json, KeyRow
from sidecar.base.util.caches import BoundedDict
from sidecar.runtime.agent_state.lookups import InboxStore
from sidecar.runtime.ownership.owner import Owner
from sidecar.runtime.ownership.registry import FROM_CALLERS, OwnerRegistry
from sidecar.runtime.requirements import PROOF
from sidecar.runtime.sessions import OwnLease

# -----------------------------------------------------------------------------------------------------------------
# Execution of an operator's order by the task's owner.
#
# An order arrives directly or through the inbox, possibly twice or late. An order about an earlier ownership or an
# earlier review is ignored.


_ENDING = ("cancel", "fail", "accept", "settle")


def needs_no_agent(body: bytes) -> bool:
    """Returns whether an order needs no agent, so that any sidecar may claim the task to carry it out."""
    return parse_stored(body)["action"] in _ENDING


async def apply_order(owner: Owner, order: Json, inbox: Sequence[int] = ()) -> None:
    """Carries out an order if it still applies.

    ``order`` is ``{action, by, fence, ...}``, as ``runtime.operators.admin`` builds it. ``inbox`` has the ids of
    the rows that carried it.
    """
    handoff = owner.journal.handoff
    if not _order_applies(handoff, order):
        _consume(owner, inbox)
        return
    by = order["by"]
    match order["action"]:
        case "resolve":
            await owner.resolve(order["resolution"], inbox)
        case "settle":
            resolution = order["resolution"]
            erased = resolution.get("erased") is True
            owner.write(
                [*(_clear_webhooks(handoff) if erased else ()), Draft(Kind.RESOLVED, write(resolution))], (), inbox
            )
            if erased and await owner.journal.written():
                owner.journal.abandon()  # stops reads from this session's in-memory copy
        case "cancel" if not order["force"]:
            await owner.cancel({"by": by, "metadata": {}}, inbox)
        case "cancel":
            owner.write([Draft(Kind.CANCEL, write(CancelBody(by=by, metadata={})))], (), inbox)
            await owner.abort(CANCELED, "Canceled by an operator.")
        case "fail":
            await owner.abort(FAILED, order["why"])
            _note_order(owner, order, inbox)
        case "accept":
            await owner.accept_output()
            _note_order(owner, order, inbox)
        case _:
            _consume(owner, inbox)
            await owner.hand_over("operator", {"order": by, "to": order["to"]})
    await owner.journal.written()


def _order_applies(handoff: Handoff, order: Json) -> bool:
    action = order["action"]
    if action == "settle":
        return handoff.terminal is not None
    if order.get("review", handoff.reviews) != handoff.reviews:
        return False
    if action == "resolve":
        attempt = order["resolution"]["attempt"]
        return handoff.state is State.REVIEW and (handoff.review or {}).get("attempt", 0) == attempt
    if action == "accept":
        return doubts_only_output(handoff.review) and handoff.attempts == order["attempt"]
    if action == "release":
        return handoff.terminal is None and handoff.fence.n == order["fence"]
    return handoff.terminal is None


def _clear_webhooks(handoff: Handoff) -> list[Draft]:
    """Returns the entry that removes the task's webhooks before an erase, stopping deliveries in flight."""
    outbox = handoff.push
    return [outbox.draft(handoff.tip.seq + 1, PushBody(forgotten=True))] if outbox is not None else []


def _note_order(owner: Owner, order: Json, inbox: Sequence[int]) -> None:
    """Journals the operator who has ended the task, since its terminal entry names nobody."""
    body = answered.encode(answered.InboxItemConsumed("order")) | {"ordered": order["action"], "by": order["by"]}
    owner.write([Draft(Kind.ANSWERED, write(body))], (), inbox)


def _consume(owner: Owner, inbox: Sequence[int]) -> None:
    if inbox:
        owner.write([answered.draft(answered.InboxItemConsumed("order"))], (), inbox)


# -----------------------------------------------------------------------------------------------------------------
# Inbox processing: messages, cancels, orders, webhook changes and answer records from other sidecars.
#
# A sidecar that does not own a handoff leaves these in the store's inbox. The owner journals each row and deletes
# it in one transaction. It rereads the inbox after it has become the owner, so that it does not journal a row that
# the previous owner has already taken.


FORWARDED_CANCELS_MAX = 10_000


class InboxConsumer:
    """Moves inbox rows into journals."""

    def __init__(self, lease: OwnLease, store: InboxStore, ownership: OwnerRegistry) -> None:
        self._lease, self._store = lease, store
        self._ownership = ownership
        self._forwarded_cancels = BoundedDict[str, InboxRow](FORWARDED_CANCELS_MAX)

    async def cancels(self, task: str) -> bool:
        """Returns whether a cancel is pending. If so, the handoff is claimed to cancel it, not to resume it."""
        return any(row.kind == "cancel" for row in await self._pending_items(task))

    @property
    def pending_cancels(self) -> set[str]:
        """Tasks with a cancel that another sidecar forwarded while they could not be claimed here."""
        return set(self._forwarded_cancels)

    async def _pending_items(self, task: str) -> list[InboxRow]:
        pending = self._forwarded_cancels.get(task)
        return [*await self._store.inbox_take(task), *([pending] if pending else [])]

    async def consume_inbox(self, task: str) -> bool:
        """Journals the pending rows of a handoff that is owned here or has no live owner.

        Returns:
            Whether the handoff is now owned here and has work due that is not running yet.
        """
        waiting = await self._pending_items(task)
        if not waiting:
            return False
        owner = await self._ownership.own(task)
        if owner is None and not any(row.id for row in waiting) and await self._has_ended(task):
            self._forwarded_cancels.pop(task, None)  # the task has ended without this cancel
            return False
        owner = owner or await self._claim_for(task, waiting)
        if owner is None:
            return False
        # Only the owner consumes rows, so reread the inbox now that this session is the owner.
        await owner.journal.written()
        for row in await self._pending_items(task):
            await self._journal_item(owner, row)
        self._forwarded_cancels.pop(task, None)
        await owner.journal.written()
        return not owner.working and not owner.is_dormant

    async def _has_ended(self, task: str) -> bool:
        row = await self._store.handoff_row(task)
        return row is None or row.terminal

    async def accept_forwarded(self, task: str, kind: str, body: bytes) -> int:
        """Journals an item forwarded by another sidecar, if this session owns the handoff or should claim it.

        Returns:
            The resulting journal position; 0 for a message that came too late, so that its sender looks for it.

        Raises:
            Fenced: the handoff is not owned here.
            StoreError: the outcome is unknown.
        """
        row = InboxRow(0, task, kind, body)
        owner = await self._ownership.own(task) or await self._claim_for(task, [row])
        if owner is None and kind == "cancel":
            # The sender keeps the cancel, but remember it here too: this sidecar may become the owner while the
            # sender is down, and must not rerun the task then.
            self._forwarded_cancels[task] = row
        position = 0 if owner is None else await self._journal_item(owner, row)
        if owner is None or not await owner.journal.written(position or None):
            raise Fenced(f"task {task} is not owned by sidecar {self._lease.name}", "look up its current owner")
        return position if kind == "input" else position or owner.journal.committed

    async def _journal_item(self, owner: Owner, row: InboxRow) -> int:
        body: Any = parse_stored(row.body)  # the row's kind gives its type
        inbox = [row.id] if row.id else []
        verified = row.kind not in FROM_CALLERS or await self._ownership.is_verified(
            owner.journal.handoff, row.kind, body
        )
        body.pop(PROOF, None)
        if row.kind == "answered":
            if isinstance(record := answered.decode(body["answered"]), answered.ResponseSent):
                owner.note_answered(record.message_id, KeyRow(**body["key"]), inbox)
            else:
                owner.write([answered.draft(record)], (), inbox)
        elif row.kind == "order":
            await apply_order(owner, body, inbox)
        elif row.kind == "push" and verified:  # webhooks can be changed after the task's end too
            return self._ownership.outboxes.change(owner.journal, body, inbox)
        elif owner.is_terminal or not verified:
            # The item is dropped. If the task ended meanwhile, the sender follows the journal and sees that.
            if inbox:
                owner.write([answered.draft(answered.InboxItemConsumed("late"))], (), inbox)
        elif row.kind == "input":
            key, delivered = KeyRow(**body["key"]), body.get("given") is True
            return await owner.take_input(body["input"], key, {}, inbox, already_delivered=delivered) or 0
        else:
            await owner.cancel(body, inbox)
        return 0

    async def _claim_for(self, task: str, waiting: Sequence[InboxRow]) -> Owner | None:
        """Claims a handoff to process its inbox, unless the sidecar that will run it can do that."""
        row = await self._store.handoff_row(task)
        if row is None:
            return None
        at_rest = row.terminal or row.state in (State.SUSPENDED, State.REVIEW, State.QUEUED)
        to_cancel = any(
            each.kind == "cancel" or (each.kind == "order" and needs_no_agent(each.body)) for each in waiting
        )
        # No other sidecar claims a handoff that this session owns, even if it is unloaded from memory.
        owned_here = self._ownership.is_owner(row)
        if to_cancel or (at_rest and (owned_here or await self._ownership.may_run())):
            return await self._ownership.own(task, "inbox")
        return None
