"""Push notification configurations (webhook receivers): the implementation of ``ports.PushConfigs``.

The task's owner journals each change, and the client is answered after the commit, so webhooks survive a takeover.
Each URL is checked first, so that it cannot point into the private network.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from dataclasses import replace
from urllib.parse import urlsplit

from bridge.a2a.protocol import push_config as config
from bridge.a2a.protocol.faults import A2AFault
from bridge.a2a.protocol.params import PAGE_SIZE_MAX, integer, invalid, optional, required
from bridge.entries import PushBody
from bridge.lifecycle import push
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.push import Outbox, Receiver
from sidecar.base.errors import RpcError, StoreUnavailable
from sidecar.base.ports import AgentLink, EntryReader, PushSender
from sidecar.base.records import AcceptedMessage, Caller, Json, SendCall
from sidecar.base.resources import memory
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.streams import StreamHub
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.requests.reads import TaskQueries

log = logging.getLogger(__name__)

TAKEN_IN_S = 5.0
POLL_S = 0.02


class TaskPushConfigs:
    """Manages the webhook receivers of all tasks."""

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, link: AgentLink, store: EntryReader, hub: StreamHub, push_sender: PushSender,
        ownership: OwnerRegistry, reading: TaskQueries,
    ) -> None:  # fmt: skip
        self._env, self._link, self._store = env, link, store
        self._hub, self._push_sender = hub, push_sender
        self._ownership, self._queries = ownership, reading
        self._background = BackgroundTasks()

    async def put(self, params: Json, caller: Caller, protocol: str) -> Json:
        """Creates or replaces a task's push notification configuration, and returns it."""
        task = required(params, "taskId")
        required(params, "url")
        await self._visible(task, caller)
        id_, validated = config.validated_config(params, task, protocol)
        await self._commit_change(task, push.setting(id_, *await self._seal(validated)))
        return config.answer(validated, id_, task)

    async def get(self, params: Json, caller: Caller) -> Json:
        """Returns one of a task's push notification configurations."""
        task, id_ = required(params, "taskId"), required(params, "id")
        await self._visible(task, caller)
        found = (await self._receivers_of(task)).get(id_)
        if found is None:
            raise A2AFault("TaskNotFound")  # the same error as the SDK's server
        return self._to_response(found, id_, task)

    async def page(self, params: Json, caller: Caller) -> Json:
        """Lists a task's push notification configurations."""
        task = required(params, "taskId")
        size, token = integer(params, "pageSize", 0, PAGE_SIZE_MAX), optional(params, "pageToken")
        await self._visible(task, caller)
        known = await self._receivers_of(task)
        ids, after = config.page(list(known), size or None, token)
        found: Json = {
            "configs": [self._to_response(known[each], each, task) for each in ids],
            "nextPageToken": after,
        }
        return {name: value for name, value in found.items() if value}

    async def delete(self, params: Json, caller: Caller) -> None:
        """Deletes one of a task's push notification configurations."""
        task, id_ = required(params, "taskId"), required(params, "id")
        await self._visible(task, caller)
        if id_ in await self._receivers_of(task):
            await self._commit_change(task, push.deletion(id_))

    async def extract_config(self, call: SendCall) -> SendCall:
        """Moves the webhook from a message's configuration to ``call.receiver``, encrypted.

        The agent never sees the webhook, so it does not deliver too, and the journal never holds it in clear text.

        Raises:
            A2AFault: the URL is not allowed, or push notifications are not offered.
        """
        configuration = call.params.get("configuration") or {}
        raw_config, without = config.split_push_config(configuration)
        if len(without) < len(configuration):
            call = replace(call, params={**call.params, "configuration": without})
        if raw_config is None:
            return call
        self._require_push_support()
        _, validated = config.validated_config(raw_config, "", call.protocol)
        change = push.setting(raw_config.get("id") or "", *await self._seal(validated))
        return replace(call, receiver=change)

    async def set_with_message(self, task: str, change: PushBody) -> PushBody:
        """Journals the webhook of a later message. Returns the change that takes it back."""
        id_ = change["set"]["id"]
        before = (await self._receivers_of(task)).get(id_)
        await self._commit_change(task, change)
        return push.deletion(id_) if before is None else push.setting(id_, before.host, before.sealed)

    def undo_if_refused(self, sent: AcceptedMessage, undo: PushBody) -> None:
        """Waits in the background for a message's turn to end, and journals ``undo`` if the agent refuses it."""

        async def watch() -> None:
            try:
                with memory.Reservation(accepted=True):
                    async for _ in self._hub.tail(sent.task_id, sent.after, since=sent.since):
                        pass
            except RpcError:
                await self._commit_change(sent.task_id, undo)

        self._background.start(watch())

    async def close(self) -> None:
        """Stops the background tasks."""
        await self._background.cancel()

    async def _commit_change(self, task: str, change: PushBody) -> None:
        """Gives a change to the task's owner, local or remote, and waits until it is committed.

        Raises:
            A2AFault: the task already has the maximum number of receivers.
            StoreUnavailable: the owner has not journalled the change yet.
        """
        owner = await self._ownership.own(task)
        if owner is not None:
            self._check(owner.journal.handoff.push, change)
            position = self._ownership.outboxes.change(owner.journal, change)
            if await owner.journal.in_time.run(f"push {change}", owner.journal.written(position)):
                return
        handoff = Handoff.fold(task, await self._ownership.journal(task))
        self._check(handoff.push, change)
        await self._ownership.put_in_inbox(task, "push", change)
        try:
            async with asyncio.timeout(TAKEN_IN_S):
                while not (handoff.push or Outbox()).is_applied(change):
                    await asyncio.sleep(POLL_S)
                    for entry in await self._store.entries(task, handoff.tip.seq):
                        handoff.apply(entry)
                    self._check(handoff.push, change)
        except TimeoutError:
            text = f"task {task}: its owner has not yet applied the push notification configuration change"
            raise StoreUnavailable(text, "repeat the same request") from None

    def _check(self, outbox: Outbox | None, change: PushBody) -> None:
        limit = self._env.config.push.receivers_max
        if not (outbox or Outbox()).takes(change, limit):
            raise invalid(
                "taskId", f"the task already has the maximum of {limit} push notification configurations"
            )

    def _require_push_support(self) -> None:
        if not config.supports_push(self._link.card):
            raise config.not_offered()

    async def _visible(self, task: str, caller: Caller) -> None:
        self._require_push_support()
        try:
            await self._queries.visible(task, caller)
        except A2AFault as fault:
            raise A2AFault(fault.name) from fault

    async def _handoff(self, task: str) -> Handoff:
        if (owner := self._ownership.owners.live(task)) is not None:
            return owner.journal.handoff
        return Handoff.fold(task, await self._ownership.journal(task))

    async def _receivers_of(self, task: str) -> Mapping[str, Receiver]:
        return ((await self._handoff(task)).push or Outbox()).receivers

    async def _seal(self, validated: Json) -> tuple[str, str]:
        problem = await self._push_sender.examine(validated["url"])
        host = urlsplit(validated["url"]).hostname or ""
        if problem:
            log.warning("refused a client's push notification URL: %s", problem)
            raise config.not_allowed()
        return host, self._push_sender.seal(validated)

    def _to_response(self, receiver: Receiver, id_: str, task: str) -> Json:
        return config.answer(self._push_sender.unseal(receiver.sealed), id_, task)
