"""Access control for tasks: decides which principal each request acts as.

An authenticated caller owns its tasks by its principal. In ``agent`` mode all callers are ``anonymous``, and the
agent is asked (``bridge.a2a.auth.access``). A caller who may not see a task acts as a principal that owns nothing,
so the rest of the runtime answers exactly as for a task that does not exist.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from typing import NamedTuple
from uuid import uuid4

from bridge.a2a.auth.access import (
    FOLDED,
    Answer,
    CallerRelation,
    TaskAccess,
    Verdict,
    advance,
    caller_relation,
    decide,
    is_creator,
)
from bridge.a2a.auth.credentials import Credentials, digest, required_by, with_broken_signatures
from bridge.a2a.protocol.faults import ERRORS
from bridge.entries import parse_entry
from bridge.journal import Entry, Kind
from bridge.lifecycle import answered
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import TRANSITIONS
from sidecar.base.errors import AgentUnavailable, StoreError, StoreUnavailable
from sidecar.base.ports import AgentLink
from sidecar.base.records import Caller, Json, KeyRow, TaskView, Use
from sidecar.base.util.caches import ExpiringCache
from sidecar.runtime.agent_state.inquiries import NO_REPLY, Inquiries, Question, Reply, in_tenant
from sidecar.runtime.concurrency import KeyedLock
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.calls import StoredHeaders
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.journals.journal import read_pages
from sidecar.runtime.journals.notices import not_found
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.requests.reads import AHEAD_POLLS_MAX, AHEAD_S, READ_BYTES, RequestStore

log = logging.getLogger(__name__)

ANONYMOUS, NOBODY = Caller().principal, "nobody"

VERDICT_S = 2.0
"""How long the agent's answer is reused for reads, and so how long a revoked token can still read."""

REFUSAL_S = 3600.0
"""How long a refusal stands in for an agent that has since gone down."""

CACHE_SIZE = 20_000
KNOWN_WAITS_S = 1.0
"""How long a known caller waits for a slow agent before the journal decides."""

NEXT_RUN_S, NEXT_RUN_POLL_S = 2.0, 0.05
GRANT_S = 1.0
CACHE_TTL_S = 600.0


class _Folded(NamedTuple):
    """A fold up to a journal position, and the monotonic time at which that was the journal's end."""

    access: TaskAccess
    seq: int
    at: float = float("-inf")


class TaskOwners:
    """Folds journals for decisions about access."""

    def __init__(
        self, env: Environment, store: RequestStore, credentials: ClientCredentials, ownership: OwnerRegistry
    ) -> None:
        self._env, self._store = env, store
        self._ownership = ownership
        self._advance = partial(advance, credentials_in=credentials.stored_credentials)
        self._cache = ExpiringCache[str, _Folded](CACHE_SIZE, CACHE_TTL_S, env.clock.monotonic)
        self._read_lock = KeyedLock()

    async def creator(self, task: str, *, exists: bool = False) -> TaskAccess | None:
        """Returns at least the facts of the task's first entry, which never change; None if it has no journal.

        Args:
            task: the journal's id.
            exists: the caller has seen the task's row.
        """
        if (cached := self._cache.get(task)) is not None:
            return cached.access
        if (owner := self._ownership.owners.live(task)) is not None:
            return self._keep(task, self._from_handoff(owner.journal.handoff))
        async with self._read_lock(task):  # entries may be large, so concurrent requests share one read
            return (
                cached.access
                if (cached := self._cache.get(task))
                else await self._read_creator(task, exists=exists)
            )

    async def _read_creator(self, task: str, *, exists: bool) -> TaskAccess | None:
        store = self._store
        if not exists and await store.once_started(lambda: store.view(task)) is None:
            return None
        for _ in range(AHEAD_POLLS_MAX):  # a replica's journal may lag behind another's row
            if first := await store.entries(task, 0, 1, READ_BYTES):
                return self._keep(task, _Folded(self._apply(TaskAccess(), first[0]), 1))
            if await store.view(task) is None:
                return None
            await asyncio.sleep(AHEAD_S)
        raise StoreUnavailable(f"task {task}: the reachable replicas are behind", "ask again in a moment")

    async def current(self, task: str, creator: TaskAccess, age_s: float = 0.0) -> TaskAccess:
        """Returns the fold of the whole journal, at most ``age_s`` old; during a store outage, the last known."""
        now = self._env.clock.monotonic()
        access, seq, at = self._cache.get(task) or _Folded(creator, 0)
        if now - at < age_s:
            return access
        if (owner := self._ownership.owners.live(task)) is not None:
            handoff = owner.journal.handoff
            return access if handoff.tip.seq == seq else self._keep(task, self._from_handoff(handoff))
        try:
            async for entries in read_pages(self._store, task, seq):
                for entry in entries:
                    access = self._apply(access, entry)
                seq = entries[-1].seq
        except StoreError:
            return access
        return self._keep(task, _Folded(access, seq, now))

    def apply_grant(self, task: str, grant: Json) -> None:
        """Applies a grant that may still be on its way to the journal."""
        if (cached := self._cache.get(task)) is not None:
            self._keep(task, cached._replace(access=self._advance(cached.access, Kind.ANSWERED, grant)))

    def _from_handoff(self, handoff: Handoff) -> _Folded:
        access = self._advance(TaskAccess(), Kind.DISPATCHED, handoff.dispatched)
        access = self._advance(replace(access, holder=handoff.owner), Kind.BOUND, handoff.bound or {})
        for grant in handoff.grants:
            access = self._advance(access, Kind.ANSWERED, grant)
        return _Folded(replace(access, state=handoff.state), handoff.tip.seq)

    def _apply(self, access: TaskAccess, entry: Entry) -> TaskAccess:
        if entry.kind in FOLDED and entry.body is not None:
            access = self._advance(access, entry.kind, parse_entry(entry))
        state = TRANSITIONS[access.state].get(entry.kind, access.state)
        return access if state is access.state else replace(access, state=state)

    def _keep(self, task: str, folded: _Folded) -> TaskAccess:
        self._cache.put(task, folded)
        return folded.access


class Decision(NamedTuple):
    """A final verdict, the caller's standing, and the agent's reply."""

    verdict: Verdict
    relation: CallerRelation
    reply: Reply = NO_REPLY


class AccessControl:
    """Decides who may use which task.

    Attributes:
        owners: looks up the tasks' creators.
        agent_decides: ``auth.mode`` is ``agent``.
    """

    def __init__(
        self, env: Environment, link: AgentLink, store: RequestStore, credentials: ClientCredentials,
        ownership: OwnerRegistry, inquiries: Inquiries,
    ) -> None:  # fmt: skip
        self._env, self._link, self._credentials = env, link, credentials
        self._ownership, self._inquiries = ownership, inquiries
        self.owners = TaskOwners(env, store, credentials, ownership)
        self.agent_decides = env.config.auth.mode == "agent"
        self._decisions = ExpiringCache[tuple[str, str], Decision](CACHE_SIZE, VERDICT_S, env.clock.monotonic)
        self._refusals = ExpiringCache[str, Reply](CACHE_SIZE, REFUSAL_S, env.clock.monotonic)
        self._one_at_a_time = KeyedLock()

    async def authorize(self, task: str, caller: Caller, headers: Mapping[str, str], use: Use) -> Caller:
        """Returns the caller as which a request about a task may act; see ``ports.TaskService.authorize``."""
        creator = await self.owners.creator(task)
        await self._ownership.requirement.check()  # a cluster may have been reached only now
        if creator is not None and self.is_closed(creator):
            return Caller(caller.tenant, NOBODY)
        if self._env.config.auth.mode == "none":
            return caller
        if creator is None or (creator.tenant, creator.principal) != (caller.tenant, ANONYMOUS):
            if creator is not None and self.agent_decides and not self.is_free(creator):
                await self._fail_like_unknown(task, caller.tenant, headers)
            owns = creator is not None and creator.principal == caller.principal
            return caller if owns else Caller(caller.tenant, NOBODY)
        if not self.agent_decides:  # the task is from before the sidecar authenticated callers
            is_own = creator.anonymous or self.is_creator(
                await self.owners.current(task, creator, VERDICT_S), headers
            )
            return Caller(caller.tenant, ANONYMOUS if is_own else NOBODY)
        verdict, relation, reply = await self._decision(task, creator, headers, fresh=use is not Use.READ)
        if verdict is Verdict.ALLOW and use is Use.PUSH and relation is not CallerRelation.OWNER:
            reply = await self._query_task(task, creator, "ListTaskPushNotificationConfigs", "taskId", headers)
        reply.raise_if_refused()
        if verdict is Verdict.UNKNOWN and not self._env.config.gateway:
            raise agent_unreachable_error(self._link, task)
        return caller if verdict is Verdict.ALLOW else Caller(caller.tenant, NOBODY)

    async def has_closed_groups(self) -> bool:
        """Returns whether ``is_closed`` may hold for any task. Raises RequirementUnmet."""
        await self._ownership.requirement.check()
        return bool(self._ownership.requirement.closed_groups)

    def is_closed(self, creator: TaskAccess) -> bool:
        """Returns whether a task has no authenticated creator, and its group requires more than this process."""
        return creator.principal == ANONYMOUS and creator.group in self._ownership.requirement.closed_groups

    def is_creator(self, access: TaskAccess, headers: Mapping[str, str]) -> bool:
        """Returns whether an authenticated caller made a task that is stored as anonymous."""
        verified = (
            {"authorization": headers.get("authorization", "")} if self._env.config.auth.mode == "jwt" else {}
        )
        return is_creator(
            access, self._credentials.credentials_of(headers), self._credentials.credentials_of(verified)
        )

    async def cancel_at_agent(self, task: str, headers: Mapping[str, str], metadata: Json | None) -> bool:
        """Lets the agent judge a cancel from a caller other than the creator, which may have only read access.

        Returns:
            Whether the agent has accepted a cancel.

        Raises:
            RpcError, A2AFault: it refuses.
        """
        creator = await self.owners.creator(task) if self.agent_decides else None
        if (
            creator is None
            or caller_relation(creator, self._credentials.credentials_of(headers)) is CallerRelation.OWNER
        ):
            return False
        reply = await self._query_task(
            task, creator, "CancelTask", "id", headers, {"metadata": metadata} if metadata else {}
        )
        reply.raise_if_refused()
        shown = (await self._decision(task, creator, headers)).reply.answer is Answer.FOUND
        if shown and reply.error.get("code") == ERRORS["TaskNotFound"].jsonrpc:
            raise not_found(task)
        return reply.answer is Answer.FOUND

    async def check_credentials(self, tenant: str, headers: Mapping[str, str]) -> None:
        """Raises the agent's refusal if it rejects these credentials, whatever the task."""
        if self.agent_decides:
            (await self._get_unknown(tenant, headers)).raise_if_refused()

    async def admits(self, task: str, creator: TaskAccess, headers: Mapping[str, str]) -> bool:
        """Returns whether a caller may read a task in ``agent`` mode. Journals nothing."""
        return (await self._decision(task, creator, headers, grant=False)).verdict is Verdict.ALLOW

    async def sent_by(self, task: str, caller: Caller, headers: Mapping[str, str]) -> bool | None:
        """Returns whether the caller is known to have made a task in its scope; None if it may not see it."""
        if not self.agent_decides:
            return caller.principal != ANONYMOUS
        creator = await self._creator_after_takeover(task)
        if creator is None:
            return None
        verdict, relation, _ = await self._decision(task, creator, headers, grant=False)
        if verdict is not Verdict.ALLOW:
            return None
        public = (await self.owners.current(task, creator, VERDICT_S)).public
        return relation in (CallerRelation.OWNER, CallerRelation.SAME_SUBJECT) and not public

    async def _creator_after_takeover(self, task: str) -> TaskAccess | None:
        """Waits until a dispatch is known to be committed: it may be under way elsewhere, or its owner dead."""
        now = self._env.clock.monotonic
        until = now() + 2 * self._env.config.lease.ttl_ms / 1000
        while now() < until:
            with suppress(StoreUnavailable):
                if (creator := await self.owners.creator(task, exists=True)) is not None:
                    return creator
            await asyncio.sleep(NEXT_RUN_POLL_S)
        return await self.owners.creator(task, exists=True)

    async def related(self, views: Sequence[TaskView], handoff: Handoff, asks_agent: bool) -> list[TaskView]:
        """Returns the tasks, all in the scope of a handoff's caller, that this caller may see.

        Without ``asks_agent``, these are the tasks for which the journal knows the caller's credentials.
        """
        if not self.agent_decides:
            return [*views]
        credentials = self._credentials.stored_credentials(handoff.dispatched) or Credentials()
        headers = StoredHeaders(self._credentials, handoff).headers(handoff.dispatched)

        async def visible(task: str) -> bool:
            creator = await self.owners.creator(task, exists=True)
            if creator is None or caller_relation(creator, credentials).is_recognised:
                return creator is not None
            # Without stored headers the agent would be asked with the sidecar's own credentials.
            if asks_agent and self._env.config.agent.keep_credentials:
                return await self.admits(task, creator, headers)
            return caller_relation(await self.owners.current(task, creator), credentials).is_recognised

        seen = await asyncio.gather(*(visible(view.task_id) for view in views))
        return [view for view, shown in zip(views, seen, strict=True) if shown]

    def is_free(self, access: TaskAccess) -> bool:
        """Returns whether a request without credentials may use a task without a question to the agent."""
        return access.public and not required_by(self._link.card)

    async def query_agent(self, question: Question, access: TaskAccess, *, known: bool = False) -> Reply:
        """Asks an agent. If none responds, its last refusal of these credentials stands.

        Args:
            question: the question.
            access: says where the task's run is.
            known: the journal admits the caller unless the agent objects, so it does not wait long.
        """
        reply = NO_REPLY
        with suppress(TimeoutError):
            async with asyncio.timeout(KNOWN_WAITS_S if known else None):
                reply = await self._inquiries.query(question, access, anywhere=known)
        key = digest((question.params.get("tenant"), self._credentials.secrets_of(question.headers)))
        if reply.answer is Answer.SILENT:
            return self._refusals.get(key) or reply
        if reply.answer is not Answer.REFUSED:
            self._refusals.pop(key)
        elif question.method == "GetTask" and (reply.response is None or reply.response.status != 403):
            self._refusals.put(key, reply)  # a 403 may concern only one task
        return reply

    async def _get_unknown(self, tenant: str, headers: Mapping[str, str]) -> Reply:
        return await self.query_agent(
            Question("GetTask", in_tenant(tenant, id=str(uuid4())), headers), TaskAccess()
        )

    async def _fail_like_unknown(self, task: str, tenant: str, headers: Mapping[str, str]) -> None:
        """Hides that a task exists: raises the error for an unknown id, unless that error is "not found"."""
        reply = await self._get_unknown(tenant, headers)
        reply.raise_if_refused()
        if reply.answer is Answer.SILENT and not self._env.config.gateway:
            raise agent_unreachable_error(self._link, task)

    async def _decision(
        self,
        task: str,
        creator: TaskAccess,
        headers: Mapping[str, str],
        *,
        fresh: bool = False,
        grant: bool = True,
    ) -> Decision:
        secrets = self._credentials.secrets_of(headers)
        if not secrets and self.is_free(creator):
            return Decision(
                Verdict.ALLOW, CallerRelation.OWNER if creator.anonymous else CallerRelation.UNRESTRICTED
            )
        key = (task, digest((secrets, grant)))
        if not fresh and (cached := self._decisions.get(key)) is not None:
            return cached
        async with self._one_at_a_time(" ".join(key)):
            if fresh or (cached := self._decisions.get(key)) is None:
                cached = await self._decide_or_wait(task, creator, headers, grant=grant)
                self._decisions.put(key, cached)
            return cached

    async def _decide_or_wait(
        self, task: str, creator: TaskAccess, headers: Mapping[str, str], *, grant: bool
    ) -> Decision:
        """Decides, and waits briefly for a run that is about to start if only its agent can admit the caller."""
        credentials, now = self._credentials.credentials_of(headers), self._env.clock.monotonic
        access, until = await self.owners.current(task, creator), now() + NEXT_RUN_S
        decision = await self._decide(task, access, credentials, headers)
        waits = decision.verdict in (Verdict.HIDE, Verdict.UNKNOWN) and access.between_runs
        while waits and access.between_runs and now() < until:
            await asyncio.sleep(NEXT_RUN_POLL_S)
            access = await self.owners.current(task, creator)
        if waits:
            decision = await self._decide(task, access, credentials, headers)
        if grant and decision.verdict is Verdict.ALLOW:
            await self.note_accepted(task, access, headers)
        return decision

    async def note_accepted(self, task: str, access: TaskAccess, headers: Mapping[str, str]) -> None:
        """Journals that the agent has shown a task to a caller, who is then known for when it cannot."""
        credentials = self._credentials.credentials_of(headers)
        is_new = self.agent_decides and not caller_relation(access, credentials).is_recognised
        if is_new and access.takes_grant(self._env.clock.wall_ms()):
            await self._journal(
                task, self._credentials.grant_of(headers) if credentials.exact else answered.OpenToAll()
            )

    async def _decide(
        self, task: str, access: TaskAccess, credentials: Credentials, headers: Mapping[str, str]
    ) -> Decision:
        relation = caller_relation(access, credentials)
        if not credentials.exact and self.is_free(access):
            return Decision(Verdict.ALLOW, relation)
        reply = await self._get(task, access, headers, known=relation.is_recognised)
        verdict = decide(access, relation, reply.answer)
        if verdict is Verdict.IF_VERIFIED:
            forged = await self._inquiries.query(_get_task(task, access, with_broken_signatures(headers)), access)
            verdict = Verdict.ALLOW if forged.answer is Answer.REFUSED else Verdict.HIDE
        elif verdict is Verdict.IF_FORGOTTEN:
            shown = (await self._get(task, access, {}, known=True)).answer is Answer.FOUND
            verdict = Verdict.HIDE if shown else Verdict.ALLOW
        return Decision(verdict, relation, reply)

    async def _get(self, task: str, access: TaskAccess, headers: Mapping[str, str], *, known: bool) -> Reply:
        """Asks for the task's run. Another task under the same id counts as missing."""
        reply = await self.query_agent(_get_task(task, access, headers), access, known=known)
        if reply.answer is Answer.FOUND and not access.is_run(reply.tasks.get(access.agent_task)):
            return Reply(Answer.MISSING)
        return reply

    async def _query_task(
        self, task: str, creator: TaskAccess, method: str, member: str, headers: Mapping[str, str],
        more: Json | None = None,
    ) -> Reply:  # fmt: skip
        access = await self.owners.current(task, creator)
        params = in_tenant(access.tenant, **{member: access.agent_task or task}, **(more or {}))
        return await self._inquiries.query(Question(method, params, headers), access)

    async def _journal(self, task: str, record: answered.Record) -> None:
        """Journals a grant through the task's owner. A request does not fail for the lack of it."""
        grant = answered.encode(record)
        self.owners.apply_grant(task, grant)
        try:
            async with asyncio.timeout(GRANT_S):
                if (owner := await self._ownership.own(task)) is not None:
                    await owner.journal.written(owner.write([answered.draft(record)]))
                else:
                    # An older owner takes this for the record of a response, which changes nothing.
                    unused = asdict(KeyRow(answered.GRANT, 0, task, "", True))
                    await self._ownership.put_in_inbox(task, "answered", {"answered": grant, "key": unused})
        except (StoreError, TimeoutError) as error:
            template = "a caller's new credentials for task %s may not be journalled: %r"
            log.warning(template, task, error, extra={"task": task})


def agent_unreachable_error(link: AgentLink, task: str) -> AgentUnavailable:
    """Returns the error for a task that only the agent could vouch for. It is the same for an unknown id."""
    text = f"the agent cannot be asked whether it has task {task} for this caller"
    return AgentUnavailable(f"{text}: {link.reason or 'it does not respond'}")


def _get_task(task: str, access: TaskAccess, headers: Mapping[str, str]) -> Question:
    params = in_tenant(access.tenant, id=access.agent_task or task)
    return Question("GetTask", params if access.reusable_id else {**params, "historyLength": 0}, headers)
