"""The agent beside this sidecar: its connection, its address, and what the sidecar has learned about it."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from urllib.parse import urlsplit
from weakref import WeakValueDictionary
from zlib import crc32

from bridge.protection import LATE_USE_KEY
from bridge.steps.history import OldSession
from sidecar.base.config.options import is_loopback
from sidecar.base.exchange import ResponseTap
from sidecar.base.ports import AgentLink
from sidecar.base.records import Json
from sidecar.base.util.caches import BoundedDict
from sidecar.base.util.host import network_id
from sidecar.runtime.agent_state.openings import Openings
from sidecar.runtime.agent_state.shared_history import ProcessHistory
from sidecar.runtime.agent_state.unrecorded import UnrecordedWatch
from sidecar.runtime.agent_state.workers import Pool, WorkerWatch
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.bindings import Binding

REFUSED_RUNS_MAX = 10_000
REMEMBERED_MAX = 100_000


@dataclass(eq=False, slots=True)
class AgentProcess:
    """What the sidecar knows of the agent since it last refused a connection, or lost its last worker.

    Attributes:
        since: the link's ``refused_at``.
        id: names it in journals, if it has a keeper, so that its end is certain to be seen. Otherwise "".
        is_hooked: the hook has said that it watches this process.
        is_checked: the system check sees it.
        rehearsed: by journal id and by public id, the agent's task and context ids of the tasks that it got again.
        sessions: likewise, the ``History.sessions`` of those runs.
        failures: by public context id, why a rehearsal has failed, and the agent's context id after that.
        tokens: by journal id, the token of its last run or rehearsal.
        history: the order of its tasks, in case its conversations share one history.
        pool: the processes that serve it.
        is_inherited: it has outlived an earlier sidecar.
        stopped: see ``ProcessMemo``.
        has_warmed_up: see ``Run``; of any of its rehearsals.
        unfinished: the open tasks of which it has had a run.
        irreplaceable: up to two of the tasks whose turns its successor could not be given.
        restarts_for: the tasks that are moving its runs away, in order to restart it.
        has_own_effect: its code without a run has had an effect while an earlier process's task was open.
        own_writes: by ``TARGET#TABLE``, the verbs, in lower case, with which its code without a run has written.
            It also has the ``bookkeeping.counters`` of those writes.
        loaded: the tables and servers that its start-up code has read, each with a checksum of the answers.
        files: the files that its start-up code has read.
    """

    since: int
    id: str
    is_hooked: bool = False
    is_checked: bool = False
    rehearsed: dict[str, tuple[str, str]] = field(default_factory=lambda: BoundedDict(REMEMBERED_MAX))
    sessions: dict[str, dict[tuple[str, str], OldSession]] = field(
        default_factory=lambda: BoundedDict(REMEMBERED_MAX), kw_only=True
    )
    failures: dict[str, tuple[str, str]] = field(default_factory=lambda: BoundedDict(REMEMBERED_MAX))
    tokens: dict[str, str] = field(default_factory=lambda: BoundedDict(REFUSED_RUNS_MAX))
    history: ProcessHistory = field(default_factory=ProcessHistory)
    pool: Pool = field(default_factory=Pool)
    is_inherited: bool = False
    stopped: set[str] = field(default_factory=set)
    has_warmed_up: bool = False
    unfinished: dict[str, None] = field(default_factory=lambda: BoundedDict(REMEMBERED_MAX))
    irreplaceable: set[str] = field(default_factory=set)
    restarts_for: set[str] = field(default_factory=set)
    has_own_effect: bool = False
    own_writes: dict[str, set[str]] = field(default_factory=dict)
    loaded: dict[str, int] = field(default_factory=dict)
    files: dict[str, None] = field(default_factory=lambda: BoundedDict(REMEMBERED_MAX))

    def note_file(self, path: str) -> bool:
        """Adds to ``files``. Returns False if its start-up is over."""
        if not self.is_hooked:
            self.files[path] = None
        return not self.is_hooked

    def note_load(self, place: str, answer: str = "") -> None:
        """Adds to ``loaded``."""
        self.loaded[place] = crc32(answer.encode(), self.loaded.get(place, 0))

    def note_irreplaceable(self, task: str) -> None:
        """Notes such a task, or "" for another user's request. Of two, each task finds one that is not its own."""
        if len(self.irreplaceable) < 2:
            self.irreplaceable.add(task)


class AgentActivity:
    """Notes when the local agent last showed that it is at work, by an event or by a call through the proxy.

    Args:
        now: returns the monotonic time in seconds.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now, self._last_at = now, float("-inf")
        self._calls: dict[object, tuple[float, asyncio.Event]] = {}

    def note(self) -> None:
        """Notes an event of the agent."""
        self._last_at = self._now()

    @contextmanager
    def call(self, hung_up: asyncio.Event) -> Iterator[None]:
        """Counts a call as open, until it ends or the agent hangs up."""
        self._calls[key := object()] = self._now(), hung_up
        self.note()
        try:
            yield
        finally:
            del self._calls[key]
            if not hung_up.is_set():
                self.note()

    def last_at(self, responsive_at: float) -> float:
        """Returns the time of the last sign, which is now while the agent may be blocked in a call.

        Args:
            responsive_at: when the agent was last known not to be blocked. An older call does not explain it.
        """
        waits = any(began >= responsive_at and not hung_up.is_set() for began, hung_up in self._calls.values())
        return self._now() if waits else self._last_at


class LocalAgent:
    """The agent that runs this sidecar's tasks.

    Attributes:
        activity: the signs that it is at work.
        taps: by journal and ``input_label``, or "" for a first message, those of the clients that are connected.
        run_ids: by public id, the agent's id for each task that it has run under a different one.
        openings: its runs that have sent no event yet.
        unrecorded: notes what it uses without a recording.
        workers: knows which of its processes has each message.
        keeps_tasks: it knew its last task when that ended; None until it has been asked.
        stores_results: see ``bridge.run.state.Facts``.
        listener_search: lets one task at a time search the host's processes for the proof that it stores none.
        restoring: by public context id, the lock that lets one task at a time restore a conversation.
        interrupted: by public context id, how many rehearsals in a row the agent has not survived.
        protected_until: the monotonic time until which it counts as refusing anonymous callers.
        refused_runs: the tokens of its runs that the proxy has refused a call for want of an owner. Such a run may
            fail for that reason alone, so it is run again instead of being reattached to.
        saving_refusals: lets one call at a time store them.
    """

    def __init__(self, env: Environment, link: AgentLink) -> None:
        self._env, self.link = env, link
        self.activity = AgentActivity(env.clock.monotonic)
        self.taps = WeakValueDictionary[tuple[str, str], ResponseTap]()
        self.run_ids = BoundedDict[str, str](REFUSED_RUNS_MAX)
        self.openings = Openings()
        self.unrecorded = UnrecordedWatch(env)
        self.workers = WorkerWatch(env, lambda: self.process.pool)
        self.keeps_tasks: bool | None = None
        self.stores_results: bool | None = None
        self.listener_search = asyncio.Lock()
        self.protected_until = 0.0
        self.refused_runs = BoundedDict[str, None](REFUSED_RUNS_MAX)
        self.saving_refusals = asyncio.Lock()
        self.restoring = WeakValueDictionary[str, asyncio.Lock]()
        self.interrupted = BoundedDict[str, int](REFUSED_RUNS_MAX)
        self._process: AgentProcess | None = None
        self._was_hooked = False
        self._last_exit = float("-inf"), ""

    def note_exit(self, words: str) -> None:
        """Notes how its keeper has seen it end, such as "exited with status 3"."""
        self._last_exit = self._env.clock.monotonic(), words

    def exit_since(self, at_s: float) -> str:
        """Returns the words for its exit after a monotonic time, or ""."""
        return self._last_exit[1] if self._last_exit[0] >= at_s else ""

    @property
    def process(self) -> AgentProcess:
        """The process that serves the agent's address now, or will next."""
        if self._process is None or self._process.since != self.link.refused_at:
            self._was_hooked |= self._process is not None and self._process.is_hooked
            self._process = AgentProcess(
                self.link.refused_at, secrets.token_hex(8) if self._env.is_supervised else ""
            )
        return self._process

    @property
    def gets_tokens(self) -> bool:
        """Whether a message's token is known to reach its hook. A keeper starts the same command again."""
        return self.process.is_hooked or (self._was_hooked and self._env.is_supervised)

    def has_had(self, bound: Binding) -> bool:
        """Returns whether nothing shows that a run was at another process than the present one."""
        process = self.process
        is_same = bound.process == process.id if bound.process and process.id else bound.at >= process.since
        return bound.endpoint == self.endpoint and is_same

    def has_outlived(self, at_ms: int) -> bool:
        """Returns whether a keeper has replaced the process of a Unix time, and the new one has begun to work."""
        return self._env.is_supervised and self.process.is_hooked and at_ms < self.process.since

    @property
    def runs_end_with_sidecar(self) -> bool:
        """Whether a keeper ends them. With a command and a URL, the server may be no process of that command."""
        config = self._env.config
        return self._env.is_supervised and (config.attaches or not config.agent.url)

    @property
    def hook_members(self) -> Json:
        """The members of a new run's ``bound`` entry which say how its process is watched."""
        outlives = {} if self._env.is_supervised else {"outlives": True}
        hook: Json = {"hooked": True, **outlives} if self.process.is_hooked else {}
        if checksums := {place: checksum for place, checksum in self.process.loaded.items() if checksum}:
            hook |= {"loaded": checksums}
        hook |= {"guarded": True} if self._env.config.guards_repeats else {}
        if (side := self._env.agent_side).is_unattached:
            return {**hook, "unattached": True}
        return {**hook, "home": side.home} if side.home else hook

    def run_members(self, *, is_rerun: bool) -> Json:
        """Returns ``hook_members``, and that a re-run ``announces`` its message. A first run saves that commit."""
        return self.hook_members | ({"announces": True} if is_rerun else {})

    @property
    def late_use_key(self) -> str:
        """Names the stored time at which the agent last did something unrecorded for an unknown, ended task."""
        return LATE_USE_KEY + self._env.config.program

    @property
    def endpoint(self) -> str:
        """The agent's address as recorded in journals. Sidecars with the same endpoint can reach the same run.

        The same loopback address means a different agent on each host, so it is qualified. The sidecars that share
        a SQLite file are on one host and need no qualifier.
        """
        config, endpoint = self._env.config, self.link.endpoint
        one_host = not (config.peer_urls or config.store.remote)
        return endpoint if one_host else qualified_agent_address(endpoint, self._env.clock.boot)


def qualified_agent_address(endpoint: str, boot: str) -> str:
    """Returns the endpoint, with the boot id and network namespace appended if it is a loopback address."""
    if not is_loopback(urlsplit(endpoint).hostname or ""):
        return endpoint
    return f"{endpoint}#{boot}/{network_id()}"
