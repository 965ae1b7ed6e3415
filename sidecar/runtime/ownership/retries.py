"""Finds the orphans whose senders have not seen their ids, and hands one to its sender's retry.

``bridge.lifecycle.sender`` has the rules. Each first message has a row among the message keys, under the key of
all equal messages. The rows are read only for a while after a sidecar has ended.
"""

from __future__ import annotations

import asyncio
import hmac
import secrets
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import NamedTuple

from bridge.a2a.protocol import extension
from bridge.calls.services.children import Parent
from bridge.canonical import canonical
from bridge.errors import BridgeError
from bridge.journal import Entry
from bridge.lifecycle import answered
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.sender import Sender, content_of, metadata_of
from bridge.principals import is_authenticated
from sidecar.base.errors import ConfigError, StoreError, StoreUnavailable
from sidecar.base.ports import TaskCatalog
from sidecar.base.records import Json, KeyRow, SendCall
from sidecar.base.util.caches import BoundedDict
from sidecar.runtime.agent_state.task_ids import time_of_row
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.sessions import OwnLease, PeerDirectory

REMEMBERED_MAX = 10_000
POLL_S, OWNER_WAIT_S = 0.05, 30.0


class Orphan(NamedTuple):
    """A task whose sender may have been cut off without its id."""

    task: str
    sender: Sender


async def loss_of_sender(
    store: TaskCatalog, peers: PeerDirectory, handoff: Handoff, entries: Sequence[Entry]
) -> answered.SenderLost | None:
    """Returns the record for an orphan whose sender's sidecar has ended, if the journal lacks it.

    Another sidecar may have taken the retry for a new message, before it could know of that end.
    """
    session = handoff.sender.session
    if not session or handoff.sender.lost_ms or peers.is_alive(session):
        return None
    alive_ms = max((entry.at for entry in entries if entry.fence.session == session), default=entries[0].at)
    rows = await store.keys(handoff.dispatched["sender"]["key"])
    others = (row for row in rows if row.task_id != handoff.task_id and row.intent != session)
    return answered.SenderLost(has_rival=any(time_of_row(row) >= alive_ms for row in others))


class Retries:
    """Tells retries from new messages, for the intake.

    Args:
        keys: returns the keys with which messages are hashed, since their rows outlast an erasure.
        request_sweep: triggers a sweep that includes this session's handoffs.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, lease: OwnLease, peers: PeerDirectory, store: TaskCatalog,
        credentials: ClientCredentials, ownership: OwnerRegistry, keys: Callable[[], Sequence[bytes]],
        request_sweep: Callable[[], None],
    ) -> None:  # fmt: skip
        self._env, self._lease, self._peers, self._store = env, lease, peers, store
        self._credentials, self._ownership, self._keys = credentials, ownership, keys
        self._request_sweep = request_sweep
        self._seen = BoundedDict[str, None](REMEMBERED_MAX)
        self._listed = BoundedDict[str, None](REMEMBERED_MAX)

    def sender_of(self, call: SendCall) -> Json:
        """Returns the member ``sender`` for a first message; empty if its sender can find its task otherwise."""
        message, caller = call.params["message"], call.caller
        if message.get("taskId") or call.receiver or extension.URI in call.extensions or Parent.of(call.headers):
            return {}
        # Within a context, a renewed token must find the orphan too. It then needs a review.
        subjects = [] if message.get("contextId") else self._credentials.credentials_of(call.headers).subjects
        who = caller.principal if is_authenticated(caller.principal) else sorted(subjects)
        text = canonical([self._lease.group, caller.tenant, who, content_of(call.params)])
        try:
            secret = self._keys()[0]
        except ConfigError:  # an anonymous message needs no key otherwise
            return {}
        blocks = call.unary and not (call.params.get("configuration") or {}).get("returnImmediately")
        return {
            "session": self._lease.session,
            "blocks": blocks,
            "key": hmac.digest(secret, text, "sha256").hex(),
            "metadata": hmac.digest(secret, canonical(metadata_of(call.params)), "sha256").hex()[:16],
            "ms": self._env.clock.wall_ms(),
        }

    def is_identified(self, call: SendCall) -> bool:
        """Returns whether a message names its caller or its conversation."""
        has_credentials = is_authenticated(call.caller.principal) or self._credentials.secrets_of(call.headers)
        return bool(has_credentials or call.params["message"].get("contextId"))

    def note_read(self, task: str) -> None:
        """Notes that a client has named a task's id."""
        self._seen[task] = None
        owner = self._ownership.owners.live(task)
        if owner is not None and (sender := owner.journal.handoff.sender).session and sender.lost_ms:
            owner.write([answered.draft(answered.SenderBack(sender.session))])

    def note_listed(self, tasks: Iterable[str]) -> None:
        """Notes that a client was shown these ids. It may or may not have been their sender."""
        for task in tasks:
            self._listed[task] = None

    async def orphans(self, sender: Json) -> list[Orphan]:
        """Returns the tasks of equal messages that this one may be the retry of, oldest first."""
        window_s, found = self._env.config.journal.idempotency_window_s, []
        if not sender or not await self._peers.has_lost_session(window_s):
            return []
        with suppress(StoreError):  # the orphan's next owner then finds this message's row
            for row in await self._store.keys(sender["key"]):
                if row.task_id in self._seen or self._peers.is_alive(row.intent):
                    continue
                known = await self._sender(row.task_id)
                if not known.session or 0 < known.lost_ms < self._env.clock.wall_ms() - window_s * 1000:
                    self._seen[row.task_id] = None
                else:
                    found.append(Orphan(row.task_id, known))
        if found:
            await self._peers.refresh()  # a session may be newer than the last read
        return [orphan for orphan in found if not self._peers.is_alive(orphan.sender.session)]

    def may_absorb(self, orphan: Orphan, sender: Json) -> bool:
        """Returns False if the metadata differs, or a listing may have shown the orphan's sender its id."""
        return orphan.sender.metadata == sender["metadata"] and orphan.task not in self._listed

    async def absorb(self, orphan: Orphan, sender: Json) -> bool:
        """Puts a retry in the place of an orphan's sender. Returns False if another has been first.

        Raises:
            StoreError: the outcome is unknown.
        """
        lost, request = orphan.sender.session, secrets.token_hex(8)
        record = answered.SenderBack(lost, sender["session"], sender["blocks"], request)
        after = await self._tell(orphan.task, record, lambda known: known.session != lost)
        return after.request == request

    async def stop(self, orphan: Orphan) -> bool:
        """Has an orphan ask before its next effect. Returns False if it has had one since its sender was lost.

        Raises:
            StoreError: the outcome is unknown.
        """

        def is_decided(known: Sender) -> bool:
            return known.has_acted or bool(known.doubt) or not known.session

        if is_decided(orphan.sender):
            return not orphan.sender.has_acted
        return not (await self._tell(orphan.task, answered.SenderLost(has_rival=True), is_decided)).has_acted

    async def note_attached(self, orphan: Orphan, sender: Json) -> None:
        """Notes that an orphan's sender is back with the same messageId. Raises ``StoreError``."""
        await self._send(
            orphan.task, answered.SenderBack(orphan.sender.session, sender["session"], sender["blocks"])
        )

    async def _send(self, task: str, record: answered.Record, claim: str = "") -> None:
        if (owner := await self._ownership.own(task, claim)) is not None:
            await owner.journal.written(owner.write([answered.draft(record)]))
            self._request_sweep()
        else:  # an older owner takes this for the record of a response, so the message counts as new
            body = {"answered": answered.encode(record), "key": asdict(KeyRow("sender", 0, task, "", True))}
            await self._ownership.put_in_inbox(task, "answered", body)

    async def _tell(self, task: str, record: answered.Record, is_decided: Callable[[Sender], bool]) -> Sender:
        """Has a task's owner journal a record, and returns the sender once its effect is committed."""
        await self._send(task, record, "inbox" if await self._ownership.may_run() else "")
        now = self._env.clock.monotonic
        deadline = now() + OWNER_WAIT_S
        while not is_decided(known := await self._sender(task)):
            if now() > deadline or self._lease.is_stopping:
                raise StoreUnavailable("an equal message's task has no owner yet", "send the message again")
            await asyncio.sleep(POLL_S)
        return known

    async def _sender(self, task: str) -> Sender:
        try:
            return Handoff.fold(task, await self._ownership.journal(task)).sender
        except BridgeError:  # erased, or of a newer release
            return Sender()
