"""The gateway's side of routing: asks an owner to dispatch each new task, or else dispatches the task itself.

The gateway fixes the task's id before it calls an owner, and a journal can be created only once. So however many
sidecars try to dispatch one message, and whichever of them dies, it becomes one task.
"""

from __future__ import annotations

import asyncio
import secrets
from contextlib import suppress
from dataclasses import replace

from bridge.entries import parse_entry
from bridge.jsontext import write
from sidecar.base.config.keys import KeyRing
from sidecar.base.errors import ConfigError, PeerUnavailable, RpcError, StoreUnavailable
from sidecar.base.failpoints import reach
from sidecar.base.ports import AgentLink, PushSender
from sidecar.base.records import AcceptedMessage, Caller, Json, KeyRow, SendCall
from sidecar.base.responses import AgentResponse
from sidecar.base.util.caches import BoundedDict
from sidecar.relay.routing.owners import Candidate, OwnerPool
from sidecar.relay.routing.protocol import Answered, Dispatch, Reply
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.streams import StreamHub
from sidecar.runtime.ownership.claim import Claimer
from sidecar.runtime.ownership.factory import OwnerFactory
from sidecar.runtime.ownership.registry import OwnerRegistry, RegistryStore
from sidecar.runtime.requirements import GroupRequirement
from sidecar.runtime.sessions import OwnLease, PeerDirectory

OWNERS_TRIED = 2
REMEMBERED = 10_000
SETTLE_RETRY_S = 0.1
SETTLE_LEASES = 3
"""How many lease periods to wait for the dispatch of a dead owner to be committed or dropped by its successor."""


class RoutingRegistry(OwnerRegistry):
    """A gateway's registry, which leaves new tasks to the sidecars that have an agent.

    Args:
        keys: the keys that the sidecars share.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, lease: OwnLease, peers: PeerDirectory, link: AgentLink, store: RegistryStore,
        hub: StreamHub, push_sender: PushSender, claimer: Claimer, factory: OwnerFactory,
        requirement: GroupRequirement, keys: KeyRing,
    ) -> None:  # fmt: skip
        super().__init__(env, lease, peers, link, store, hub, push_sender, claimer, factory, requirement)
        self._pool = OwnerPool(env, peers, keys)
        self._routed = BoundedDict[str, Candidate](REMEMBERED)
        self._contexts = BoundedDict[int, Candidate](REMEMBERED)

    async def dispatch(self, task: str, body: Json, key: KeyRow, call: SendCall) -> bool:
        """Has the chosen owner create and claim the journal; see ``OwnerRegistry.dispatch``."""
        context = body["context"]
        home = await self.context_home(context, call.caller)
        body = {**body, "via": {"gateway": self._lease.name, "request": secrets.token_hex(8)}}
        tried: list[Candidate] = []
        while len(tried) < OWNERS_TRIED and (owner := await self._choose(home, context, call.caller, tried)):
            tried.append(owner)
            reply = await self._offer(owner, body, key, call)
            if reply is not None and reply.needs_mode:
                text = f"sidecar {owner.row.name} has auth.mode={reply.needs_mode}, but this gateway has not"
                raise ConfigError(text, "give every sidecar and gateway of a group the same auth options")
            if reply is not None and reply.refusal is not None:
                number, message, data, http = reply.refusal
                raise RpcError(number, message, data).with_response(
                    AgentResponse.from_json(http) if http else None
                )
            if reply is not None and reply.done:
                self._env.observer.count("routing.tasks", way="routed")
                owner.routed_at = self._env.clock.monotonic()
                self._routed[task] = owner
                reach("route.after_reply")
                return True
            if reply is not None and reply.exists:
                break
        return await self._dispatch_unowned(task, body, key, call, home)

    async def answered(self, sent: AcceptedMessage) -> None:
        """Tells the owner that a response was sent. The fallback is the inbox, which wakes every sidecar."""
        owner = self._routed.get(sent.task_id)
        if owner is not None and not owner.problem:
            with suppress(PeerUnavailable):
                if (await self._pool.call(owner, Answered(sent.key, sent.message_id))).done:
                    return
        await super().answered(sent)

    async def close(self) -> None:
        """Stops all work and closes the connections to the owners."""
        await super().close()
        await self._pool.close()

    async def _choose(
        self, home: str, context: str | None, caller: Caller, tried: list[Candidate]
    ) -> Candidate | None:
        if home or not context:
            return await self._pool.choose(home, tried)
        # The store lists no task of this context: its first one is still starting, or it has had only Messages.
        conversation = hash((caller, context))
        last = self._contexts.get(conversation)
        owner = (last and await self._pool.choose(last.row.name, tried)) or await self._pool.choose("", tried)
        if owner is not None:
            self._contexts[conversation] = owner
        return owner

    async def _offer(self, owner: Candidate, body: Json, key: KeyRow, call: SendCall) -> Reply | None:
        """Asks an owner to dispatch. Returns None if the outcome is unknown."""
        reach("route.before_send")
        owner.pending += 1
        try:  # the body holds the parameters
            return await self._pool.call(owner, Dispatch(key, replace(call, params={})), write(body))
        except PeerUnavailable:
            return None
        finally:
            owner.pending -= 1

    async def _dispatch_unowned(self, task: str, body: Json, key: KeyRow, call: SendCall, home: str) -> bool:
        """Dispatches the task here, for any sidecar to claim, unless it has a journal already.

        Returns:
            Whether the journal is this request's, as it is if an owner created it and its reply was lost.

        Raises:
            StoreError: the outcome is still unknown.
        """
        deadline = self._env.clock.monotonic() + SETTLE_LEASES * self._env.config.dead_after_s
        # Each try looks up the voters again, because the member list may have changed.
        while not await self.begin(task, body | self._store.names(task), key, call, home):
            row = await self._store.handoff_row(task)
            if row is not None and row.voter.purged:
                return False
            for first in await self._store.entries(task, 0, 1):
                return first.body is not None and parse_entry(first).get("via") == body["via"]
            if self._env.clock.monotonic() > deadline:
                text = f"task {task}: the sidecar that was to run it does not answer, so the outcome is unknown"
                raise StoreUnavailable(text, "repeat the same request later")
            await asyncio.sleep(SETTLE_RETRY_S)
        self._env.observer.count("routing.tasks", way="released")
        return True
