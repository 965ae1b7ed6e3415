"""Operator orders for one task: validated against the journal, sent to the owner, and awaited.

An order is reported as done only once its result is in the journal, which also records the operator's name. The
owner's side is in ``ownership.inbox``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import replace
from functools import reduce
from pathlib import Path
from uuid import uuid4

from bridge.consensus.tombstone import Tombstone
from bridge.errors import Unsettled
from bridge.forks.copies import FORK
from bridge.journal import TERMINAL, Entry, Kind, tip_of
from bridge.lifecycle.chosen_ids import chosen_id, public_id
from bridge.lifecycle.deadletter import dead_letter_info, settled_by
from bridge.lifecycle.erasure import erasure_body
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.public_ids import journals_in, with_public_ids
from bridge.lifecycle.states import FINAL, State
from bridge.review import resolution
from bridge.run.transitions import doubts_only_output
from bridge.workspace.history import is_files
from bridge.workspace.tree import escaped
from sidecar.base.errors import OrderRefused, SidecarError, StoreUnavailable
from sidecar.base.ports import TaskCatalog, TaskService
from sidecar.base.records import Json, SendCall, TaskOrder
from sidecar.runtime.agent_state.task_ids import journal_of, journals_of, public_of
from sidecar.runtime.execution.calls import StoredHeaders
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.journals.journal import entries_of
from sidecar.runtime.journals.views import task_identity
from sidecar.runtime.operators.forks import Forks
from sidecar.runtime.ownership.inbox import apply_order
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.sessions import PeerDirectory
from sidecar.runtime.workspace.files import erase_displaced

WAIT_S = 10.0
POLL_S = 0.1
_CONFIRMING_KINDS: dict[str, Collection[Kind]] = {
    "resolve": {Kind.RESOLVED}, "settle": {Kind.RESOLVED}, "release": {Kind.ORPHANED}, "cancel": TERMINAL,
    "fail": TERMINAL, "accept": TERMINAL,
}  # fmt: skip
_HELD = (State.CLAIMED, State.RUNNING, State.SUSPENDED)


class OrderExecutor:
    """Carries out operators' orders.

    Args:
        ownership: claims and drives handoffs.
        tasks: accepts the message of a retry.
        request_sweep: triggers a recovery sweep that includes this session's handoffs.
        erase: removes a task's content from every file that holds it (``Cleanup.erase``).
        state_directory: see ``WorkspaceOptions``.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, peers: PeerDirectory, store: TaskCatalog, credentials: ClientCredentials, ownership: OwnerRegistry,
        tasks: TaskService, request_sweep: Callable[[], None], erase: Callable[[Tombstone],
        Awaitable[Sequence[str]]], forks: Forks, state_directory: Path,
    ) -> None:  # fmt: skip
        self._peers, self._store, self._credentials = peers, store, credentials
        self._ownership, self._tasks, self._request_sweep = ownership, tasks, request_sweep
        self._erase, self._forks, self._state_directory = erase, forks, state_directory

    async def carry_out(self, order: TaskOrder) -> Json:
        """Carries out an order and returns ``{task, state}``; for a retry also ``retried``, the new task's id.

        Raises:
            OrderRefused: the order is not possible; nothing was changed.
            StoreError: the outcome is unknown.
        """
        public = await public_of(self._store, order.task)
        try:
            answers = [
                await self._carry_out(order._replace(task=each)) for each in await self._targets(order, public)
            ]
        except SidecarError as error:
            names = {each: await public_of(self._store, each) for each in journals_in(str(error))}
            error.message, error.hint = with_public_ids(error.message, names), with_public_ids(error.hint, names)
            raise
        return reduce(_merged, answers) | {"task": public}

    async def _targets(self, order: TaskOrder, public: str) -> list[str]:
        """Returns the journals that an order is for. A task has several after messages that followed its end."""
        if order.action == "erase":
            return (await journals_of(self._store, public))[::-1]  # only the newest may be open
        if order.action in ("retry", "discard"):
            for journal in await journals_of(self._store, public):
                entries = await self._ownership.journal(journal)
                if dead_letter_info(entries) and settled_by(entries) is None:
                    return [journal]
        return [await journal_of(self._store, order.task)]

    async def _carry_out(self, order: TaskOrder) -> Json:
        if order.action == FORK:
            forked = await self._forks.carry_out(order)
            self._request_sweep()
            return forked
        entries = await self._ownership.journal(order.task)
        if order.action == "erase" and (done := await self._erase_content(order, entries)) is not None:
            return done
        if not entries:
            raise OrderRefused("no_such_task", f"this store has no journal for task {order.task}", _TASKS)
        handoff = Handoff.fold(order.task, entries)
        if order.action in ("retry", "discard"):
            return await self._dead_letter(order, handoff, entries)
        return await self._done(handoff, await self._order_message(order, handoff))

    async def _erase_content(self, order: TaskOrder, entries: Sequence[Entry]) -> Json | None:
        """Erases a finished task's content. Returns None if the task is unknown."""
        task, row, copies = order.task, await self._store.handoff_row(order.task), list[str]()
        had_files = False
        if entries:
            handoff = Handoff.fold(task, entries)
            had_files = any(map(is_files, entries))
            if handoff.state not in FINAL:
                hint = f"end it first: dhp-sidecar cancel {task[:8]}"
                raise OrderRefused("not_ended", f"task {task} has not ended (state: {handoff.state})", hint)
            copies = [*await self._forks.of(handoff.dispatched), *filter(None, [handoff.fork.get("task")])]
            copies = [await public_of(self._store, each) for each in copies]
            # Record the operator's name in the journal before anything is erased.
            await self._done(
                handoff, {"action": "settle", "by": order.by, "resolution": erasure_body(order.by, handoff.named)}
            )
            tip = tip_of(task, (await self._ownership.journal(task))[-1:])
        elif row is not None and row.voter.purged:
            tip = row.voter.tip  # erase again, for hosts that were down
        else:
            return None
        kept = await erase_displaced(self._store, self._state_directory, task)
        away = list(await self._erase(Tombstone(task, tip)))
        done: Json = {"task": task, "state": "erased", "away": away} | ({"copies": copies} if copies else {})
        return done | ({"displaced": [*map(escaped, kept)]} if kept or had_files else {})

    async def _order_message(self, order: TaskOrder, handoff: Handoff) -> Json:
        """Validates an order and returns the message for the owner."""
        command: Json = {"action": order.action, "by": order.by, "fence": handoff.fence.n}
        state, task = handoff.state, order.task
        if state in FINAL:
            raise OrderRefused(
                "ended", f"task {task} has already ended (state: {state})", f"dhp-sidecar show {task[:8]}"
            )
        if order.action in ("resolve", "accept") and handoff.review is not None:
            order.require_review(handoff.reviews)
            command["review"] = order.review
        if order.action == "resolve":
            if handoff.review is None:
                raise OrderRefused("no_review", f"task {task} is not in review (state: {state})", _REVIEWS)
            try:
                return {
                    **command,
                    "resolution": resolution(
                        handoff.review, order.by, order.done, {*order.not_done}, order.responses
                    ),
                }
            except Unsettled as error:
                hint = f"give --yes or --no for each step; see dhp-sidecar review show {task[:8]}"
                raise OrderRefused("unsettled", f"task {task}: {error}", hint) from error
        if order.action == "accept":
            if not doubts_only_output(handoff.review):
                text = f"task {task} is not in review for its output (state: {state})"
                raise OrderRefused("no_review", text, _REVIEWS)
            return {**command, "attempt": handoff.attempts, "to": ""}  # an older owner needs ``to``
        if order.action in ("cancel", "fail"):
            return {**command, "force": order.force, "why": order.why}
        if state not in _HELD:
            raise OrderRefused("not_owned", f"cannot release task {task}: it has no owner (state: {state})")
        return {
            **command,
            "action": "release",
            "to": await self._target_sidecar(order, handoff) if order.to else "",
        }

    async def _target_sidecar(self, order: TaskOrder, handoff: Handoff) -> str:
        available = self._peers.available(await self._peers.refresh())
        fit = sorted({each.name for each in available} - {handoff.owner})
        if order.to not in fit:
            text = f"sidecar {order.to} cannot take over task {order.task}"
            raise OrderRefused("no_such_host", text, f"eligible sidecars: {', '.join(fit) or 'none'}")
        return order.to

    async def _dead_letter(self, order: TaskOrder, handoff: Handoff, entries: Sequence[Entry]) -> Json:
        task = order.task
        if handoff.terminal not in (Kind.FAILED, Kind.EXPIRED):
            raise OrderRefused("no_dead_letter", f"task {task} has not failed (state: {handoff.state})", _LETTERS)
        if (resolution := settled_by(entries)) is not None:
            if "erased" in resolution:
                raise OrderRefused("settled", f"task {task} was erased by {resolution['by']}", _LETTERS)
            outcome = f"retried as {resolution['retried']}" if "retried" in resolution else "discarded"
            raise OrderRefused("settled", f"task {task} was {outcome} by {resolution['by']}", _LETTERS)
        found: Json = {"by": order.by}
        retry: Json = {}
        if order.action == "retry":
            retry = await self._forks.retry(order) or await self._resend(handoff, entries)
            found["retried"] = retry["retried"]
            self._request_sweep()
        done = await self._done(handoff, {"action": "settle", "by": order.by, "resolution": found})
        return {**done, **found, **retry}

    async def _resend(self, handoff: Handoff, entries: Sequence[Entry]) -> Json:
        """Retries a task that has no recordings: sends its first message as a new task in the same context."""
        caller, context, _ = task_identity(handoff, entries)
        dispatched, params = handoff.dispatched, handoff.dispatched["intent"]["inputs"]
        message = params.get("message")
        if not message:
            raise OrderRefused("no_message", f"the message that began task {handoff.task_id} is not known")
        references = [*(message.get("referenceTaskIds") or ()), handoff.public]
        retry = {**message, "messageId": str(uuid4()), "referenceTaskIds": references}
        if retry.pop("taskId", None) and chosen_id(dispatched):
            retry["taskId"] = str(uuid4())
        if context:
            retry["contextId"] = context
        protocol, client_headers = (
            dispatched.get("protocol") or "1.0",
            StoredHeaders(self._credentials, handoff).headers(),
        )
        extensions = tuple(dispatched.get("extensions") or ())
        call = SendCall({**params, "message": retry}, caller, extensions, client_headers, protocol=protocol)
        sent = await self._tasks.send(replace(call, journal="", keeps_id=True))
        await self._tasks.answered(sent)  # no client is waiting for the response
        return {"retried": public_id(sent.task_id), "recorded": False, "files": False}

    async def _done(self, handoff: Handoff, message: Json) -> Json:
        """Gives the order to the owner, local or remote, and waits until its result is in the journal."""
        task, wanted = handoff.task_id, _CONFIRMING_KINDS[message["action"]]
        owner = await self._ownership.own(task, "" if message["action"] == "release" else "order")
        if owner is not None:
            await apply_order(owner, message)
            self._request_sweep()
        else:
            await self._ownership.put_in_inbox(task, "order", message)
        try:
            async with asyncio.timeout(WAIT_S):
                # Poll, because another process may write the entry.
                while not any(each.kind in wanted for each in await self._since(handoff)):  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            text = f"task {task}: its owner was sent the command but has not carried it out yet"
            raise StoreUnavailable(text, f"check progress with dhp-sidecar show {task[:8]}") from None
        return {"task": task, "state": str(Handoff.fold(task, await self._ownership.journal(task)).state)}

    async def _since(self, handoff: Handoff) -> Sequence[Entry]:
        return [each async for each in entries_of(self._store, handoff.task_id, handoff.tip.seq)]


def _merged(first: Json, second: Json) -> Json:
    """Joins the answers about two journals of one task."""
    lists = (name for name, value in second.items() if isinstance(value, list))
    return first | {name: [*dict.fromkeys(first.get(name, []) + second[name])] for name in lists}


_TASKS = "list tasks with dhp-sidecar tasks"
_REVIEWS = "dhp-sidecar review list shows the tasks in review"
_LETTERS = "dhp-sidecar dlq list shows the unresolved dead letters"
