"""Assembles the objects that work on one owned handoff, and gives each the parts that it uses."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.journal import Entry
from bridge.lifecycle.handoff import Handoff
from sidecar.base.ports import Inbox, JournalStore, KeyValue, ReplicaCache, TaskCatalog
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.lookups import ContextLookup, redirect_first_message
from sidecar.runtime.agent_state.runs import Runs
from sidecar.runtime.agent_state.task_ids import TaskNames
from sidecar.runtime.agent_state.traces import TraceReservations
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.calls import RequestBuilder, TaskAgentClient
from sidecar.runtime.execution.downtime import DowntimeCheck
from sidecar.runtime.execution.driver import RunDriver
from sidecar.runtime.execution.endings import RunFinisher
from sidecar.runtime.execution.facts import LiveFacts
from sidecar.runtime.execution.operations import AgentOperations
from sidecar.runtime.execution.output import TaskOutput
from sidecar.runtime.execution.restore import ConversationRestorer
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.journals.journal import OwnedJournal
from sidecar.runtime.journals.streams import StreamHub
from sidecar.runtime.journals.views import ViewBuilder
from sidecar.runtime.ownership.owner import Owner
from sidecar.runtime.scheduling.backlog import Backlog
from sidecar.runtime.scheduling.scheduler import RunScheduler
from sidecar.runtime.sessions import OwnLease, PeerDirectory
from sidecar.runtime.workspace.turns import TaskWorkspace


class OwnerStore(TaskCatalog, Inbox, JournalStore, KeyValue, ReplicaCache, Protocol):
    """The store operations that the objects of an owned handoff use."""


@dataclass(frozen=True, slots=True)
class OwnerFactory:
    """Creates owners. It is never passed to the objects that it creates."""

    _env: Environment
    _lease: OwnLease
    _peers: PeerDirectory
    _agent: LocalAgent
    _scheduler: RunScheduler
    _store: OwnerStore
    _hub: StreamHub
    _credentials: ClientCredentials
    _lookup: ContextLookup
    _runs: Runs
    _traces: TraceReservations
    _names: TaskNames
    _sweep_requested: asyncio.Event
    backlog: Backlog

    def create(
        self, handoff: Handoff, entries: Sequence[Entry], shown: ShownOutput, viewer: ViewBuilder,
        on_idle: Callable[[Owner], None], *, claimed: bool,
    ) -> Owner:  # fmt: skip
        """Returns the owner of a handoff whose claim by this session is committed.

        ``on_idle`` is called when the owner stops driving the agent. With ``claimed``, the journal ends with the
        claim that this session has just made.
        """
        env, lease, peers, agent, store = self._env, self._lease, self._peers, self._agent, self._store
        credentials, lookup, background = self._credentials, self._lookup, BackgroundTasks()
        journal = OwnedJournal(env, lease, store, self._hub, handoff, handoff.fence)
        tenant = viewer.caller.tenant
        client = TaskAgentClient(
            env, agent, credentials, self._runs, self._traces, self._names, journal, tenant, background
        )
        if env.tracing is not None:
            parent = client.traceparent()
            journal.spans = env.tracing.task(handoff, parent, lambda: (viewer.context_id, viewer.fold.state))
            journal.spans.load(entries, claimed=claimed)
        workspace = None
        if env.config.saves_files:
            workspace = TaskWorkspace(env, agent.link, self._runs, store, lookup, journal, viewer)
        operations = AgentOperations(
            env, peers, agent, lookup, journal=journal, viewer=viewer, background=background, client=client,
            requests=RequestBuilder(env, agent, journal, shown),
            output=TaskOutput(env, store, self._hub, self._scheduler.reruns, journal, viewer),
            restorer=ConversationRestorer(env, agent, self._runs, store, lookup, journal, viewer.caller),
            downtime=DowntimeCheck(env, agent, store, journal), workspace=workspace,
        )  # fmt: skip
        redirect = partial(redirect_first_message, store, self._sweep_requested)
        driver = RunDriver(
            env, self._scheduler, journal=journal, agent=operations, background=background, store=store,
            facts=LiveFacts(env, lease, agent, handoff, shown, operations, self.backlog),
            endings=RunFinisher(
                env, lease, agent, store, journal=journal, viewer=viewer, redirect=redirect, backlog=self.backlog
            ),
        )  # fmt: skip
        if workspace is not None:
            workspace.give_way = driver.give_way
        return Owner(
            env, store, lookup.bindings, self._sweep_requested,
            journal=journal, viewer=viewer, driver=driver, background=background, on_idle=on_idle,
        )  # fmt: skip
