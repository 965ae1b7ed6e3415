"""Adoption of tasks that began at the agent before the sidecar was installed.

When a client names a task that has no journal, the sidecar asks the agent for it with the caller's credentials and
writes the answer to a new journal under the same id. If several sidecars adopt a task at once, only one creates
the journal. Unknown ids are cached briefly, so that made-up ids do not flood the agent.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping

from bridge.a2a.auth.access import Answer
from bridge.a2a.auth.credentials import digest, required_by
from bridge.a2a.reconciliation.adoption import AdoptedTask, adopt_task
from bridge.a2a.task.journal_fold import refold
from bridge.consensus.placement import MEMBERS
from bridge.entries import claimed_draft
from bridge.errors import BridgeError
from bridge.journal import Draft, Kind
from bridge.jsontext import write
from bridge.lifecycle import answered
from bridge.lifecycle.chosen_ids import as_uuid, public_id
from bridge.lifecycle.envelope import MessageKey, handoff_id, intent_of_adopted, key_hash
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from bridge.principals import is_authenticated
from bridge.run.state import Request, RequestKind
from sidecar.base.errors import AgentError, AgentTimeout, AgentUnavailable
from sidecar.base.ports import TaskCatalog
from sidecar.base.records import Caller, Json, ListQuery
from sidecar.base.util.caches import ExpiringCache
from sidecar.runtime.agent_state.contexts import is_foreign, reservation
from sidecar.runtime.agent_state.inquiries import Question, in_tenant, query_local_agent
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.task_ids import id_key
from sidecar.runtime.concurrency import KeyedLock
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.bindings import was_bound
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.journals.views import row_of
from sidecar.runtime.ownership.claim import Claimer
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.requests.access import agent_unreachable_error
from sidecar.runtime.sessions import OwnLease

log = logging.getLogger(__name__)

TASK_ID_LONGEST = 256
ABSENT_S = 2.0
ABSENT_MAX = 10_000
BEGIN_TRIES = 20
ALIKE_MAX = 20
POLL_S = 0.1

_LookupKey = tuple[str, Caller, str]


class TaskAdopter:
    """Adopts tasks of the local agent."""

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, lease: OwnLease, agent: LocalAgent, store: TaskCatalog,
        credentials: ClientCredentials, claimer: Claimer, ownership: OwnerRegistry,
    ) -> None:  # fmt: skip
        self._env, self._lease, self._agent = env, lease, agent
        self._store, self._credentials, self._claimer = store, credentials, claimer
        self._ownership = ownership
        self._absent = ExpiringCache[_LookupKey, bool](ABSENT_MAX, ABSENT_S, env.clock.monotonic)
        self._one_at_a_time = KeyedLock()

    async def adopt(self, task: str, caller: Caller, headers: Mapping[str, str]) -> bool:
        """Creates a journal for a task that only the agent knows.

        The agent authorizes the lookup by ``headers``, and the task will belong to ``caller``.

        Returns:
            Whether a journal with that id exists now.

        Raises:
            AgentError: the agent gave no usable answer; the task may still exist.
            StoreError: the journal could not be written.
        """
        if self._env.config.gateway or self._lease.superseded or task == MEMBERS or len(task) > TASK_ID_LONGEST:
            return False
        if public_id(task) != task:
            return False
        cache_key = (task, caller, digest(self._credentials.secrets_of(headers)))
        async with self._one_at_a_time(task):
            if self._absent.get(cache_key):
                return False
            if await self._store.handoff_row(task) is not None:
                return True  # a concurrent request has adopted it
            # Other ids than UUIDs may be numbers, which an agent uses again after a restart.
            if any(row.generation or as_uuid(task) for row in await self._store.keys(id_key(task))):
                return False
            found = await self._get_agent_task(task, headers, caller.tenant)
            past = None if found is None else self._convert(task, found)
            if (
                past is None
                or await is_foreign(self._store, caller, past.context)
                or await self._is_journalled(task, past, caller)
            ):
                self._absent.put(cache_key, value=True)
                return False
            if await self._is_open(task, caller, headers):
                past.entries.insert(0, answered.draft(answered.OpenToAll()))
            return await self._create_journal(task, past, caller, self._credentials.credentials_to_store(headers))

    async def _is_open(self, task: str, caller: Caller, headers: Mapping[str, str]) -> bool:
        """Returns whether the agent also shows, without credentials, a task that was asked for with some."""
        if (
            self._env.config.auth.mode != "agent"
            or required_by(self._agent.link.card)
            or not self._credentials.secrets_of(headers)
        ):
            return False
        question = Question("GetTask", in_tenant(caller.tenant, id=task, historyLength=0), {})
        return (await query_local_agent(self._agent.link, question)).answer is Answer.FOUND

    async def _get_agent_task(self, task: str, headers: Mapping[str, str], tenant: str) -> Json | None:
        """Gets the Task from the agent. It waits for one that blocks in another task, or is being restarted."""
        link, options, now = self._agent.link, self._env.config.agent, self._env.clock.monotonic
        began, absent_s = now(), options.hang_limit_s if self._env.is_supervised else options.absent_timeout_s
        while True:
            if link.ready:
                try:
                    return await link.get(task, headers, tenant=tenant)
                except AgentTimeout:
                    if now() - began >= options.hang_limit_s:
                        raise
                    continue
                except AgentUnavailable:
                    pass  # the agent has just gone down: retry
            if now() - began >= absent_s:
                raise agent_unreachable_error(link, task)
            await asyncio.sleep(POLL_S)

    def _convert(self, task: str, found: Json) -> AdoptedTask:
        try:
            return adopt_task(task, found, self._agent.endpoint)
        except BridgeError as error:
            raise AgentError(f"the agent's answer about task {task} cannot be used: {error}") from error

    async def _is_journalled(self, task: str, past: AdoptedTask, caller: Caller) -> bool:
        """Returns whether the agent's task is a run of a task that is journalled under another id.

        A run must not have two owners. Older releases did not index the agent's ids, so this searches the tasks
        that began with the same message or share the context.
        """
        store, candidates = self._store, list[str]()
        if past.message is not None:
            key = MessageKey(caller.tenant, caller.principal, None, past.message["messageId"])
            candidates += [row.task_id for row in (await store.keys(key_hash(key)))[-ALIKE_MAX:]]
        if past.context:
            views, _, _ = await store.list_tasks(ListQuery(past.context, page_size=ALIKE_MAX), caller, 0)
            candidates += [view.task_id for view in views]
        for other in dict.fromkeys(candidates):
            if other != task and await was_bound(store, other, task):
                return True
        return False

    async def _create_journal(self, task: str, past: AdoptedTask, caller: Caller, extra_fields: Json) -> bool:
        intent = intent_of_adopted(task, past.message)
        named = {"task": task, "messageId": (past.message or {}).get("messageId") or "", "generation": 0}
        key = {"tenant": caller.tenant, "principal": caller.principal, **named}
        body = self._claimer.dispatched_body(task, intent, handoff_id(intent), key)
        body |= {"context": past.context or None, **extra_fields}
        drafts = [
            Draft(Kind.DISPATCHED, write(body)),
            claimed_draft(self._lease.name, 0, "adopted"),
            *past.entries,
        ]
        fold = refold(drafts)
        keys = (
            [reservation(caller, past.context, task)]
            if past.context and is_authenticated(caller.principal)
            else []
        )
        for _ in range(BEGIN_TRIES):
            created = await self._claimer.begin_journal(
                task,
                drafts,
                lambda begun: row_of(begun, fold, caller, past.context, self._env.clock.wall_ms()),
                keys,
            )
            if created is not None:
                await self._follow(created.handoff)
                return True
            if await self._store.handoff_row(task) is not None:
                return True  # another sidecar was faster
        raise AgentError(f"task {task} could not be adopted: its journal is contended")

    async def _follow(self, handoff: Handoff) -> None:
        """Follows an adopted task to its end if it is running, even if no client asks for it again."""
        self._env.observer.count("adopted")
        log.info(
            "task %s: adopted from the agent, %s", handoff.task_id, handoff.state,
            extra={"task": handoff.task_id, "fence": handoff.fence.n},
        )  # fmt: skip
        if handoff.state is State.RUNNING:
            owner = await self._ownership.own(handoff.task_id)
            if owner is not None and not owner.working:
                owner.start(Request(RequestKind.REATTACH))
