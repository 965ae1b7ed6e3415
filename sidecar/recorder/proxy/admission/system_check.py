"""Checks the hook against the system: a write or a connection that no report explains goes to the gate.

The check looks before each message, before each step that is not a database's, at the end of a turn, when a run is
lost, and between those now and then. The system knows no task, so a finding counts for every run that has been
sent its message. A report explains the later findings too, but those count for the reporting run again in each
round.

An agent that has a keeper and no hook is checked too. It reports nothing, so every finding goes to the gate.
"""

from __future__ import annotations

import asyncio
import logging
import re
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from functools import cached_property, partial
from itertools import chain
from pathlib import PurePosixPath
from typing import NamedTuple

from bridge.admission import Fact, Use, Verb
from bridge.step_kinds import StepKind, database_of
from sidecar.base.util.background import spawn
from sidecar.base.util.caches import BoundedDict
from sidecar.host.agent_side import footprint
from sidecar.host.agent_side.client import KeeperLost
from sidecar.host.agent_side.footprint import Evidence, Findings, Scope, Servers, Write
from sidecar.host.agent_side.sockets import own_ports
from sidecar.recorder.proxy.steps import StepRequest
from sidecar.runtime.agent_state.runs import HALT_S, Run
from sidecar.runtime.environment import Environment

log = logging.getLogger(__name__)

PAUSE_S, CPU_SHARE = 0.1, 0.005
"""The least pause between two looks that no step has asked for, and the share of one core that they may take."""
LONG_BYTES = 16 << 10
REPORTS_MAX, SERVERS_MAX = 20_000, 64
REPORT_LASTS_S = 1.0
"""For how long a report explains a change although its run is not at work."""
_LOCAL_KINDS = (StepKind.FUNCTION, StepKind.COMMAND, StepKind.STDIO)
_OF_DATABASES = (StepKind.SQL, StepKind.REDIS)
_LOOPBACK = ("127.", "localhost", "[::1]")
_SQLITE_SUFFIX = re.compile(r"-(wal|shm|journal|mj\w+)$")
_POSTGRES = re.compile(r"(?:sql:[^/]+:|.*/\.s\.PGSQL\.)(\d+)(?:/.*)?")
_NUMERIC = re.compile(r"([\d.]+|\[.*\]):\d+")


class _Report(NamedTuple):
    use: Use
    rounds: dict[str, int]  # by the token of each run that has reported it, the round of its newest report
    at: float
    is_foreign: bool

    @property
    def tokens(self) -> set[str]:
        return {*self.rounds}


class SystemCheck:
    """Compares what the system shows of the agent with what its hook has reported.

    Args:
        on_use: takes an unexplained use, for one run.

    Attributes:
        directory: the agent's working directory; "" until the system has shown the agent.
        databases: the unrecorded addresses that the agent uses through a database's client.
    """

    def __init__(self, env: Environment, on_use: Callable[[Run, Use], Awaitable[object]]) -> None:
        self._env, self._on_use, self.directory = env, on_use, ""
        self._servers = BoundedDict[tuple[int, str], None](SERVERS_MAX)
        self._listeners: Servers = ()  # they stand for the servers until a hook names one
        self._lacks_hook = False
        self._reports = BoundedDict[str, _Report](REPORTS_MAX)
        self.databases = BoundedDict[str, None](SERVERS_MAX)
        self._claims = BoundedDict[str, None](REPORTS_MAX)
        self._watched = BoundedDict[str, None](SERVERS_MAX)  # an adapter reports each use of these that counts
        self._earlier_uses = BoundedDict[Use, None](SERVERS_MAX)  # unexplained, and invisible after a kill
        self._runs: set[Run] = set()
        self._running = Counter[StepKind]()
        self._foreign_programs: set[str] = set()
        self._looking = asyncio.Lock()
        self._next: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._has_failed = self._has_other_writes = False
        # Until a look finds the agent, runs wait in ``note_server`` or have yet to arrive.
        self._sees_agent = False

    @property
    def replaces_hook(self) -> bool:
        """Whether it watches an agent that has no hook. Only a run can show that of an agent in Python or Node."""
        if self._servers or not self._listeners:
            return False
        if not self._lacks_hook and any(map(_has_begun, self._runs)):
            self._lacks_hook = self._sees_agent = True
        return self._lacks_hook

    @property
    def _is_active(self) -> bool:
        return bool(self._servers) or self.replaces_hook

    def is_server(self, pid: int) -> bool:
        """Returns whether a process has received a run's message."""
        return any(pid == each for each, _ in self._servers)

    async def note_server(self, pid: int, namespace: str, run: Run | None) -> bool:
        """Notes a process that is about to work on a run's message. Returns whether it is new."""
        if is_new := (pid, namespace) not in self._servers:
            self._servers[pid, namespace], self._lacks_hook = None, False
            self._foreign_programs.clear()  # a process that has died has reported no end
        if is_new or not self._sees_agent:  # the writes of its start are no run's, so no run may write yet
            self._runs -= {run}
            await (self.look() if run is None else self.watch(run))
            self._sees_agent = True  # even if that look has failed
        return is_new

    async def note_foreign_programs(self, token: str, *, have_ended: bool) -> None:
        """Notes that a foreign request starts programs. They are treated as a command is."""
        await self.look()
        (self._foreign_programs.discard if have_ended else self._foreign_programs.add)(token)

    def note_claim(self, target: str) -> None:
        """Notes a database that an adapter covers, in whichever run it is used. An address excuses no report."""
        is_address = not (database_of(target) or _is_unix(target))
        (self._watched if is_address else self._claims)[_key(target)] = None

    def is_claimed(self, address: str) -> bool:
        """Returns whether an adapter covers the connections to an address. A database's name is no address."""
        return not database_of(address) and not self._claims.keys().isdisjoint(_keys(address))

    def note_report(self, use: Use, token: str, *, is_foreign: bool = False) -> None:
        """Notes a use that the hook has seen. A file's path has no links."""
        key, use = _key(use.target), use._replace(callers=tuple(use.callers))
        earlier = self._reports.pop(key).rounds if key in self._reports else {}
        rounds = {run.token: run.uses.round for run in self._runs if run.is_wanted}
        if token:
            rounds = {other: earlier[other] for other in earlier.keys() & rounds} | {token: rounds.get(token, 0)}
        self._reports[key] = _Report(use, rounds, time.monotonic(), is_foreign)
        if Fact.STORE in use.facts and use.verb != Verb.CREATED:
            self._claims[key] = None

    async def watch(self, run: Run) -> None:
        """Counts all later findings for a run, which is about to be sent a message."""
        await self.look()
        if self._env.is_supervised and self._env.config.recording and not self._servers:
            await self._find_listeners()
        self._runs = {run, *(each for each in self._runs if each.is_wanted)}
        if self.replaces_hook:
            self._start_look()  # it starts the timer

    async def _find_listeners(self) -> None:
        """Takes the first look at a process that no hook has named, so that its start is charged to no run."""
        async with self._looking:
            is_known = self._sees_agent if self._lacks_hook else self._listeners and self._tokens()
            if not (is_known or self._servers):
                found = await self._env.agent_side.ask_or(((), True), footprint.find_servers, self._scope)
                self._listeners, may_be_hooked = found
                self._lacks_hook |= not (may_be_hooked or self._servers)
                self._sees_agent = self.replaces_hook

    async def look(self) -> None:
        """Returns when the agent's unexplained uses until now are journalled. Callers share the next look."""
        if self._is_active:
            await asyncio.shield(self._start_look())

    async def begin_look(self, body: bytes) -> asyncio.Task[None] | None:
        """Has the keeper scan for uses while a long request is parsed. Returns that look, for ``before_step``."""
        if len(body) < LONG_BYTES or not self._is_active:
            return None
        look = self._start_look()
        await asyncio.sleep(0)
        return look

    async def before_step(
        self, request: StepRequest, begun: asyncio.Task[None] | None = None, *, is_foreign: bool = False
    ) -> StepRequest:
        """Scans for unreported uses. If the target may write local files, the request's answer causes another.

        A database's step causes none, and nor does any other call of a foreign request. Neither begins a round.
        """
        call = request.call
        is_local = call.kind in _LOCAL_KINDS or (call.effect and call.target.startswith(_LOOPBACK))
        if call.kind in _OF_DATABASES or (is_foreign and not is_local):
            return request
        await (self.look() if begun is None else asyncio.shield(begun))
        return (
            request._replace(watch=partial(self._during, call.kind)) if self._is_active and is_local else request
        )

    @asynccontextmanager
    async def _during(self, kind: StepKind) -> AsyncIterator[None]:
        self._running[kind] += 1
        try:
            yield
            await asyncio.wait([self._start_look()], timeout=HALT_S)  # a frozen agent loses no answer
        finally:
            self._running[kind] -= 1

    def _start_look(self) -> asyncio.Task[None]:
        self._next = self._next or spawn(self._look())
        return self._next

    async def _look(self) -> None:
        async with self._looking:
            self._next = None
            runs = self._runs_at_work()
            is_in_function, found = self._running[StepKind.FUNCTION], await self._findings()
            runs |= self._runs_at_work()  # runs that the last look has released may have written already
            self._sees_agent = bool(found.directory)
            for run in runs:
                written = run.uses.left_open.union(each.path for each in found.writes)
                run.uses.left_open = written & {*found.open_files}
            uses, continued = [*self._unexplained(found)], self._continued(found, runs)
            if is_in_function or self._running[StepKind.FUNCTION]:
                uses, continued = [each.having(Fact.DURING_STEP) for each in uses], {}
            elif runs:
                self._earlier_uses |= dict.fromkeys(
                    filter(self._is_lost_in_a_kill, chain(uses, *continued.values()))
                )
            if not found.directory:  # the agent has died, and may have repeated those uses since the last look
                uses += self._earlier_uses
                self._earlier_uses.clear()
                self._runs -= runs
            self.directory = found.directory or self.directory
            charges = [(run, uses + continued.get(run, [])) for run in runs]
            await asyncio.gather(*(self._charge(run, its_uses) for run, its_uses in charges if its_uses))
            connected = set(chain.from_iterable(map(_keys, found.connections)))
            for run in runs:
                databases = run.uses.unrecorded & self.databases.keys()
                run.uses.connected = {address for address in databases if _key(address) in connected}
            if self._timer is not None:
                self._timer.cancel()
            pause_s = max(PAUSE_S, min(found.cpu_s / CPU_SHARE, 10 * PAUSE_S))
            self._timer = asyncio.get_running_loop().call_later(pause_s, self._look_if_at_work)

    def _runs_at_work(self) -> set[Run]:
        return {each for each in self._runs if each.is_wanted and self._sees_agent}

    def _look_if_at_work(self) -> None:
        self._runs = {each for each in self._runs if each.is_wanted}
        if self._runs:
            self._start_look()

    async def _charge(self, run: Run, uses: list[Use]) -> None:
        for use in uses:
            await self._on_use(run, use)

    def _is_lost_in_a_kill(self, use: Use) -> bool:
        """Whether the system cannot show a use afterwards. A container's keeper dies with its agent."""
        return use.verb == Verb.USED or self._env.config.attaches

    @cached_property
    def _ports(self) -> frozenset[int]:
        return own_ports()

    @cached_property
    def _store(self) -> str:
        """The start of the paths of the files beside a SQLite journal."""
        return f"{self._env.config.store_path.resolve()}-"

    @cached_property
    def _skipped(self) -> tuple[str, ...]:
        config = self._env.config
        return (str(config.workspace.directory).partition("{")[0],) if config.saves_files else ()

    @property
    def _scope(self) -> Scope:
        return Scope(self._env.agent_side.tree, self._ports, self._skipped)

    async def _findings(self) -> Findings:
        try:
            searches = not (self._running[StepKind.COMMAND] or self._running[StepKind.STDIO])
            servers, lent = tuple(self._servers) or self._listeners, tuple(self._foreign_programs)
            return await self._env.agent_side.ask(
                footprint.look, self._scope, servers, searches=searches, lent=lent, has_hook=not self._lacks_hook
            )
        except KeeperLost:
            self._servers.clear()  # the next container may have the same ids
            self._listeners = ()
        except Exception:
            if not self._has_failed:
                log.warning("the agent's files and sockets cannot be checked", exc_info=True)
            self._has_failed = True
            return Findings([], [], self.directory if self._sees_agent else "", 0.0)
        return Findings([], [], "", 0.0)

    def _unexplained(self, found: Findings) -> Iterator[Use]:
        uses = [(each, self._use_of(each)) for each in found.writes if not each.path.startswith(self._store)]
        needed = self._needed_evidence(has_other_writes=any(use is None and each.evidence for each, use in uses))
        if self._running.total() and not self._claims.keys().isdisjoint(found.open_files):
            # A commit raises the counters before its database changes, while a step's target writes its files.
            needed = max(needed, Evidence.LIBRARY)
        for write, use in uses:
            if use is not None:
                yield use if write.evidence >= needed else use.having(Fact.UNCOUNTED)
        for address in found.addresses:
            reports = [self._reports[each] for each in _keys(address) if each in self._reports]
            is_unix = _is_unix(address)
            is_covered = self.is_claimed(address) or not self._watched.keys().isdisjoint(_keys(address))
            if not (is_covered or any(is_unix or self._is_current(each) for each in reports)):
                yield Use(Verb.USED, address, (Fact.SEEN, Fact.NO_RUN))

    def _continued(self, found: Findings, runs: set[Run]) -> dict[Run, list[Use]]:
        """Returns by run the uses that it has reported in an earlier round, and has continued unreported."""
        writes = [write for write in found.writes if write.evidence and not self._is_claimed_file(write.path)]
        addresses = [address for address in found.addresses if not (_is_unix(address) or self.is_claimed(address))]
        shared = {write.path for write in writes if write.stays_open}  # one run's report hides no other's write
        continued: dict[Run, list[Use]] = {}
        for key in chain((write.path for write in writes), *map(_keys, addresses)):
            report = self._reports.get(key)
            if report is None or report.is_foreign or Fact.STEP in report.use.facts:
                continue
            reporters = [run for run in runs if run.token in report.rounds]
            outdated = [run for run in reporters if run.uses.round != report.rounds[run.token]]
            if key in shared or outdated == reporters:
                for run in outdated:
                    continued.setdefault(run, []).append(report.use)
        return continued

    def _is_claimed_file(self, path: str) -> bool:
        return path in self._claims or _SQLITE_SUFFIX.sub("", path) in self._claims

    def _needed_evidence(self, *, has_other_writes: bool) -> Evidence:
        """Explained writes raise the agent's counters too, also those just before the last look."""
        had_other_writes, self._has_other_writes = self._has_other_writes, has_other_writes
        if not (has_other_writes or had_other_writes):
            # The counters of a coding agent that has ended move to its parent.
            return (
                Evidence.LIBRARY
                if any(each.processes.coding_directory for each in self._runs)
                else Evidence.COUNTERS
            )
        has_other_writer = self._running.total() or any(each.uses.is_muted for each in self._runs)
        return Evidence.CERTAIN if has_other_writer else Evidence.LIBRARY

    def _use_of(self, write: Write) -> Use | None:
        path = write.path
        if self._is_claimed_file(path):
            return None
        if (report := self._report_of(path)) is not None:
            # Tasks may share a file that one has opened to append to it, or has left open.
            is_shared = write.stays_open and (write.appends or not report.tokens & self._tokens())
            is_charged = self._tokens() <= report.tokens and not report.is_foreign
            if is_charged or (self._is_current(report) and not is_shared):
                return None
            if Fact.STEP not in report.use.facts and Fact.LOCK not in report.use.facts:
                return report.use._replace(target=path)
        facts = (Fact.SEEN, Fact.NO_RUN, *[Fact.TEXT] * write.is_text)
        return Use(Verb.APPENDED if write.appends else Verb.WROTE, path, facts)

    def _report_of(self, path: str) -> _Report | None:
        """Returns the report of a file, or of the temporary directory that holds it."""
        for name in (path, *map(str, PurePosixPath(path).parents)):
            if (report := self._reports.get(name)) is not None:
                is_temporary = Fact.TEMPORARY in report.use.facts or Fact.SCRATCH in report.use.facts
                if name == path or is_temporary:
                    return report
        return None

    def _tokens(self) -> set[str]:
        return {each.token for each in self._runs if each.is_wanted}

    def _is_current(self, report: _Report) -> bool:
        return bool(report.tokens & self._tokens()) or time.monotonic() < report.at + REPORT_LASTS_S


def _has_begun(run: Run) -> bool:
    """Whether the agent has answered a run or called a model for it. A hook names its process before that."""
    bound = run.journal.handoff.bound if run.journal is not None else None
    return run.is_wanted and bool(run.uses.round or (bound or {}).get("task"))


def _is_unix(address: str) -> bool:
    """Only the hook can tell when such a socket is used."""
    return address.startswith(("/", "@"))


def _keys(address: str) -> set[str]:
    return {_key(address), f":{address.rpartition(':')[2]}"}


def _key(target: str) -> str:
    """Returns what a report and a finding have in common. The system knows no host by name, only its port."""
    if server := _POSTGRES.fullmatch(target):
        return f":{server[1]}"
    if database_of(target) or target.startswith(("/", "@")) or _NUMERIC.fullmatch(target):
        return database_of(target) or target
    return f":{target.rpartition(':')[2]}"
