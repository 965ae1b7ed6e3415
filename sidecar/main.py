"""The composition root: wires the adapters together, runs them, and shuts them down.

``Sidecar.__init__`` shows how the components are connected.
"""

from __future__ import annotations

import asyncio
import gc
import hmac
import logging
import math
import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial
from typing import TYPE_CHECKING
from urllib.parse import urldefrag, urlsplit

import uvloop

from bridge.jsontext import parse
from bridge.lifecycle.handoff import Handoff
from bridge.protection import HOW_TO_ATTACH, NOT_ATTACHED
from sidecar import hook
from sidecar.base.config import WILDCARDS, Config, content_keys, peer_secrets
from sidecar.base.config.agent_variables import for_agent
from sidecar.base.config.keys import KeyRing, comment_warnings, names_ring
from sidecar.base.config.local_token import LocalToken
from sidecar.base.config.options import authority, is_loopback
from sidecar.base.errors import AgentExited, ConfigError, DeclaredLost, StoreError
from sidecar.base.net.egress import AllowList
from sidecar.base.net.hosts import only_known_hosts
from sidecar.base.net.server import REUSE_S, App, ClientLimits, Server, bind, server
from sidecar.base.ports import Store
from sidecar.base.records import Encryption, Session, TaskView
from sidecar.base.resources import memory
from sidecar.base.system.lineage import marked_as_agent
from sidecar.base.telemetry.context import PLAIN
from sidecar.base.telemetry.logs import configure
from sidecar.base.telemetry.metrics import Metrics
from sidecar.base.telemetry.tracing import tracing_of
from sidecar.base.util import background
from sidecar.base.util.host import disable_grpc_fork_handlers, trim_allocator, tune_allocator
from sidecar.cluster.opening import open_store_and_session
from sidecar.host.agent_side import sockets
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.host.agent_side.listeners import runs_as_this_user
from sidecar.launch import bundle
from sidecar.launch.attached import AttachListener, AttachServices, prepare_directory
from sidecar.launch.boundary import check_state_directory, prepare_user
from sidecar.launch.launcher import Launcher
from sidecar.launch.link import LaunchedLink
from sidecar.launch.pod_watch import PodWatch
from sidecar.launch.process import Exit
from sidecar.launch.supervision import Services
from sidecar.ops import readiness, stored_keys
from sidecar.ops.control import control_app, reviews_route
from sidecar.ops.drain import DrainOrder
from sidecar.ops.operators import Operators
from sidecar.ops.orders import CarryOut, ClusterEndpointDeps
from sidecar.ops.production import ProductionCheck
from sidecar.ops.readiness import Conditions, NotReady
from sidecar.ops.reviews import note_control_options
from sidecar.ops.web.deps import PEER_REQUEST, ClusterAccess, ConsoleDeps
from sidecar.ops.web.mount import LazyConsole
from sidecar.recorder.proxy.admission.attribution import Attribution
from sidecar.recorder.proxy.offline import OfflineRecorder
from sidecar.recorder.proxy.recorder import Recorder
from sidecar.recorder.proxy.routes import credential_hosts
from sidecar.recorder.proxy.server import ProxyServer
from sidecar.recorder.recording.driver import StepDrivers
from sidecar.recorder.recording.secrets import OutputSecrets
from sidecar.relay.agent import AgentSettings, GroupLink, GroupView, HttpAgentLink
from sidecar.relay.agent.address import loopback_port
from sidecar.relay.agent.gate import AgentGate
from sidecar.relay.agent.siblings import SiblingClient
from sidecar.relay.front import Front, FrontSettings
from sidecar.relay.front.auth import authenticator_of
from sidecar.relay.front.auth.authenticator import Authenticator
from sidecar.relay.front.auth.gateways import GatewayTokens
from sidecar.relay.front.exposure import Attached, ExposureGuard
from sidecar.relay.front.sidecars import with_inquiries, with_parent_probes
from sidecar.relay.front.signing import STRIPPED, SignaturePolicy, signatures_of
from sidecar.relay.push import HttpPushSender, Vault
from sidecar.relay.routing.endpoint import RouteEndpoint
from sidecar.relay.routing.gateway import RoutingRegistry
from sidecar.relay.routing.protocol import keys_of, session_url
from sidecar.runtime.agent_state import task_ids
from sidecar.runtime.agent_state.cards import CardStore, group_card_key
from sidecar.runtime.agent_state.inquiries import Inquiries
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.lookups import ContextLookup
from sidecar.runtime.agent_state.memo import MemoWriter
from sidecar.runtime.agent_state.runs import Runs
from sidecar.runtime.agent_state.task_ids import TaskNames
from sidecar.runtime.agent_state.traces import TraceReservations
from sidecar.runtime.agent_state.unrecorded import Sample
from sidecar.runtime.concurrency import BackgroundTasks, read_with_retry
from sidecar.runtime.environment import Environment, HostClock
from sidecar.runtime.execution.responses import unseal_response
from sidecar.runtime.journals.bindings import BindingCache
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.journals.journal import OwnedJournal
from sidecar.runtime.journals.streams import StreamHub
from sidecar.runtime.operators import alerts
from sidecar.runtime.operators.admin import OrderExecutor
from sidecar.runtime.operators.forks import Forks
from sidecar.runtime.operators.housekeeping import IdleTaskMonitor, Retention
from sidecar.runtime.outages import outlast_outage, waiting_out_outages
from sidecar.runtime.ownership.claim import Claimer
from sidecar.runtime.ownership.factory import OwnerFactory
from sidecar.runtime.ownership.lease import Drainer, LeaseRenewer
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.ownership.retries import Retries
from sidecar.runtime.recovery.dequeuer import Dequeuer
from sidecar.runtime.recovery.scanner import RecoveryScanner
from sidecar.runtime.recovery.survivors import Survivors
from sidecar.runtime.recovery.watchdog import AgentWatchdog
from sidecar.runtime.requests.access import AccessControl
from sidecar.runtime.requests.bypass import Bypass, StoreHealthCheck
from sidecar.runtime.requests.forwarding import Forwarder
from sidecar.runtime.requests.intake import Intake
from sidecar.runtime.requests.push_configs import TaskPushConfigs
from sidecar.runtime.requests.reads import TaskQueries
from sidecar.runtime.requirements import GroupRequirement
from sidecar.runtime.scheduling.backlog import Backlog
from sidecar.runtime.scheduling.scheduler import AgentSlots, RunScheduler
from sidecar.runtime.service import RuntimeTaskService
from sidecar.runtime.sessions import OwnLease, PeerDirectory
from sidecar.runtime.workspace.relaunch import restore_before_launch
from sidecar.store.backends import backend_for, disk_watch, postgres_backend
from sidecar.worker.api.http import WorkerApi

if TYPE_CHECKING:
    from sidecar.cluster.node import Cluster

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Tuning of the garbage collector and of malloc, so that freed memory returns to the operating system.
#
# After glibc frees one large block, it serves blocks of that size from the heap, where small blocks fragment it.
# Untuned, a few large request bodies add 25 MB permanently, which looks like a leak.


COLLECT_AFTER = (20_000, 1, 1)
"""The garbage collector's thresholds (see ``gc.set_threshold``).

A streamed event allocates a dozen containers and no cycle. At the default of 700, collection takes a quarter of a
stream's time. But each finished task is a cycle of about 350 containers, which has often reached the oldest
generation. If thousands of those wait for a collection, the few records that outlive them pin their pages.
"""

LARGE_BYTES = 1 << 20
"""Blocks of this size or more are allocated with mmap, and return to the system as soon as they are freed."""

TRIM_EVERY_S = 10.0
"""The interval between calls of ``trim``. Without them, free pages pile up: 4 MB in five minutes of mixed load."""

TRIM_SHARE, CONTENDED_TRIM_SHARE = 0.002, 0.05
"""The largest share of the process's time that trimming may take: normally, and while work waits for memory."""


def tune_memory() -> None:
    """Configures the collector and malloc. Call it after all imports and before serving."""
    gc.freeze()  # exclude imported objects from future collections
    gc.set_threshold(*COLLECT_AFTER)
    gc.enable()
    tune_allocator(LARGE_BYTES)


def trim() -> None:
    """Collects garbage and returns free pages to the operating system."""
    gc.collect()  # the thresholds count allocations, not bytes, so a few cycles can hold megabytes for minutes
    trim_allocator()


async def trim_forever() -> None:
    """Calls ``trim`` periodically, and sooner while work waits for memory that may only look used."""
    took_s, waited_s = 0.0, 0
    while True:
        await asyncio.sleep(1)
        waited_s += 1
        contended = memory.budget.contended
        if waited_s >= (took_s / CONTENDED_TRIM_SHARE if contended else max(TRIM_EVERY_S, took_s / TRIM_SHARE)):
            began = time.thread_time()
            trim()
            took_s, waited_s = time.thread_time() - began, 0


# -----------------------------------------------------------------------------------------------------------------
# Wiring, startup and shutdown.


SWITCH_INTERVAL_S = 0.0005
CLOSE_PART_S = 5.0


class Sidecar:
    """The connected components of one sidecar.

    Args:
        store: an open store.
        session: this process's session, registered in the store.
        cluster: the peers, if there are any.
        signatures: how to treat the signatures of the agent's card.
        follows_host: the public URL is the default one; see ``FrontSettings``.
        authenticator: identifies callers, if the sidecar does that itself.
        agent_side: the one that the proxy uses.
    """

    def __init__(  # noqa: PLR0913
        self, config: Config, store: Store, session: Session, metrics: Metrics, cluster: Cluster | None = None,
        signatures: SignaturePolicy = STRIPPED, *, follows_host: bool = False,
        authenticator: Authenticator | None = None, agent_side: AgentSideClient | None = None,
    ) -> None:  # fmt: skip
        self.config, self.store, self.session, self.metrics, self.cluster = (
            config,
            store,
            session,
            metrics,
            cluster,
        )
        self.keys, self._authenticator = _key_ring(config, session.session), authenticator
        self.name_keys, self._request_keys = names_ring(config, self.keys), self.keys.for_requests()
        self._proxy_session = session.session  # at a gateway, that of the sidecar to which it proxies
        gateway_tokens = GatewayTokens(self._gateway_keys)
        self.agent_side = agent_side or AgentSideClient(config.agent_user)
        self.link = self._link(config, gateway_tokens)
        vault = Vault(self.keys)
        self.push_sender = HttpPushSender(vault, AllowList.parse(config.push.allow), config.push.timeout_s)
        self.tracing = tracing_of(os.environ, config.name, lambda: self.link.card)
        self.env = Environment(config, HostClock(), metrics, self.tracing, self.agent_side)
        directory_of = config.workspace.name_for if config.saves_files else None
        self.scheduler = RunScheduler(AgentSlots(config.max_running, directory_of, self.group_label))
        self.client_limits = _limit_memory(config, self.scheduler, metrics)
        self.siblings = SiblingClient(AgentSettings.from_config(config, to_sidecars=True))
        self._wire_ownership()
        self._wire_requests()
        self.exposure = self._exposure_guard() if config.exposed else None
        settings = FrontSettings.from_config(
            config, signatures, authenticator, gateway_tokens, follows_host=follows_host
        )
        settings = replace(
            settings, check_requirement=self.requirement.check, exposure=self.exposure, tracing=self.tracing,
            clients=self.client_limits,
        )  # fmt: skip
        if isinstance(self.link, LaunchedLink):
            settings = replace(settings, lacks_card=self.link.lacks_card, look_for_card=self.link.look_for_card)
        self.front = Front(self.tasks, AgentGate(self.link), settings, self.metrics)
        description = "transactions that this process has committed; each is one fsync"
        self.metrics.watch("store_commits_total", description, lambda: store.commits)
        description = "failovers of the database that this process has found to have lost acknowledged commits"
        self.metrics.watch("store_rewinds_total", description, lambda: store.rewinds)
        description = "background tasks that ended with an unexpected error; the log has each traceback"
        self.metrics.watch("background_failures_total", description, background.failures)
        self.metrics.watch("ready", "1 if /readyz answers 200", lambda: not self.reasons_not_ready())
        self.metrics.watch("tasks_running", "tasks at work at this sidecar's agent", lambda: self.scheduler.load)
        self.idle = IdleTaskMonitor(self.env, self.lease, self.peers, store, self.ownership.owners)
        self.disk = disk_watch(cluster.store.local if cluster else store, config.store.bytes_max)
        self.reviews = alerts.ReviewMonitor(self.env, cluster.store.local if cluster else store)
        report = cluster.report if cluster else None
        for part in (self.link, self.idle, self.reviews, self.backlog, report, self.disk):
            for gauge in part.gauges() if part is not None else ():
                self.metrics.watch(*gauge)
        # An order does not wait for open responses: they need no agent, and the signal's drain waits for them.
        self.drain_order = DrainOrder(partial(self.drainer.drain, lambda: 0))
        if cluster is None:
            self.worker_api = WorkerApi(config.store.url)
        else:
            from sidecar.cluster.workers import ClusterWorkStore  # noqa: PLC0415

            self.worker_api = WorkerApi(ClusterWorkStore(self.lease, self.peers, cluster))
        self.jobs = BackgroundTasks()
        store.on_change(self._store_changed)
        store.sessions.on_death(self.sweep_requested.set)

    def _wire_ownership(self) -> None:
        """Creates the parts that own tasks, run them at the agent and recover them."""
        env, store, link, scheduler = self.env, self.store, self.link, self.scheduler
        lease = self.lease = OwnLease(env, self.session.session)
        peers = self.peers = PeerDirectory(env, lease, store.sessions)
        agent = self.agent = LocalAgent(env, link)
        hub = self.hub = StreamHub(store.cached_entries, store.watch, partial(unseal_response, self.push_sender))
        claimer = self.claimer = Claimer(env, lease, agent, store)
        self.credentials = ClientCredentials(env, self.push_sender, link)
        waiting = store if self.config.observes else waiting_out_outages(store, lease)
        # With ``bypass``, a call of no task must go out while the store is down.
        self._store_for_calls = store if self.config.store.on_failure == "bypass" else waiting
        self.steps = StepDrivers(env, waiting, self.push_sender, lambda: agent.process.own_writes)
        self.sweep_requested = asyncio.Event()
        steps = self.steps
        self.runs = Runs(
            steps.may_end_turn, OutputSecrets(steps), steps.server_ids, steps.resumes, steps.retries_message
        )
        self.traces = TraceReservations(env, lease, agent, self._store_for_calls, self.runs)
        self._bindings = BindingCache(waiting)
        lookup = ContextLookup(env, agent, waiting, self._bindings, self._visible_tasks)
        slots, lane_keys = scheduler.slots, partial(self.keys.derive, "queue lanes")
        slots.on_room = self.sweep_requested.set
        self.backlog = Backlog(env, lease, store, slots, self.credentials, self._check_credentials, lane_keys)
        factory = OwnerFactory(
            env, lease, peers, agent, scheduler, waiting, hub, self.credentials, lookup, self.runs, self.traces,
            TaskNames(env, peers, store), self.sweep_requested, self.backlog,
        )  # fmt: skip
        self.requirement = GroupRequirement(self.config, store, self._requirement_keys, lambda: lease.group)
        if self.cluster is not None:
            self.cluster.share(self.requirement)
        parts = (env, lease, peers, link, store, hub, self.push_sender, claimer, factory, self.requirement)
        self.ownership = RoutingRegistry(*parts, self.keys) if self.config.gateway else OwnerRegistry(*parts)
        self.cards = CardStore(env, lease, link, store)
        self.lease_renewer = LeaseRenewer(
            env, lease, peers, link, scheduler, store.sessions, self.session, self.ownership
        )
        self.drainer = Drainer(env, lease, peers, link, self.ownership, self.lease_renewer)
        self.supervisor = RecoveryScanner(
            env, lease, peers, agent, store, self.sweep_requested, claimer, self.ownership
        )
        survivors = Survivors(env, lease, agent, store, slots, self.credentials)
        slots.on_given_up, slots.on_superseded = survivors.add_given_up, survivors.add_superseded
        agent.openings.on_left = survivors.add_unnamed
        self.dequeuer = Dequeuer(
            env, lease, peers, link, store, self.backlog, survivors, self.supervisor.take_queued
        )
        self.hang_watch = AgentWatchdog(env, agent, self.ownership.owners)
        if isinstance(link, HttpAgentLink) and not self.config.has_keeper:
            link.watch_work(self.ownership.owners.have_runs_at_agent)

    def _wire_requests(self) -> None:
        """Creates the parts that serve clients' requests."""
        env, lease, agent, link, store = self.env, self.lease, self.agent, self.link, self.store
        credentials, claimer, ownership = self.credentials, self.claimer, self.ownership
        self.store_watch = StoreHealthCheck(store.check_writable)
        self.bypass = Bypass(env, link, store, self.store_watch, self._write_obstacle)
        self.inquiries = Inquiries(
            env, lease, self.peers, agent, self.siblings.post, self.push_sender, Vault(self._request_keys),
            lambda key: Vault(KeyRing([key])),
        )  # fmt: skip
        access = self._access = AccessControl(env, link, store, credentials, ownership, self.inquiries)
        self.forks = Forks(env, lease, self.peers, store, credentials, claimer, ownership)
        reading = TaskQueries(env, lease, store, ownership)
        receivers = TaskPushConfigs(env, link, store, self.hub, self.push_sender, ownership, reading)
        keys, sweep = partial(self.keys.derive, "equal messages"), self.supervisor.scan_all
        retries = Retries(env, lease, self.peers, store, credentials, ownership, keys, sweep)
        intake = Intake(
            env, lease, agent, store, credentials, claimer, ownership, reading, receivers, access, retries
        )
        forwarder = Forwarder(agent, store, self.hub, credentials, self._bindings, ownership, reading, access)
        self.tasks = RuntimeTaskService(
            env, lease, self.peers, store, self.hub, credentials,
            ownership=ownership, bypass=self.bypass, reading=reading, receivers=receivers, access=access,
            intake=intake, forwarder=forwarder, agent=agent, bindings=self._bindings,
        )  # fmt: skip

    async def _visible_tasks(self, views: Sequence[TaskView], handoff: Handoff, asks: bool) -> list[TaskView]:
        # Access control reads the owners, whose runs ask it in turn, so it is created after them.
        return await outlast_outage(self.lease, self._access.related, views, handoff, asks)

    async def _check_credentials(self, tenant: str, headers: Mapping[str, str]) -> None:
        await self._access.check_credentials(tenant, headers)

    def _link(self, config: Config, gateway_tokens: GatewayTokens) -> HttpAgentLink | GroupLink:
        settings = AgentSettings.from_config(config)
        if config.gateway:
            settings = replace(settings, vouch=gateway_tokens.vouch)
            return GroupLink(self._group_view, settings, self._agent_changed)
        if config.has_keeper:
            return LaunchedLink(config, self.agent_side, self._agent_changed)
        return HttpAgentLink(config.agent.url, settings, self._agent_changed)

    def _exposure_guard(self) -> ExposureGuard:
        link, attached = self.link, None
        if isinstance(link, LaunchedLink) and self.config.attaches:
            attached = Attached(
                lambda: link.side.namespace is not None, link.served_subnets, self.requirement.needs_certificates
            )
        return ExposureGuard(self.config, link.refuses_anonymous, self.store, attached)

    def sample_sockets(self) -> Sample:
        """Returns the local agent's connections. It blocks."""
        side, url = self.agent_side, self.config.agent.url
        port = loopback_port(url) if url else None
        return Sample(*side.call(sockets.sample, side.tree, port, self.link.refused_at, self._own_ports))

    @cached_property
    def _own_ports(self) -> frozenset[int]:
        return sockets.own_ports()

    def reasons_not_ready(self) -> list[NotReady]:
        """Returns the reasons why clients should not be routed here (``ops.control.HealthSource``)."""
        config, lease, cluster = self.config, self.lease, self.cluster
        issuer = (self._authenticator and self._authenticator.problem) or ""
        card = self.front.problem or ""
        now = Conditions(
            "gateway" if config.gateway else "launcher" if config.has_keeper else "sidecar", self.link.reason,
            "" if card == issuer else card, issuer, self.requirement.problem,
            self.exposure.problem if self.exposure else "", lease.draining, lease.name if lease.superseded else "",
        )  # fmt: skip
        if not self.bypass.reason:  # still ready in bypass mode; ``warnings`` reports it
            lapsed = "it has lapsed, because this process or its store was too slow" if lease.lapsed else ""
            now = now._replace(renewal=self.lease_renewer.problem or lapsed, store=self.store_watch.problem)
            now = now._replace(counting=self.dequeuer.is_starting)
            if cluster is not None:
                now = now._replace(cluster=cluster.problem, peers=cluster.peers.remedies())
        return readiness.reasons(now)

    def _write_obstacle(self) -> str:
        """Returns the reason why no task can start although the store is writable, or ""."""
        if self.cluster is not None and self.cluster.problem:
            return self.cluster.problem
        return "the session has lapsed and cannot be renewed" if self.lease.lapsed else ""

    def warnings(self) -> list[str]:
        """Returns the conditions that degrade a sidecar without making it unready (``HealthSource``)."""
        found = [f"messages go to the agent unjournalled: {reason}"] if (reason := self.bypass.reason) else []
        found += filter(None, [self.requirement.operators_problem] if self.config.control_port else [])
        found += [f"{NOT_ATTACHED}; {HOW_TO_ATTACH}"] if self.agent_side.is_unattached else []
        return found + (self.disk.warnings if self.disk else [])

    def production_check(self, proxy: ProxyServer | None) -> ProductionCheck:
        """Creates the check behind ``doctor --production``."""
        config, side = self.config, self.agent_side

        async def replicas() -> int:
            rows = await self.peers.live_sessions()
            return sum(row.group == self.lease.group and row.ready and not row.draining for row in rows)

        def shares_user() -> bool:
            if self.env.is_supervised:
                return not (side.container or side.user.is_other or side.uid != os.geteuid())
            return bool(config.agent.url) and runs_as_this_user(loopback_port(config.agent.url))

        return ProductionCheck(
            config, self.reasons_not_ready, replicas, self.metrics, shares_user, lambda: side.is_unattached,
            proxy.unprotected.hook_failures if proxy else {},
        )  # fmt: skip

    async def load_card(self) -> None:
        """Loads the stored card, and tells the link whether it must wait for one."""
        await self.cards.load()
        if isinstance(self.link, HttpAgentLink):
            self.link.may_lack_card = await self.cards.may_lack_card()

    def orders(self) -> CarryOut:
        """Creates the handler for operators' orders about tasks."""
        erase = self.cluster.erasing.erase if self.cluster is not None else self.store.erase
        executor = OrderExecutor(
            self.peers, self.store, self.credentials, self.ownership, self.tasks, self.supervisor.scan_all, erase,
            self.forks, self.env.config.workspace.state_path,
        )  # fmt: skip
        return partial(self.worker_api.carry_out, self.store, executor.carry_out)

    def console(self, operators: Operators) -> LazyConsole:
        """Creates the web console, and lets the consoles of peers list this host's tasks."""
        config, cluster = self.config, self.cluster
        deps = ConsoleDeps(config, operators, self.orders(), self.worker_api.order_work, config.name)
        if cluster is None:
            return LazyConsole(deps)
        access = ClusterAccess(
            cluster.report.build_report, cluster.dead_sessions, self.store.entries,
            partial(task_ids.journal_of, self.store), cluster.query_other_voters,
        )  # fmt: skip
        console = LazyConsole(deps._replace(cluster=access))
        cluster.extensions[PEER_REQUEST] = console.answer_peer
        return console

    def notifier(self, console: str) -> alerts.Notifier | None:
        """Creates the part that posts to ``--notify``, with links to this console."""
        cluster, url = self.cluster, self.config.notify
        if not url:
            return None
        notifier = alerts.Notifier(
            self.env, self.lease, self.peers, cluster.store.local if cluster else self.store, self.reviews.reviews,
            post=partial(self.push_sender.post_to_operators, url), console=console,
            ask_peers=partial(cluster.query_other_voters, alerts.PEER_REQUEST, always=True) if cluster else None,
        )  # fmt: skip
        if cluster is not None:
            cluster.extensions[alerts.PEER_REQUEST] = notifier.answer_peer
        return notifier

    def recorder(self) -> Recorder:
        """Creates the handler for the agent's calls to models and tools."""
        env, lease, store = self.env, self.lease, self._store_for_calls
        attribution = Attribution(env, lease, self.agent, store, self.credentials, self.runs, self.traces)

        async def journal_of(task: str) -> OwnedJournal | None:
            owner = await outlast_outage(lease, self.ownership.own, task)
            return None if owner is None else owner.journal

        recorder = (OfflineRecorder if self.config.offline else Recorder)(
            env, lease, self.link, store, attribution, steps=self.steps, journal_of=journal_of,
            sender=self.push_sender, issuers=credential_hosts(os.environ),
            digest_keys=self.keys.derive("recorded credentials") if self.config.shares_key else [b"no shared key"],
        )  # fmt: skip
        self.runs.uses = recorder.gate
        return recorder

    def group_label(self) -> str:
        """Returns a name that only sidecars of this group and key have, or "" before the group is known."""
        group = self.lease.group.encode()
        return hmac.digest(self.name_keys.derive("group label")[0], group, "sha256").hex()[:32] if group else ""

    def a2a_app(self, announced_url: str) -> App:
        """Returns the application for the A2A port: the front, and the routes for other sidecars."""
        config = self.config
        # A message that bypassed the journal would not be recognised when its parent sends it again.
        app = (
            self.front if config.store.on_failure == "bypass" else with_parent_probes(self.front, self.group_label)
        )
        app = only_known_hosts(app, config.host_names)
        app = with_inquiries(app, self.inquiries.answer) if config.auth.mode == "agent" else app
        keys = partial(keys_of, announced_url, self._request_keys)
        return RouteEndpoint(
            app, self.env, self.lease, self.link, self.scheduler, self.store, self.claimer, self.ownership, keys
        )

    @property
    def tasks_at_work(self) -> int:
        """The number of tasks that are running at the agent."""
        return sum(owner.working for owner in self.ownership.owners.values())

    async def drain(self, clients: Server) -> None:
        """Hands over this sidecar's tasks while it continues to serve reads.

        A gateway also moves its clients' connections to other gateways, without failing a request. Closing an idle
        connection can cross a request, so after a drain order it leaves that to the client or the usual timeout.
        """
        if not self.config.gateway:
            await self.drainer.drain(lambda: self.front.open_responses)
            return
        self.front.grpc.leave(self.config.drain_s)
        idle_s = math.inf if self.lease.draining else REUSE_S
        await self.drainer.drain(lambda: self.front.open_responses or clients.in_use(idle_s))
        clients.close_idle()

    async def _group_view(self) -> GroupView:
        """Returns a gateway's view of its group: the card and a ready member's URL.

        If no group is configured and the store has exactly one, the gateway adopts it.
        """
        lease = self.lease
        others = [row for row in await self.peers.live_sessions() if row.group and row.session != lease.session]
        groups, problem = {row.group for row in others}, ""
        if not self.config.group and lease.group not in groups:
            # The group has no live member. The cards that earlier members stored are enough to serve reads.
            known = groups or ({lease.group} if lease.group else await self.store.value_names(group_card_key("")))
            lease.group = min(known) if len(known) == 1 else lease.group
            if len(known) > 1 and not lease.group:
                problem = f"the store has several groups ({', '.join(sorted(known))}): give --group"
        card = await self.store.get_value(group_card_key(lease.group)) if lease.group else None
        ready = (row for row in others if row.group == lease.group and row.ready and not row.draining)
        url, self._proxy_session = min(((row.url, row.session) for row in ready), default=("", lease.session))
        requirement, parsed = self.requirement, parse(card) if card else None
        if parsed is not None and parsed != self.link.card:  # its sidecar has declared before it stored the card
            await requirement.refresh(requery_peers=self.link.card is None)
        return GroupView(parsed, urldefrag(url).url, problem)

    def _requirement_keys(self) -> tuple[bytes, ...]:
        """Returns the keys of proofs. Peers without a secret are on one host, and trust each other."""
        return (self.keys if self.config.shares_key else KeyRing(["no secret"])).derive("requirements")

    async def _keep_card(self) -> None:
        with suppress(StoreError):
            await self.requirement.refresh()  # first, because a gateway serves once it has the card
        await self.cards.save()

    def _gateway_keys(self) -> tuple[bytes, ...]:
        """Returns the keys of gateways' tokens. Peers without a secret use the receiver's session nonce."""
        ring = self._request_keys if self.config.shares_key else KeyRing([self._proxy_session])
        return ring.derive("gateway tokens")

    def _agent_changed(self) -> None:
        self.cards.was_read()
        self.requirement.group_changed()
        self.front.grpc.on_card_change()
        if self.exposure is not None:
            self.exposure.agent_changed()
        if self.link.ready:
            self.jobs.start(self._keep_card())
            self.scheduler.slots.changed.set()
        self.lease_renewer.renew_now()
        self.supervisor.scan_all()
        self.scheduler.slots.changed.set()

    def _store_changed(self, tasks: frozenset[str] | None, urgent: bool) -> None:
        self.hub.wake(tasks)
        if urgent:
            self.sweep_requested.set()
            self.scheduler.slots.changed.set()


def _limit_memory(config: Config, scheduler: RunScheduler, metrics: Metrics) -> ClientLimits:
    """Configures the memory budget and its metrics, and returns the limits on clients."""
    budget, front, observer = memory.budget, config.front, metrics
    if (limit := memory.effective_limit(config.memory.bytes_max)) < config.memory.bytes_max:
        log.info("the cgroup's memory limit lowers the memory budget to %d MiB", limit >> 20)
    budget.configure(
        limit, config.memory.wait_s, memory.resident_meter(), lambda: not scheduler.load,
        lambda: observer.count("memory.refusals"),
    )  # fmt: skip
    metrics.watch("memory_budget_bytes", "size of the memory budget", lambda: budget.limit)
    metrics.watch("memory_reserved_bytes", "memory reserved by operations in progress", lambda: budget.reserved)
    metrics.watch("memory_used_bytes", "memory reserved or resident, whichever is more", lambda: budget.used)
    metrics.watch("memory_waiting", "operations that wait for room in the memory budget", lambda: budget.waiting)
    metrics.watch("memory_reruns_waiting", "re-runs that wait for memory", lambda: scheduler.reruns.waiting)
    return ClientLimits(
        front.connections_max, front.body_timeout_s, front.reader_timeout_s,
        lambda reason: observer.count("connections_dropped", reason=reason),
    )  # fmt: skip


def _key_ring(config: Config, session: str) -> KeyRing:
    for warning in comment_warnings(config):
        log.warning("%s", warning)
    if not config.store.remote:
        ring = KeyRing.from_config(config, config.store_path.with_name(f"{config.store_path.name}-key"))
        with suppress(ConfigError):  # its first use reports the problem
            ring.derive("start")  # creates the key file now, because the disk may be full later
        return ring
    if stored := postgres_backend().stored_keys(config.store.url):
        log.warning(
            "the key that encrypts clients' credentials is kept in the database, so a dump reveals them; move it "
            "out with dhp-sidecar migrate --secret-key-file FILE"
        )
        if {*stored} <= {*stored_keys.keys_in(config.secret_key_file)}:
            postgres_backend().put_value(config.store.url, stored_keys.HAS_KEY + session, "yes")
    return KeyRing.from_config(config, None, stored)


async def _prepare_encryption(config: Config) -> None:
    content_keys.use_file(config.secret_key_file)
    if config.encrypt_content:
        from sidecar.cluster import encryption  # noqa: PLC0415

        if await encryption.turn_on(config):
            log.warning("the store is encrypted from now on; %s", encryption.KEEP_THE_KEY)
        if backend_for(config.store.url).encryption(config.store.url) is Encryption.PARTIAL:
            log.warning("the store's earlier content is still in clear; run dhp-sidecar migrate --encrypt-content")


async def serve(  # noqa: PLR0915
    config: Config, test: Callable[[Sidecar, OfflineRecorder], Coroutine[None, None, None]] | None = None
) -> int:
    """Runs the sidecar until SIGTERM or SIGINT, or with ``config.offline`` until ``test`` has ended.

    Returns:
        The process's exit status.
    """
    log.info("sidecar %s is starting, store %s", config.name, config.store_shown)
    disable_grpc_fork_handlers()
    signatures = signatures_of(config.front)  # first, so that a bad key leaves nothing open
    authenticator = authenticator_of(config.auth)
    prepare_user(config)
    check_state_directory(config)
    if config.attaches:
        prepare_directory(config)
    secrets = [each.decode() for each in peer_secrets(config)]
    operators = Operators(config.operator_token_file, secrets, config.agent_user.uid, attaches=config.attaches)
    listener = bind(config.host, config.port, "the A2A server")
    control = _bind_or_move(config, "control_port", "the control server") if config.control_port else None
    if config.grpc_port and not {"grpc_port", "public_grpc"} & config.explicit:
        with _bind_or_move(config, "grpc_port", "the gRPC side") as probe:  # opened later, if the card offers gRPC
            config = replace(config, grpc_port=probe.getsockname()[1])
    bound = replace(config, control_port=control.getsockname()[1]) if control else config
    agent_side = AgentSideClient(config.agent_user)
    proxy = ProxyServer(bound, os.environ, agent_side) if config.recording else None
    port, metrics = listener.getsockname()[1], Metrics()
    own_url, follows_host = f"{config.tls.scheme('a2a')}://{authority(config.host, port)}", not config.public_url
    config = replace(config, port=port, public_url=config.public_url or own_url)
    await _prepare_encryption(config)
    peers = bind(config.peer_host, config.peer_port, "the peer server") if config.peer_urls else None
    announced = replace(config, public_url=await session_url(config, listener))
    store, session, cluster = await open_store_and_session(announced, metrics, HostClock(), peers)
    configure(config.log, sidecar=config.name, session=session.session)
    sidecar = Sidecar(
        config, store, session, metrics, cluster, signatures, follows_host=follows_host,
        authenticator=authenticator, agent_side=agent_side,
    )  # fmt: skip
    await asyncio.gather(sidecar.load_card(), *([sidecar.disk.start()] if sidecar.disk else ()))
    await asyncio.gather(read_with_retry(sidecar.requirement.load), sidecar.reviews.reviews.refresh())
    operators.unmet = lambda: sidecar.requirement.operators_problem
    console = sidecar.console(operators)
    notifier = sidecar.notifier(_console_url(config, control))
    listen = partial(server, limits=sidecar.client_limits)
    clients = listen(sidecar.a2a_app(announced.public_url), config.tls_of("a2a"))
    clients.is_leaving = lambda: sidecar.lease.draining
    servers = [(clients, listener)]
    await note_control_options(store, bound)
    if control is not None:
        token = LocalToken.for_listener(config, control.getsockname(), os.environ)
        operators.use_local_token(token, lambda: sidecar.requirement.authenticates)
        cluster_deps = ClusterEndpointDeps(cluster.report.build_report, cluster.change) if cluster else None
        routes = [*sidecar.drain_order.routes(operators), *console.routes(), *sidecar.worker_api.routes(operators)]
        routes += sidecar.production_check(proxy).routes(operators)
        routes.append(reviews_route(bound, operators))
        app = control_app(
            sidecar, metrics, sidecar.orders(), operators, cluster_deps, insecure=config.insecure, routes=routes
        )
        names = (*config.host_names, config.console_url)
        servers.append((listen(only_known_hosts(app, names), config.tls_of("control")), control))
    loop = asyncio.get_running_loop()
    stop, stop_now = asyncio.Event(), asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, _on_signal, stop, stop_now)
    supervisor, on_forwarded = sidecar.supervisor, sidecar.supervisor.inbox_consumer.accept_forwarded
    greet = partial(_greet, config, control, operators, proxy)
    keepers = _keepers(config, sidecar, proxy, greet)
    pod = _watch_shutdown(sidecar, stop)
    launcher = keepers if isinstance(keepers, Launcher) else None
    recorder = sidecar.recorder() if proxy else None
    work = [
        loop.create_task(each)
        for each in (
            sidecar.link.run_forever(), sidecar.lease_renewer.run_forever(), supervisor.run_forever(),
            Retention(sidecar.env, store).run_forever(), sidecar.idle.run_forever(), trim_forever(),
            sidecar.store_watch.run_forever(), sidecar.hang_watch.run_forever(), sidecar.front.grpc.run_forever(),
            sidecar.drain_order.run_forever(), sidecar.requirement.run_forever(), sidecar.dequeuer.run_forever(),
            sidecar.agent.unrecorded.run_forever(sidecar.sample_sockets),
            *((cluster.run(on_forwarded, supervisor.catch_up, supervisor.move),) if cluster else ()),
            *(each.run_forever() for each in (sidecar.reviews, notifier, pod) if each),
            *(each.run_forever() for each in (authenticator, sidecar.exposure, sidecar.disk, keepers) if each),
            *((proxy.run_forever(recorder),) if proxy and recorder else ()),
            *((test(sidecar, recorder),) if test and isinstance(recorder, OfflineRecorder) else ()),
            *(each.serve([socket]) for each, socket in servers),
        )
    ]  # fmt: skip
    group_label = f"group {config.group}" if config.group else "the store's only group"
    log.info(
        "sidecar %s serves %s for %s", config.name, config.public_url,
        f"the agent at {sidecar.link.endpoint}" if not config.gateway else f"{group_label}, as a gateway",
        extra={"session": session.session, "port": port, "group": config.group or "auto-detected",
               "control_port": control.getsockname()[1] if control else "off"},
    )  # fmt: skip
    if keepers is None:
        greet()
    _warn_of_clear_text(config)
    _warn_of_idle_cap(config)
    stops = [loop.create_task(each.wait()) for each in (stop, pod and pod.stopping) if each]
    done, _ = await asyncio.wait([*work, *stops], return_when=asyncio.FIRST_COMPLETED)
    failed = [task for task in done if not task.cancelled() and task.exception()]
    for task in failed:
        if isinstance(fault := task.exception(), DeclaredLost | ConfigError):
            log.critical("%s", fault, extra={"why": fault.code})
        elif not isinstance(fault, AgentExited):
            log.critical("a component of the sidecar failed; shutting down", exc_info=fault)
    for task in {*work} - done:  # a component may also fail during the drain
        task.add_done_callback(partial(background.report, expected=(AgentExited,)))
    await _wind_down(sidecar, clients, launcher, stop_now, drain=not failed)
    await _close(sidecar, console, [each for each, _ in servers], work, at_once=stop_now.is_set())
    operators.close()
    if launcher is not None:
        await launcher.stop(stop_now)
    log.info("sidecar %s stopped", config.name, extra={"session": session.session})
    if failed and isinstance(fault := failed[0].exception(), ConfigError | AgentExited):
        raise fault
    return await pod.leave() if pod and not failed else int(bool(failed))


def _watch_shutdown(sidecar: Sidecar, stop: asyncio.Event) -> PodWatch | None:
    """Connects the signs of a shutdown. Returns the watch of the network's holder, if there may be one."""
    shutdown = sidecar.env.shutdown
    shutdown.is_draining = lambda: sidecar.lease.draining
    if not (sidecar.config.attaches and bundle.is_built()):
        return None
    pod = PodWatch(stop, sidecar.drainer.hurry)
    shutdown.is_cut_off = pod.network.is_cut_off
    return pod


async def _wind_down(
    sidecar: Sidecar, clients: Server, launcher: Launcher | None, at_once: asyncio.Event, *, drain: bool
) -> None:
    """Drains, and then stops a launched agent if it is idle, so that its last calls still pass the proxy.

    A busy agent is stopped after the sidecar has closed: it may fail its tasks as it stops, and they must stay
    open for the next start.
    """
    if launcher is not None:
        launcher.stop_restarting()
    if drain:
        if working := sidecar.tasks_at_work:
            template = "stopping: %d running task(s) get up to %g s; a second signal stops at once"
            log.info(template, working, sidecar.config.drain_s, extra=PLAIN)
        try:
            await background.finishes_before(sidecar.drain(clients), at_once.wait())
        except Exception:
            log.exception("draining failed; shutting down anyway")
    if launcher is not None and not sidecar.tasks_at_work:
        await launcher.stop(at_once)


def _bind_or_move(config: Config, option: str, purpose: str) -> socket.socket:
    """Listens on an option's port, or on a free one if that port is only the default and is taken."""
    try:
        return bind(config.host, getattr(config, option), purpose)
    except ConfigError:
        if option in config.explicit:
            raise
    listener = bind(config.host, 0, purpose)
    if option == "control_port":  # the card tells clients the gRPC port, but commands assume this one
        template = "port %d is taken, so %s uses another; give commands such as drain --control-port %d"
        log.warning(template, config.control_port, purpose, listener.getsockname()[1])
    return listener


def _keepers(
    config: Config, sidecar: Sidecar, proxy: ProxyServer | None, serving: Callable[[str], None]
) -> Launcher | AttachListener | None:
    """Creates the part that starts the agent's keeper, or waits for it."""
    if not isinstance(sidecar.link, LaunchedLink):
        return None

    async def before_start() -> None:
        await restore_before_launch(sidecar.env, sidecar.store, sidecar.runs, sidecar.agent.endpoint)

    async def spared() -> set[int]:
        return await proxy.commands.spared() if proxy and proxy.commands else set()

    def exited(end: Exit) -> None:
        sidecar.supervisor.crash_guard.agent_exited(end.crashed)
        sidecar.agent.note_exit(str(end))

    services = Services(sidecar.link, exited, serving, before_start, spared, sidecar.agent.workers)
    env = for_agent(config, os.environ)
    if proxy is None:
        return Launcher(config, env, services)
    seed_key = sidecar.name_keys.derive("hash seed")[0]
    if not config.attaches:
        return Launcher(config, proxy.agent_environment(env) | hook.hash_seed(env, seed_key), services)
    sidecar.push_sender.check_route = proxy.check_route
    memos = MemoWriter(sidecar.agent, sidecar.runs, lambda: bool(sidecar.steps.secrets))
    own = AttachServices(
        proxy, memos, sidecar.drainer, sidecar.env.shutdown, seed_key, lambda: sidecar.tasks_at_work > 0
    )
    return AttachListener(config, services, own)


def _console_url(config: Config, control: socket.socket | None) -> str:
    """Returns the console's address for other people, or "". Without a token file, only this host is served."""
    if config.console_url or control is None:
        return config.console_url and f"{config.console_url}/console"
    host = config.host
    if host in WILDCARDS:
        host = (config.operator_token_file and urlsplit(config.public_url).hostname) or "localhost"
    return f"{config.tls.scheme('control')}://{authority(host, control.getsockname()[1])}/console"


def _greet(
    config: Config, control: socket.socket | None, operators: Operators, proxy: ProxyServer | None, *first: str
) -> None:
    """Logs the few lines that a person needs after the start."""
    lines = [*first, f"clients call {config.public_url}"]
    if control is not None:
        host = urlsplit(config.public_url).hostname if config.host in WILDCARDS else config.host
        if query := operators.link_query():  # the local token works only at loopback
            host = "localhost" if config.host in WILDCARDS else host
        address = authority(host or "", port := control.getsockname()[1])
        at_terminal = sys.stderr.isatty()  # others may read a log
        link = f"{config.tls.scheme('control')}://{address}/console{query if at_terminal else ''}"
        lines.append(f"the console is at {link}")
        if query and not at_terminal:
            lines.append(f"for a link that logs in, run: dhp-sidecar console --link --control-port {port}")
    if not config.gateway:
        proxy = None if proxy and proxy.side.is_unattached else proxy
        recording = proxy and f"recording {proxy.summary}; dhp-sidecar show TASK says whether a task is protected"
        lines.append(recording or "no calls are recorded, so a re-run repeats them")
    for line in lines:
        log.info("%s", line, extra=PLAIN)
    if config.record.functions and (proxy is None or (config.command and not proxy.has_named_functions)):
        cause = "the agent's server is no Python program with the hook" if proxy else "no calls are recorded"
        log.warning("--record-function records nothing, because %s", cause)


def _warn_of_idle_cap(config: Config) -> None:
    record, cap = config.record, config.record.cap
    if cap and not (config.recording or config.gateway):
        remedy = (
            "remove --no-record" if config.has_keeper else "give --record, or start the agent with: run -- COMMAND"
        )
        log.warning("%s has no effect, because no calls are recorded; %s", cap, remedy)
    elif cap and (left_out := [each.name for each in record.excepted_hosts()]):
        log.warning(
            "%s does not count the calls to %s, which --record-except leaves out", cap, ", ".join(left_out)
        )


def _warn_of_clear_text(config: Config) -> None:
    is_local = is_loopback(config.host) or config.has_local_clients
    if not (is_local or config.insecure or config.public_url.startswith("https:")):
        log.warning("callers' credentials and tasks cross the network unencrypted; give --tls-cert-file")


async def _close(
    sidecar: Sidecar,
    console: LazyConsole,
    servers: Sequence[Server],
    work: Sequence[asyncio.Task[None]],
    *,
    at_once: bool,
) -> None:
    """Shuts down all components in dependency order."""
    sidecar.front.drain()
    await sidecar.worker_api.close()  # first, so that waiting standbys get an answer
    console.end_streams()
    for each in servers:
        each.should_exit = True
        each.force_exit = at_once
    timeout_s = 0 if at_once else CLOSE_PART_S
    await asyncio.wait(work[-len(servers) :], timeout=CLOSE_PART_S)
    await background.cancel_and_wait(*work)
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await sidecar.front.close()
    await sidecar.jobs.cancel()  # they would otherwise outlive the store
    await sidecar.tasks.receivers.close()
    await sidecar.ownership.close()
    await sidecar.push_sender.close()
    try:
        await sidecar.store.sessions.release(sidecar.session)
    except StoreError as error:
        log.warning("could not release the session; other sidecars will notice when this process exits: %s", error)
    if sidecar.cluster is not None:
        await sidecar.cluster.close()
    await sidecar.link.close()
    await sidecar.siblings.close()
    await console.close()
    await sidecar.store.close()
    if sidecar.tracing is not None:
        sidecar.tracing.tracer.close()


def _on_signal(stop: asyncio.Event, at_once: asyncio.Event) -> None:
    """Handles a signal: the first one starts the drain, and a second one aborts it."""
    (at_once if stop.is_set() else stop).set()


def run(config: Config) -> int:
    """Runs a sidecar until it is stopped, and returns the exit status."""
    # With the default interval, the store's writer thread waits 5 ms for the GIL while the event loop is busy.
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    tune_memory()
    configure(config.log, sidecar=config.name)
    with marked_as_agent(config.agent_user.uid or os.geteuid()):  # its proxy connects wherever the agent says
        return uvloop.run(serve(config))
