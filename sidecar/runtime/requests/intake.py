"""Message intake: journals each message once, however often it is sent, before the agent sees it.

A repeat of an unanswered message attaches to the existing run. After the answer, or with different content, the
same messageId counts as a new message, unless the client activated the extension (``access.may_repeat``). The
journal's id is derived from the message key and generation, so concurrent dispatches on two sidecars race for one
journal and only one wins. A retry with a new messageId may get an orphan's task (``ownership.retries``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from bridge.a2a.auth.access import may_repeat
from bridge.a2a.protocol import extension
from bridge.a2a.protocol.dialect import TERMINAL_STATES
from bridge.a2a.protocol.faults import A2AFault, MayContinue
from bridge.a2a.protocol.routes import ROUTE
from bridge.calls.services.children import CHILD_HIDDEN, Parent, parse_child_alias
from bridge.entries import InputBody, parse_entry
from bridge.journal import Kind
from bridge.jsontext import parse
from bridge.lifecycle.chosen_ids import public_id
from bridge.lifecycle.envelope import (
    MessageKey,
    digest_of_message,
    handoff_id,
    intent_of_message,
    is_random_uuid,
    key_hash,
    task_id,
)
from bridge.lifecycle.push import with_default_id
from bridge.lifecycle.states import State
from sidecar.base.exchange import ResponseTap
from sidecar.base.ports import TaskCatalog
from sidecar.base.records import AcceptedMessage, Caller, HandoffRow, Json, KeyRow, SendCall
from sidecar.base.telemetry.requests import request_notes
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.task_ids import free_journal, id_key, was_named_for
from sidecar.runtime.concurrency import KeyedLock
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.journals.journal import entries_of
from sidecar.runtime.journals.notices import not_found, retryable, task_ended_error
from sidecar.runtime.journals.streams import input_label
from sidecar.runtime.ownership import owner
from sidecar.runtime.ownership.claim import Claimer
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.ownership.retries import Orphan, Retries
from sidecar.runtime.requests.access import AccessControl
from sidecar.runtime.requests.push_configs import TaskPushConfigs
from sidecar.runtime.requests.reads import TaskQueries
from sidecar.runtime.sessions import OwnLease

T = TypeVar("T")

DISPATCH_TRIES = 20

LARGE_BYTES = 256 << 10
"""Larger requests are hashed in a thread, because millions of numbers take seconds."""


class Intake:
    """Accepts messages for new and for existing tasks.

    Args:
        ownership: claims and drives handoffs.
        reading: checks which tasks a caller may see.
        receivers: registers webhooks for existing tasks.
        access: checks that a repeat comes from a caller who may see the first message's task.

    Attributes:
        retries: finds the orphans that a first message may be the retry of.
        recently_answered: keys of messages that were just answered; their rows in the store may not show it yet.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, lease: OwnLease, agent: LocalAgent, store: TaskCatalog,
        credentials: ClientCredentials, claimer: Claimer, ownership: OwnerRegistry, reading: TaskQueries,
        receivers: TaskPushConfigs, access: AccessControl, retries: Retries,
    ) -> None:  # fmt: skip
        self._access, self.retries = access, retries
        self._env, self._lease, self._link, self._taps = env, lease, agent.link, agent.taps
        self._store, self._credentials, self._claimer = store, credentials, claimer
        self._ownership, self._queries, self._receivers = ownership, reading, receivers
        self._one_at_a_time = KeyedLock()
        self.recently_answered: set[KeyRow] = set()

    async def send(self, call: SendCall, tap: ResponseTap | None = None) -> AcceptedMessage:
        """Journals a message; see ``ports.TaskService.send``.

        Raises:
            A2AFault: the message is refused.
            StoreError: the message could not be journalled and was not sent to the agent.
        """
        message = call.params["message"]
        journal = call.continues or None
        key = MessageKey(call.caller.tenant, call.caller.principal, journal, message["messageId"])
        digest = key_hash(key)
        async with self._one_at_a_time(digest):
            if journal is None and message.get("taskId"):
                async with self._one_at_a_time(id_key(message["taskId"])):
                    return await self._new(call, key, digest, tap, message["taskId"])
            if journal is None:
                return await self._new(call, key, digest, tap)
            return await self._follow_up(call, key, digest, journal, tap)

    async def _new(
        self, call: SendCall, key: MessageKey, digest: str, tap: ResponseTap | None, chosen: str = ""
    ) -> AcceptedMessage:
        if self._lease.superseded:
            text = f"Another sidecar named {self._lease.name} has replaced this one"
            raise A2AFault("Internal", f"{text}: send the message again to that sidecar.", retryable("superseded"))
        intent = intent_of_message(call.params)
        wanted = await _hash_off_loop(handoff_id, intent, call.size)
        first, follows = task_id(key, 0), bool(call.follows)
        if chosen and not follows and not await self._queries.locate(chosen, call.caller):
            follows = await was_named_for(self._store, chosen, call.caller)  # its journal has been purged
        sender = await _hash_off_loop(self.retries.sender_of, call, call.size)
        orphans = await self.retries.orphans(sender)
        # Most messages are new, so skip the key lookup on the first try: for a repeat, the dispatch fails and the
        # next try reads the keys. A task that is owned here is known to exist without that.
        known = first in self._ownership.owners or not (self._link.ready or self._env.config.gateway)
        for _ in range(DISPATCH_TRIES):
            rows = await self._store.keys(digest) if known or chosen or orphans else []
            known = True
            alike = [row for row in rows if not chosen or public_id(row.task_id) == chosen]
            same = await self._repeated_key(alike, wanted, call)
            if same and (not chosen or await self._began(same.task_id, key)):
                for orphan in (orphan for orphan in orphans if orphan.task == same.task_id):
                    await self.retries.note_attached(orphan, sender)
                return AcceptedMessage(same.task_id, 0, True, key.message_id, same)
            generation = rows[-1].generation + 1 if rows else 0
            if absorbed := await self._settle_orphans(orphans, call, sender):
                row = KeyRow(digest, generation, absorbed, wanted, False)
                return AcceptedMessage(absorbed, 0, True, key.message_id, row)
            task = task_id(key, generation) if generation else first
            if chosen and not (task := await free_journal(self._store, chosen, follows=follows)):
                raise not_found(chosen)
            row = KeyRow(digest, generation, task, wanted, False)
            named = {"tenant": key.tenant, "principal": key.principal, "task": None, "messageId": key.message_id}
            body = self._claimer.dispatched_body(task, intent, wanted, {**named, "generation": generation})
            body |= self._client_fields(call) | ({"sender": sender} if sender else {})
            body |= self._credentials.request_to_store(tap.request if tap else None, body)
            body |= {"follows": call.follows} if follows else {}
            if tap is not None:
                self._taps.setdefault((task, ""), tap)
            if await self._ownership.dispatch(task, body, row, call):
                return AcceptedMessage(task, 0, False, key.message_id, row)
            if tap is not None and self._taps.get((task, "")) is tap:
                del self._taps[task, ""]
        raise A2AFault(
            "Internal",
            f"message {key.message_id} could not be dispatched: concurrent requests use the same messageId",
        )

    def _client_fields(self, call: SendCall) -> Json:
        """Returns the members of a ``dispatched`` entry that describe the client's request."""
        fields: Json = {
            "protocol": call.protocol,
            "context": call.params["message"].get("contextId") or None,
            "extensions": list(call.extensions),
            **self._credentials.credentials_to_store(call.headers),
            **request_notes().new_task(),
        }
        if call.unary:
            fields["unary"] = True
        if call.keeps_id:
            fields["keeps_id"] = True
        if route := call.headers.get(ROUTE):
            fields["route"] = route
        if parent := Parent.of(call.headers):
            fields["parent"] = parent.stored()
        return fields

    async def _settle_orphans(self, orphans: list[Orphan], call: SendCall, sender: Json) -> str:
        """Returns the orphan that has absorbed a message, or "". Then ``sender`` says if it may repeat one."""
        retries, doubted = self.retries, []
        for orphan in orphans:
            is_certain = retries.is_identified(call) and retries.may_absorb(orphan, sender)
            if not is_certain or await self._access.sent_by(orphan.task, call.caller, call.headers) is None:
                doubted.append(orphan)
            elif await retries.absorb(orphan, sender):
                return orphan.task
        for orphan in doubted:
            if not await retries.stop(orphan):
                sender["repeats"] = orphan.task
        return ""

    async def _repeated_key(
        self, rows: list[KeyRow], wanted: str, call: SendCall, *, later: bool = False
    ) -> KeyRow | None:
        """Returns the key of the newest message that this one repeats, if any. A messageId can be reused."""
        senders = await self._senders(rows[0].task_id, call) if later and rows else {}
        for row in reversed(rows):
            if await self._attaches(row, wanted, call, senders.get(row.generation), later=later):
                return row
        return None

    async def _attaches(
        self, row: KeyRow, wanted: str, call: SendCall, sender: Parent | None, *, later: bool
    ) -> bool:
        message_id, durable = call.params["message"]["messageId"], extension.URI in call.extensions
        repeats = partial(may_repeat, message_id, same_content=row.intent == wanted, durable=durable)
        is_resent = await self._is_resent(row, wanted, call, sender, later=later)
        if not (is_resent or repeats(identified=True)):
            return False
        kept = await self._store.handoff_row(row.task_id)
        if kept is not None and (kept.voter.purged or kept.state == State.EXPIRED):
            return False  # a purged or expired message may start again
        answered = row.answered or row in self.recently_answered
        if answered and not is_resent and not (durable and await self._within_window(row.task_id)):
            return False
        identified = await self._access.sent_by(row.task_id, call.caller, call.headers)
        if identified is None and is_resent:  # as a new message, it would run twice
            text = f"The task of message {message_id} was not found with these credentials"
            raise A2AFault("TaskNotFound", text, {"code": CHILD_HIDDEN})
        if identified is None or not (is_resent or repeats(identified=identified)):
            return False
        first = kept is not None and kept.state == State.REPLY
        store, changed = self._store, row.intent != wanted
        return not (
            (first or later)
            and await owner.input_was_refused(store, row, message_id, first=first, changed=changed)
        )

    async def _is_resent(
        self, row: KeyRow, wanted: str, call: SendCall, sender: Parent | None, *, later: bool
    ) -> bool:
        """Returns whether a parent's sidecar has sent this message twice, to reattach to its child.

        ``sender`` is the call that sent the message of ``row``, if its stored headers show one.
        """
        if (parent := Parent.of(call.headers)) is None:
            return False
        # The first copy lacks the flag. From a host that was cut off, it can arrive after the second has ended.
        if not later:
            return await self._is_child(row.task_id, parent)
        message_id, is_equal = call.params["message"]["messageId"], row.intent == wanted
        if is_random_uuid(message_id):
            return parent.is_resent or is_equal
        if sender is not None:
            return (sender.task, sender.call) == (parent.task, parent.call)
        if is_equal and not parent.is_resent and (row.answered or row in self.recently_answered):
            text = f"Message {message_id} may be a delayed copy of an earlier one: give each its own messageId"
            raise A2AFault("InvalidParams", text)
        return parent.is_resent and is_equal

    async def _senders(self, task: str, call: SendCall) -> dict[int, Parent | None]:
        """Returns, by generation, the parents' calls that have sent a task a later message with this one's id."""
        message_id, found = call.params["message"]["messageId"], dict[int, Parent | None]()
        if Parent.of(call.headers) is None or is_random_uuid(message_id):
            return found
        async for entry in entries_of(self._store, task):
            if (
                entry.kind is Kind.INPUT
                and entry.body
                and (body := parse_entry(entry, InputBody))["id"] == message_id
            ):
                found[len(found)] = Parent.of(self._credentials.stored_headers(body) or {})
        return found

    async def _is_child(self, task: str, parent: Parent) -> bool:
        entries = await self._store.entries(task, 0, 1)
        return bool(entries) and parent.began_task(parse_entry(entries[0]))

    async def child_task(self, task_id: str, caller: Caller) -> str:
        """Returns the id of the task that a ``child_alias`` names. Any other id is returned as it is."""
        if (alias := parse_child_alias(task_id)) is not None:
            parent, message_id = alias
            digest = key_hash(MessageKey(caller.tenant, caller.principal, None, message_id))
            for row in reversed(await self._store.keys(digest)):
                if await self._is_child(row.task_id, parent):
                    return row.task_id
        return task_id

    async def _within_window(self, task: str) -> bool:
        """Returns whether a client with the durability extension may still repeat an answered message."""
        view = await self._store.view(task)
        window_ms = self._env.config.journal.idempotency_window_s * 1000
        return view is not None and self._env.clock.wall_ms() - view.status_at <= window_ms

    async def _began(self, task: str, key: MessageKey) -> bool:
        """Returns whether a task began with this key. A replica may keep the key of a message that lost a race."""
        first = await self._access.owners.creator(task, exists=True)
        return first is not None and key == (first.tenant, first.principal, key.task, first.message_id)

    async def _repeated_first(self, call: SendCall, key: MessageKey, task: str) -> KeyRow | None:
        """Returns the key of a task's first message if this one repeats it, as one with a chosen id may."""
        if not await self._began(task, key):
            return None
        rows = [row for row in await self._store.keys(key_hash(key._replace(task=None))) if row.task_id == task]
        wanted = await _hash_off_loop(handoff_id, intent_of_message(call.params), call.size)
        return await self._repeated_key([row for row in rows if row.intent == wanted], wanted, call)

    async def _follow_up(
        self, call: SendCall, key: MessageKey, digest: str, journal: str, tap: ResponseTap | None
    ) -> AcceptedMessage:
        view = await self._queries.visible(journal, call.caller)
        context = call.params["message"].get("contextId")
        if context and context != view.context_id:
            raise A2AFault("InvalidParams", f"contextId {context} does not belong to task {journal}")
        if repeat := await self._repeated_first(call, key, journal):
            return AcceptedMessage(journal, 0, True, key.message_id, repeat)
        wanted = await _hash_off_loop(digest_of_message, call.params, call.size)
        before = await self._store.handoff_row(journal)
        if before is None:
            raise not_found(journal)
        rows = await self._store.keys(digest)
        same = await self._repeated_key(rows, wanted, call, later=True)
        if same:
            # A repeat gets the result of the original message, even if the task has ended since.
            after = await owner.input_position(self._store, journal, key.message_id, same.intent)
            return _sent(journal, after, before, key, same, attached=True)
        state = view.task_state
        if before.terminal and state not in TERMINAL_STATES:
            # Either the task ended after the view was read and nothing will follow ``before``, or its end is not
            # committed yet.
            _, _, state = await self._queries.snapshot(journal, call.caller)
        if state in TERMINAL_STATES:
            error = task_ended_error(journal, state)
            if (self._link.ready or self._env.config.gateway) and await self._was_ended_by_agent(
                journal, call.caller
            ):
                raise MayContinue(error.name, error.message, error.metadata)
            raise error
        generation = rows[-1].generation + 1 if rows else 0
        row = KeyRow(digest, generation, journal, wanted, False)
        undo = None
        if call.receiver is not None:
            undo = await self._receivers.set_with_message(journal, with_default_id(call.receiver, journal))
        body: Json = {
            **call.params,
            "id": key.message_id,
            "digest": wanted,
            "unary": call.unary,
            **self._credentials.headers_to_store(call.headers),
        }
        if tap is not None:
            self._taps.setdefault((journal, input_label(key.message_id, wanted)), tap)
        after = await self._ownership.deliver_input(before, body, row, call.headers)
        sent = _sent(journal, after, before, key, row, attached=False)
        if undo is not None:
            self._receivers.undo_if_refused(sent, undo)
        return sent

    async def _was_ended_by_agent(self, task: str, caller: Caller) -> bool:
        """Returns whether a task's last status is its agent's. Otherwise the agent may take the task for open."""
        _, text, _ = await self._queries.snapshot(task, caller, history_length=0)
        return not str(parse(text)["status"].get("message", {}).get("messageId")).startswith(task)


def _sent(
    task: str, after: int, before: HandoffRow, key: MessageKey, row: KeyRow, *, attached: bool
) -> AcceptedMessage:
    """Returns the ``AcceptedMessage`` for a later message at position ``after`` (0 if unknown).

    With an unknown position, the tail searches for the message and skips earlier events; otherwise the client
    would see the same question again. An earlier try may already have committed the message, so the search starts
    at the beginning. Only for a reused id does it start at the commit position.
    """
    if after:
        return AcceptedMessage(task, after, attached, key.message_id, row)
    start = before.voter.committed if row.generation else 0
    return AcceptedMessage(
        task, start, attached, key.message_id, row, since=input_label(key.message_id, row.intent)
    )


async def _hash_off_loop(hash_of: Callable[[Any], T], value: Any, size: int) -> T:
    if size <= LARGE_BYTES:
        return hash_of(value)
    # Hash in a thread, so that other tasks and lease renewal keep running.
    return await asyncio.to_thread(hash_of, value)
