"""The runtime's interface for the fronts: the implementation of ``ports.TaskService``.

Each client operation is one method, which delegates to the responsible part of the runtime.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping

from bridge.a2a.protocol.dialect import CANCELED, INTERRUPTED, TERMINAL_STATES
from bridge.a2a.protocol.faults import A2AFault
from bridge.lifecycle.states import FINAL
from sidecar.base.errors import StoreError
from sidecar.base.exchange import Relayed, ResponseTap
from sidecar.base.failpoints import reach
from sidecar.base.records import AcceptedMessage, Caller, Json, ListPage, ListQuery, SendCall, Use
from sidecar.base.resources import memory
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.task_ids import is_named_for_another, journal_of
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.bindings import BindingCache
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.journals.notices import retryable, task_ended_error
from sidecar.runtime.journals.streams import StreamHub
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.requests.access import NOBODY, AccessControl
from sidecar.runtime.requests.bypass import Bypass, UnjournalledTaskService
from sidecar.runtime.requests.forwarding import Forwarder
from sidecar.runtime.requests.intake import Intake
from sidecar.runtime.requests.listing import TaskLister, page_cost
from sidecar.runtime.requests.push_configs import TaskPushConfigs
from sidecar.runtime.requests.reads import RequestStore, TaskQueries
from sidecar.runtime.sessions import OwnLease, PeerDirectory

CANCEL_ELSEWHERE_S = 5.0
MOMENT_S = 0.02
REMEMBERED_S = 1.0


class RuntimeTaskService:
    """The task operations that a front calls.

    Attributes:
        receivers: the tasks' webhook configurations.
        run_ids: see ``LocalAgent``.
    """

    def __init__(  # noqa: PLR0913
        self, env: Environment, lease: OwnLease, peers: PeerDirectory, store: RequestStore, hub: StreamHub,
        credentials: ClientCredentials, *, ownership: OwnerRegistry, bypass: Bypass, reading: TaskQueries,
        receivers: TaskPushConfigs, access: AccessControl, intake: Intake, forwarder: Forwarder,
        agent: LocalAgent, bindings: BindingCache,
    ) -> None:  # fmt: skip
        self._env, self._lease, self._peers = env, lease, peers
        self._store, self._hub, self._credentials = store, hub, credentials
        self._ownership, self._bypass, self._queries, self.receivers = ownership, bypass, reading, receivers
        self._access, self._intake, self._forwarder = access, intake, forwarder
        self._bindings, self._link, self.run_ids = bindings, agent.link, agent.run_ids
        self.tail, self.judges_answer = hub.tail, forwarder.judges_answer
        self.get = reading.get
        self.holder = reading.holder
        self.moved_to = reading.moved_to

    @property
    def stale(self) -> bool:
        """Whether reads may be stale, because another session may have taken over."""
        return self._queries.stale

    @property
    def may_bypass(self) -> bool:
        """Whether requests may bypass the journal now."""
        return self._bypass.open

    async def authorize(self, task_id: str, caller: Caller, headers: Mapping[str, str], use: Use) -> Caller:
        """See ``AccessControl.authorize``."""
        allowed = await self._access.authorize(task_id, caller, headers, use)
        if allowed.principal != NOBODY:
            self._intake.retries.note_read(task_id)
        return allowed

    async def locate(self, task_id: str, caller: Caller) -> str:
        """See ``TaskQueries.locate``. A parent may name its child by an alias."""
        return await self._queries.locate(await self._intake.child_task(task_id, caller), caller)

    async def takes_cursor(self, task_id: str) -> bool:
        """Returns whether a client's ``Last-Event-ID`` for this task is a position in its journal."""
        return not (await self._bindings.of(task_id, ended=False)).has_event_ids

    async def names_foreign_task(self, words: Iterable[str], caller: Caller) -> bool:
        """Returns whether one of the words is the id of another caller's task, even of a purged one."""
        for word in words:
            view = await self._store.view(await journal_of(self._store, word))
            if (
                view.principal != caller.principal
                if view
                else await is_named_for_another(self._store, word, caller)
            ):
                return True
        return False

    @property
    def _may_be_replaced(self) -> bool:
        """Whether other sidecars may continue this agent's tasks. Then the journal answers reads, marked stale."""
        return self._lease.lapsed and not self.may_bypass

    async def forward_get(
        self, task_id: str, public: str, caller: Caller, headers: Mapping[str, str], own: Relayed
    ) -> bool:
        """See ``Forwarder.get``."""
        if self._may_be_replaced:
            return False
        if is_shown := await self._forwarder.get(task_id, public, caller, headers, own):
            self._intake.retries.note_read(task_id)
        return is_shown

    async def forward_list(
        self, query: ListQuery, caller: Caller, headers: Mapping[str, str], own: Relayed
    ) -> bool:
        """See ``Forwarder.list``."""
        return not self._may_be_replaced and await self._store.once_started(
            lambda: self._forwarder.list(self._lease.group, query, caller, headers, own)
        )

    async def forward_cancel(
        self, task_id: str, params: Json, caller: Caller, headers: Mapping[str, str], own: Relayed
    ) -> bool:
        """See ``Forwarder.cancel``. The agent is not asked if the journal could not record its answer."""
        await self._in_reach(task_id)
        body = self._cancel_body(caller, params, headers)
        return await self._forwarder.cancel(task_id, params["id"], caller, headers, own, body)

    def note_bypass(self) -> None:
        """Counts a message that bypasses the journal."""
        self._env.observer.count("bypassed")

    async def bypassing(self, caller: Caller, headers: Mapping[str, str]) -> UnjournalledTaskService | None:
        """Returns the same operations for one request about a task without a journal; None at a gateway.

        Only the agent can answer such a request, so it waits for one that is being restarted.
        """
        if self._env.config.gateway:  # bad credentials must get the same answer as for a task that exists
            await self._access.check_credentials(caller.tenant, headers)
            return None
        agent, now = self._env.config.agent, self._env.clock.monotonic
        until = now() + (agent.hang_limit_s if self._env.is_supervised else agent.absent_timeout_s)
        while not self._link.ready and now() < until:  # noqa: ASYNC110 - readiness has no event
            await asyncio.sleep(MOMENT_S)
        return self._bypass.service(self.receivers, caller, headers)

    async def send(self, call: SendCall, tap: ResponseTap | None = None) -> AcceptedMessage:
        """Journals a message and starts its work. During a drain, another sidecar runs it."""
        if self._lease.is_stopping and not await self._peers.others_ready():
            text = "This sidecar is shutting down: send the message again to another sidecar."
            raise A2AFault("Internal", text, retryable("draining"))
        try:
            if call.continues:
                await self._in_reach(call.continues)
            else:
                await self._store.wait_started()
            await self._ownership.requirement.check()  # a cluster may have been reached only now
            without_webhook = await self.receivers.extract_config(call)
            if tap is not None and without_webhook.receiver is not None:
                tap.request = None  # it has the webhook, to which the agent would post too
            sent = await self._intake.send(without_webhook, tap)
        except StoreError as error:
            self._bypass.on_write_failure(error)
            raise
        reach("accept.before_answer")
        return sent

    async def answered(self, sent: AcceptedMessage) -> None:
        """Records that the response to a message was sent.

        No client waits for these records, so they are batched into one commit every ``MOMENT_S``. Until then the
        key is held in memory. If the process dies first, a repeat of the message attaches to the same answer.
        """
        loop, answered_keys = asyncio.get_running_loop(), self._intake.recently_answered
        answered_keys.add(sent.key)
        try:
            await asyncio.sleep(MOMENT_S - loop.time() % MOMENT_S)
            await self._ownership.answered(sent)
        finally:
            loop.call_later(REMEMBERED_S, answered_keys.discard, sent.key)

    async def snapshot(self, task_id: str, caller: Caller) -> tuple[int, bytes]:
        """Returns the position and the Task from which a subscription starts.

        Raises:
            A2AFault: the task is unknown or has ended.
        """
        seq, text, state = await self._queries.snapshot(task_id, caller)
        if state in TERMINAL_STATES:
            raise task_ended_error(task_id, state)
        return seq, text

    async def running(self, task_id: str) -> bool:
        """Returns whether the task is journalled, has not ended, and does not wait for its client."""
        view = await self._store.view(task_id)
        return view is not None and view.state not in FINAL and view.task_state not in INTERRUPTED

    async def list(self, query: ListQuery, caller: Caller, headers: Mapping[str, str]) -> ListPage:
        """Returns one page of the caller's tasks."""

        async def listed() -> ListPage:
            lister = TaskLister(
                self._env, self._lease.group, self._store, self._credentials, self._access, caller, headers
            )
            page = await memory.current().load(lambda: lister.page(query), page_cost)
            self._intake.retries.note_listed(view.task_id for view in page[0])
            return await self._queries.list(page, query)

        return await self._store.once_started(listed)

    async def cancel(self, task_id: str, caller: Caller, params: Json, headers: Mapping[str, str]) -> bytes:
        """Cancels the task and returns its final Task."""
        view = await self._queries.visible(task_id, caller, or_silent=True)  # as a child in a blocking call is
        if view.task_state in TERMINAL_STATES:
            raise _not_cancelable(task_id, view.task_state)
        await self._in_reach(task_id)
        body = self._cancel_body(caller, params, headers)
        accepted = await self._access.cancel_at_agent(task_id, headers, params.get("metadata"))
        try:
            ended = await self._ownership.cancel(task_id, body)
        except A2AFault:
            if not accepted:
                raise
            ended = False  # the agent has already reported the end
        if not ended:
            await self._ended_elsewhere(task_id, caller)
        _, task, state = await self._queries.snapshot(task_id, caller)
        if state != CANCELED:
            raise _not_cancelable(task_id, state)
        return task

    def _cancel_body(self, caller: Caller, params: Json, headers: Mapping[str, str]) -> Json:
        stored = self._credentials.headers_to_store(headers)
        return {"by": caller.principal, "metadata": params.get("metadata") or {}, **stored}

    async def _in_reach(self, task_id: str) -> None:
        store = self._store
        await store.once_started(lambda: store.in_reach(task_id))

    async def _ended_elsewhere(self, task_id: str, caller: Caller) -> None:
        # Read state and position together. A task that ended between two reads would be awaited in vain.
        after, _, state = await self._queries.snapshot(task_id, caller)
        if state in TERMINAL_STATES:
            return
        try:
            async with asyncio.timeout(CANCEL_ELSEWHERE_S):
                async for batch in self._hub.tail(task_id, after, past_questions=True):
                    if any(frame.ends for frame in batch):
                        return
        except TimeoutError:
            raise A2AFault("Internal", f"Task {task_id}: its owner has not canceled it yet; ask again.") from None


def _not_cancelable(task_id: str, state: str) -> A2AFault:
    return A2AFault("TaskNotCancelable", f"Task {task_id} is {state} and cannot be canceled", {"taskId": task_id})
