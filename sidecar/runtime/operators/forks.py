"""Begins forks and retries: new tasks with an original's message, caller and recordings (``bridge.forks``)."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import NamedTuple
from uuid import uuid4

from bridge.a2a.task.fold import TaskFold
from bridge.a2a.task.journal_fold import message_of, submitted_event
from bridge.calls.stored.ledger import (
    FILES_TARGET,
    FORMAT_ENTRY,
    NOT_RECORDED_HERE,
    REVIEW_ENTRY,
    CallPhase,
    step_of,
)
from bridge.entries import BoundBody, DispatchedBody, OrphanedBody
from bridge.errors import BridgeError
from bridge.forks.copies import FORK, Copy, Original, fork_key, possible_forks
from bridge.forks.retries import RETRY, RetryCopy, effects_unknown_to
from bridge.journal import Draft, Entry, Kind
from bridge.jsontext import write
from bridge.lifecycle import answered
from bridge.lifecycle.envelope import Intent, beginning_known, handoff_id, task_id
from bridge.lifecycle.erasure import is_erased
from bridge.lifecycle.groups import agent_name
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import FINAL, State
from bridge.protection import inheritance
from sidecar.base.errors import OrderRefused, StoreUnavailable
from sidecar.base.ports import EntryReader
from sidecar.base.records import Json, TaskOrder
from sidecar.base.resources import memory
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.calls import StoredHeaders
from sidecar.runtime.journals.credentials import DIGESTS, HEADERS, ClientCredentials
from sidecar.runtime.journals.journal import entries_of
from sidecar.runtime.journals.views import task_identity
from sidecar.runtime.ownership.claim import Claimer
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.sessions import OwnLease, PeerDirectory

BEGIN_TRIES = 20
_FROM_ORIGINAL = ("protocol", "extensions", "unary", "route", DIGESTS)


class _Task(NamedTuple):
    handoff: Handoff
    original: Original


class Forks:
    """Creates forks, and leaves each to a sidecar that has an agent."""

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, lease: OwnLease, peers: PeerDirectory, store: EntryReader,
        credentials: ClientCredentials, claimer: Claimer, ownership: OwnerRegistry,
    ) -> None:  # fmt: skip
        self._env, self._lease, self._peers, self._store = env, lease, peers, store
        self._credentials, self._claimer, self._ownership = credentials, claimer, ownership

    async def carry_out(self, order: TaskOrder) -> Json:
        """Forks a task of the store. Returns ``{task, state, fork, at_work, recorded, files}``.

        Raises:
            OrderRefused: it cannot be forked; nothing was changed.
            StoreError: the outcome is unknown.
        """
        with memory.Reservation(accepted=True):
            handoff, original = await self._original(order.task, "forked")
            has_files = handoff.calls is not None and FILES_TARGET in handoff.calls.affected
            await self._check(handoff, original, has_files=has_files)
            step = _step(order, original)
            link = {"by": order.by, **({"step": step_of(step)} if step else {})}
            copies, at_work, earlier = [Copy(original, step)], [], await self.of(handoff.dispatched)
            repeated = [handoff]
            for task in earlier:  # it grows by the forks of these forks
                if (found := await self._journal(task)) and not is_erased(found):
                    sibling, calls = await _read(task, found)
                    copies.append(Copy(calls, only=calls.own_effects(), calls_only=True))
                    repeated.append(sibling)
                    earlier += await self.of(sibling.dispatched)
                    at_work += [] if sibling.state in FINAL else [task]
            sealed = StoredHeaders(self._credentials, handoff).sealed()
            fork = await self.begin(
                original.entries[0], handoff, copies, link, sealed, more=self._inherited(repeated)
            )
        facts = {"at_work": at_work, "recorded": bool(original.recordings), "files": has_files}
        return {"task": order.task, "state": str(handoff.state), FORK: fork, **facts}

    async def retry(self, order: TaskOrder) -> Json | None:
        """Retries a failed task as a fork. Returns ``{retried, recorded, files}``, or None if it has no history.

        An order that is given again finds the retry that the first one began.

        Raises:
            OrderRefused: its effects cannot be inherited; nothing was changed.
            StoreError: the outcome is unknown.
        """
        with memory.Reservation(accepted=True):
            handoff, original = await self._original(order.task, "retried")
            has_files = handoff.calls is not None and FILES_TARGET in handoff.calls.affected
            facts = {"recorded": True, "files": has_files}
            # Taken before the search: a fork that begins meanwhile then has this id, and the order fails.
            generation = max(await self._generations(handoff.dispatched), default=-1) + 1
            relatives = await self._relatives(handoff)
            if begun := next((each.handoff for each in relatives if _is_retry_of(each.handoff, order.task)), None):
                return {"retried": begun.task_id, **facts}
            copies = [RetryCopy(original), *(effects_unknown_to(original, each.original) for each in relatives)]
            has_session = handoff.calls is not None and handoff.calls.has_lasting_session
            has_history = any(each.kept for each in copies) or original.shown.receipts or has_session
            inherited = self._inherited([handoff, *(each.handoff for each in relatives)])
            if not (has_history or inherited or relatives or handoff.fork):
                return None
            await self._check(handoff, original, has_files=has_files)
            self._check_retry(handoff, original.shown.receipts, relatives)
            _, context, _ = task_identity(handoff, original.entries)
            link, sealed = {"by": order.by, RETRY: True}, StoredHeaders(self._credentials, handoff).sealed()
            task = await self.begin(
                original.entries[0], handoff, copies, link, sealed, context=context, generations=[generation],
                more=inherited,
            )  # fmt: skip
        return {"retried": task, **facts}

    def _inherited(self, repeated: Sequence[Handoff]) -> list[Draft]:
        """Returns the entries that make a new task count as a re-run of what others have done unrecorded."""
        config = self._env.config
        asks_review = config.reviews_unrecorded or any(each.coverage.asks_review for each in repeated)
        record = inheritance(repeated, config.record.rules().repeatable, asks_review=asks_review)
        policy = [Draft(Kind.CALL, write(REVIEW_ENTRY))] * asks_review
        return [] if record is None else [*policy, answered.draft(record)]

    async def _original(self, task: str, verb: str) -> _Task:
        entries, row = await self._journal(task), await self._store.handoff_row(task)
        if is_erased(entries) or (row is not None and row.voter.purged):
            raise OrderRefused("erased", f"task {task} cannot be {verb}: its content was erased")
        if not entries:
            raise OrderRefused("no_such_task", f"this store has no journal for task {task}")
        return await _read(task, entries)

    async def _relatives(self, handoff: Handoff) -> list[_Task]:
        """Returns the other tasks that do the same work: a task's originals, their forks and its own."""
        found, child = list[_Task](), handoff
        while child.fork and (entries := await self._journal(child.fork["task"])) and not is_erased(entries):
            found.append(await _read(child.fork["task"], entries))
            child = found[-1].handoff
        # An original that has been erased may still have other forks.
        unsearched = [
            handoff.task_id,
            *(each.handoff.task_id for each in found),
            *filter(None, [child.fork.get("task")]),
        ]
        known = {*unsearched}
        while unsearched:
            for task in (await self._generations(handoff.dispatched | {"task": unsearched.pop()})).values():
                if task in known:
                    continue
                if not (task and (entries := await self._journal(task))) or is_erased(entries):
                    text = f"task {handoff.task_id} cannot be retried: a related fork has been erased or deleted"
                    raise OrderRefused("erased", text, "its effects are unknown; check them, and use fork instead")
                found.append(await _read(task, entries))
                unsearched.append(task)
        return found

    def _check_retry(self, handoff: Handoff, receipts: Sequence[Json], relatives: Sequence[_Task]) -> None:
        task, config = handoff.task_id, self._env.config
        for other, original in relatives:
            if other.state not in FINAL:
                text = f"task {task} shares its work with task {other.task_id} by a fork, which has not ended"
                hint = f"wait for it, or end it: dhp-sidecar cancel {other.task_id[:8]}"
                raise OrderRefused("not_ended", text, hint)
            if any(each not in receipts for each in original.shown.receipts):
                text = f"task {task} lacks the receipts of task {other.task_id}, which shares its work by a fork"
                raise OrderRefused(
                    "unsettled", text, f"a retry could repeat those effects; fork {other.task_id[:8]}"
                )
        targets = () if handoff.calls is None or config.gateway else handoff.calls.affected
        if missing := sorted(each for each in targets if not config.records(each)):
            text = f"task {task} had effects that this sidecar does not record ({', '.join(missing)})"
            hint = "a retry would repeat them; give the sidecar the recording options that the task ran with"
            raise OrderRefused(NOT_RECORDED_HERE, text, hint)

    async def of(self, dispatched: DispatchedBody) -> list[str]:
        """Returns the ids of a task's forks that the store still has, oldest first."""
        return [*filter(None, (await self._generations(dispatched)).values())]

    async def begin(  # noqa: PLR0913
        self, first: Entry, handoff: Handoff, copies: Sequence[Copy], link: Json, sealed: str = "", *,
        context: str = "", generations: Sequence[int] = (), more: Sequence[Draft] = (),
    ) -> str:  # fmt: skip
        """Writes a fork's journal, and returns its id.

        Args:
            first: the original's first entry.
            handoff: the original's fold.
            copies: what the fork takes from it, and from other tasks.
            link: further members of ``fork`` in the ``dispatched`` entry.
            sealed: the client's headers, encrypted.
            context: the public context, instead of the one that the message names or a new one.
            generations: the generation numbers to try, instead of the next free ones.
            more: further entries, which follow the copies.

        Raises:
            StoreError: the outcome is unknown.
        """
        old, credentials = handoff.dispatched, {HEADERS: sealed} if sealed else {}
        key, known = fork_key(old), context or old.get("context")
        link = {"task": handoff.task_id, "began": old.get(FORK, {}).get("began", first.at), **link}
        start = max(await self._generations(old), default=-1) + 1
        intent, intent_id = old["intent"], old["handoff"]
        if RETRY in link:
            intent = _with_reference(intent, handoff.public)
            intent_id = await asyncio.to_thread(handoff_id, intent)
        for generation in generations or range(start, start + BEGIN_TRIES):
            task = task_id(key, generation)
            # An agent may accept only contexts that it has made. The task's id stands for none, as in a review.
            context = known or (task if link.get("test") else str(uuid4()))
            named = {**old["key"], "task": key.task, "messageId": key.message_id, "generation": generation}
            body = self._claimer.dispatched_body(task, intent, intent_id, named)
            body |= {name: old.get(name) for name in _FROM_ORIGINAL if name in old} | credentials
            body |= {"context": old.get("context") and context, FORK: link}
            event = submitted_event(task, context, message_of(body))
            opening = [
                *self._claimer.first_entries(body, None, ready=False, given_up=False),
                Draft(Kind.EVENT, write({"event": event})),
                Draft(Kind.BOUND, write(BoundBody(endpoint="", task="", context=""))),  # calls need a binding
                Draft(Kind.CALL, write(FORMAT_ENTRY)),
                Draft(Kind.CALL, write({"phase": CallPhase.FORK, "call": 0, "copying": True})),
            ]
            ids = {"taskId": task, "contextId": context}
            copied = list[Draft]()
            for copy in copies:
                copied += await asyncio.to_thread(copy.drafts, len(opening) + len(copied) + 1, ids, credentials)
            name = self._lease.name
            closing = [
                *more,
                Draft(Kind.CALL, write({"phase": CallPhase.FORK, "call": 0})),
                Draft(Kind.ORPHANED, write(OrphanedBody(reason=FORK, by=name, to=name))),
            ]
            fold = TaskFold.from_task(event["task"])
            if await self._ownership.begin_unowned(task, opening, [*copied, *closing], fold, context):
                return task
        raise StoreUnavailable(f"task {handoff.task_id} is being forked by others too", "try again")

    async def _journal(self, task: str) -> list[Entry]:
        """Returns a journal with all its bodies, which an owner's copy lacks."""
        return [each async for each in entries_of(self._store, task)]

    async def _generations(self, dispatched: DispatchedBody) -> dict[int, str]:
        """Returns the ids of a task's forks by generation; "" for one that is erased or deleted."""
        found: dict[int, str] = {}
        for generation, task in possible_forks(dispatched, found):
            if (row := await self._store.handoff_row(task)) is not None:
                found[generation] = "" if row.voter.purged else task
        return found

    async def _check(self, handoff: Handoff, original: Original, *, has_files: bool) -> None:
        task, group, own = handoff.task_id, handoff.dispatched.get("group") or "", self._lease.group
        # A task that waits would go on with the fork's files.
        waits = handoff.state in (State.SUSPENDED, State.REVIEW) and not (handoff.due or has_files)
        if handoff.state not in FINAL and not waits:
            text = f"task {task} has not ended (state: {handoff.state})"
            raise OrderRefused("not_ended", text, f"wait for it, or end it: dhp-sidecar cancel {task[:8]}")
        if not beginning_known(handoff.dispatched):
            raise OrderRefused("no_message", f"the message that began task {task} is not known")
        if handoff.calls is not None and handoff.calls.is_copying:  # it lacks some of the original's effects
            hint = f"fork or retry its original again: task {handoff.fork['task']}"
            raise OrderRefused("cut_short", f"task {task} is a fork that was cut short while it was copied", hint)
        if self._env.config.observes:
            raise OrderRefused("observing", "a sidecar in observe mode runs no task by itself")
        if steps := original.unsure_steps:
            text = f"task {task}: its agent has begun {', '.join(steps)} and left no receipt"
            raise OrderRefused("unsettled", text, "a new run could repeat that; send a new message instead")
        if not own:
            raise OrderRefused("no_agent", "this sidecar has not seen its agent yet", "wait until it is ready")
        # The fixed agent may have another command or port, which the default group names after the agent.
        is_served = any(each.group == group for each in await self._peers.live_sessions())
        if group not in ("", own) and (is_served or agent_name(group) != agent_name(own)):
            text = f"task {task} is of the group {group!r}, and this sidecar serves {own!r}"
            raise OrderRefused("other_group", text, "give the --control-port of a sidecar of that group")


async def _read(task: str, entries: Sequence[Entry]) -> _Task:
    try:
        return await asyncio.to_thread(lambda: _Task(Handoff.fold(task, entries), Original(entries)))
    except BridgeError as error:
        raise OrderRefused("unreadable_journal", f"task {task}: {error}", "dhp-sidecar verify checks it") from None


def _is_retry_of(handoff: Handoff, task: str) -> bool:
    is_whole = handoff.calls is not None and not handoff.calls.is_copying
    return is_whole and RETRY in handoff.fork and handoff.fork["task"] == task


def _with_reference(intent: Intent, task: str) -> Intent:
    message = intent["inputs"]["message"]
    message = message | {"referenceTaskIds": [*(message.get("referenceTaskIds") or ()), task]}
    return {**intent, "inputs": intent["inputs"] | {"message": message}}


def _step(order: TaskOrder, original: Original) -> int:
    found = next((each for each in original.recordings if order.step in (step_of(each), str(each))), 0)
    if order.step and not found:
        hint = f"dhp-sidecar calls {order.task[:8]} lists the steps"
        raise OrderRefused("no_such_call", f"task {order.task} has no call {order.step!r}", hint)
    return found
