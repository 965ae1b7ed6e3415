"""Gathers the evidence with which ``bridge.steps.attribution`` finds the run that made a call.

A token comes from the explicit header or from the ``traceparent``. Zombies (``agent_state.runs``) count as runs.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from http import HTTPStatus
from itertools import takewhile
from typing import NamedTuple, Protocol

from bridge.a2a.protocol.dialect import ENDS_STREAM, state_of
from bridge.calls.identity.attribution import Sign, is_run_token, sign_of_work, token_in, traces_of
from bridge.calls.identity.keys import Call
from bridge.errors import FormatNewer
from bridge.journal import Kind
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from bridge.protection import LATE_TASK_KEY
from bridge.resume.bookkeeping import SETTLED, counters
from bridge.steps import attribution as rules
from bridge.steps.attribution import REFUSED_KEY, Doubt, Finished, Suspect
from sidecar.base.errors import AgentError, StoreError
from sidecar.base.ports import KeyValue, WorkScan
from sidecar.base.records import Json
from sidecar.base.util.command_line import visible
from sidecar.recorder.proxy.admission.foreign import ForeignRequests
from sidecar.recorder.recording.journal import NOTE_COMMIT_S, CallRefused, fenced
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.refused_runs import save_refusal
from sidecar.runtime.agent_state.runs import Run, Runs, Zombie, messages_of, token_of_run
from sidecar.runtime.agent_state.traces import TraceReservations
from sidecar.runtime.agent_state.workers import Admission
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.calls import StoredHeaders
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.journals.journal import entries_of
from sidecar.runtime.outages import outlast_lapse
from sidecar.runtime.sessions import OwnLease

log = logging.getLogger(__name__)

AGENT_TIMEOUT_S = 1.0
POLL_S = 0.02
RECLAIM_S = 1.0
"""How long a call waits in case this sidecar claims its task again."""
REATTACH_S = 5.0
"""How long a call waits for a restarted sidecar to reattach to its run."""
ZOMBIE_S = 600.0
ENDED_ZOMBIE_S = 60.0
_LINE_MAX = 2000
RECENT_S = 60.0
"""For how long a finished run may be behind a call that lacks its token."""


class Origin(NamedTuple):
    """The runs that may have made a call, and whether the only one of them is known to have made it.

    Attributes:
        likely: the run of a doubtful token. Its recordings may answer the call, since that sends nothing.
    """

    runs: list[Run]
    is_certain: bool = False
    likely: Run | None = None


class AttributionStore(WorkScan, KeyValue, Protocol):
    """The store operations that ``Attribution`` uses."""


class Attribution:
    """Attributes calls to runs.

    Attributes:
        agent, store: the agent whose calls it attributes, and the store of its tasks.
        foreign: the requests whose calls belong to no run.
        functions: by the token of each ``@recorded`` function that is running, the token of the calling run.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, lease: OwnLease, agent: LocalAgent, store: AttributionStore,
        credentials: ClientCredentials, runs: Runs, traces: TraceReservations,
    ) -> None:  # fmt: skip
        self._env, self._lease, self.agent, self.store = env, lease, agent, store
        self._credentials, self._runs, self._traces = credentials, runs, traces
        self.foreign = ForeignRequests(env, agent, runs)
        self.functions: dict[str, str] = {}
        self._searching = asyncio.Lock()
        self._searched = self._warned = False

    @contextmanager
    def at_work(
        self, origin: Origin, call: Call, headers: Mapping[str, str], hung_up: asyncio.Event
    ) -> Iterator[None]:
        """Counts an open call as a sign of life or of progress (see ``sign_of_work``)."""
        sign = sign_of_work(call, headers) if origin.runs else Sign.NONE
        run = origin.runs[0] if origin.is_certain and sign is Sign.PROGRESS else None
        with nullcontext() if sign is Sign.NONE else self.agent.activity.call(hung_up):
            try:
                if run is not None:
                    run.calls.waited_at = time.monotonic()
                yield
            finally:
                if run is not None:
                    run.calls.waited_at = time.monotonic()

    def rehearsals_to_await(self, call: Call, headers: Mapping[str, str]) -> list[Run] | None:
        """Returns the rehearsals whose end may show that a call is none of theirs, or None if it cannot."""
        (token, is_doubtful), active = token_in(headers), self._runs.active
        run = active.get(token) if is_doubtful else None
        if run is None or not rules.awaits_rehearsals(call, _suspect(run), map(_suspect, active.values())):
            return None
        return [each for each in active.values() if each.journal is None]

    async def origin_of(self, call: Call, headers: Mapping[str, str], *, is_live: bool = False) -> Origin:
        """Returns the runs that may have made a call. With ``is_live``, no rehearsal has.

        Raises:
            CallRefused: the call is, or may be, that of a run that must not reach the outside.
            StoreError: the runs of an earlier process cannot be looked up.
        """
        token, is_doubtful = token_in(headers)
        is_sure = bool(token) and not is_doubtful and self.agent.process.is_hooked
        without_token = partial(self._without_token, call, is_live=is_live)
        if not (token := token or await self._traced(call, headers)):
            return await without_token("", Doubt.NO_TOKEN)
        run = await (self._with_doubtful_token(token) if is_doubtful else self.with_token(token))
        if run is None:
            return await without_token(token, rules.doubt_of_unknown(token), is_sure=is_sure)
        if self.is_contradicted(run, call):
            return await without_token(token, Doubt.AMBIGUOUS, only="" if is_doubtful else token)
        if is_doubtful and not rules.confirms_token(call, _suspect(run), map(_suspect, await self.candidates())):
            return (await without_token(token, Doubt.AMBIGUOUS))._replace(likely=run)
        return Origin([run], is_certain=True)

    def is_contradicted(self, run: Run, call: Call) -> bool:
        """Returns whether this or an earlier call has shown that other runs' calls carry a run's token."""
        if len(active := self._runs.active.values()) > 1:
            run.token_is_shared |= rules.contradicts_token(call, _suspect(run), map(_suspect, active))
        return run.token_is_shared

    async def _without_token(
        self, call: Call, token: str, doubt: Doubt, only: str = "", *, is_live: bool, is_sure: bool = False
    ) -> Origin:
        # A worker that outlives its task keeps the token, so the call may be that task's or any other's.
        may_send = await self._holds_lease()
        waiting = [self._runs.waiting[token]] if token in self._runs.waiting else []
        candidates = [
            each
            for each in await self.candidates()
            if not is_live or isinstance(each, Zombie) or each.journal is not None
        ]
        active = {each.token: each for each in candidates if isinstance(each, Run)}
        suspects = [*map(_suspect, candidates)]
        if token not in active and not all(each.may_send for each in suspects):
            named, recent = self._runs.finished.get(token), [*self._recently_finished()]
            suspects = rules.suspects_of_late_call(call, suspects, named, recent, is_sure=is_sure)
        match rules.without_token(call, doubt, suspects, only=only, may_send=may_send and not self._lease.lapsed):
            case rules.Certain(found):
                run = await self.with_token(found)
                return Origin([run], is_certain=True) if run else self._uncertain(waiting, Doubt.FINISHED)
            case rules.Uncertain(tokens, reason):
                return self._uncertain([*(active[each] for each in tokens), *waiting], reason)
            case _:
                raise ambiguous(call, [active[each.token] for each in suspects if each.token in active])

    async def _holds_lease(self) -> bool:
        """Waits out a lapse, in which no run may send anything. Returns False if that is in vain."""
        return not self._runs.active or await outlast_lapse(self._lease)

    def _recently_finished(self) -> Iterator[Finished]:
        since = time.monotonic() - RECENT_S
        return takewhile(lambda each: each.at > since, reversed(self._runs.finished.values()))

    async def note_refused_effect(self, tokens: Sequence[str], target: str, reason: str) -> None:
        """Tells the log and the tasks of a refused effect, unless it can only be that of one stopped task.

        Args:
            tokens: the values of ``DHP-Run`` of the code that has made it. A shared transaction has several.
            target: the effect's target.
            reason: the refusal's code.
        """
        runs, names = self._runs, [each.removesuffix("?") for each in tokens]
        at_work: dict[str, Run | Zombie] = {**runs.zombies, **runs.active}
        finished = [runs.finished[each] for each in names if each in runs.finished]
        if reason not in ("fenced", "ambiguous") and not finished and len(tokens) == 1:
            return  # the journals of the runs at work have the review or the cap
        if reason == "ambiguous" or not all(map(is_run_token, tokens)):
            names += at_work
            finished += self._recently_finished()
        tasks = dict.fromkeys(each.task for each in finished)
        tasks |= dict.fromkeys(at_work[each].task for each in names if each in at_work)
        if finished or len(tasks) > 1 or len(tokens) > 1:
            text = f"an effect on {target} was refused ({reason}). It may be the work of these tasks: "
            log.warning("%s", visible(text + ", ".join(tasks), _LINE_MAX), extra={"why": "effect_refused"})
            await asyncio.gather(*map(self._store_refusal, tasks))

    async def _store_refusal(self, task: str) -> None:
        """Stores the time of a task's first refused effect.

        The journal of a task that has ended takes no entry, so this is a value in the sidecar's store. It outlives
        an erasure of the task, and therefore holds nothing else.
        """
        with suppress(StoreError):
            if await self.store.get_value(REFUSED_KEY + task) is None:
                await self.store.put_value(REFUSED_KEY + task, str(self._env.clock.wall_ms()))

    async def candidates(self) -> list[Run | Zombie]:
        """Returns the runs that may be at work at the agent.

        Raises:
            StoreError: the runs of an earlier process cannot be looked up.
        """
        zombies = await self._zombies()
        return [*self._runs.active.values(), *(each for each in zombies if not each.ended)] or [*zombies]

    async def runs_behind(self, token: str, *, is_shared: bool) -> list[Run]:
        """Returns the runs for which a program may use a connection that the proxy cannot read.

        Args:
            token: the token of the run that has started the program, or "".
            is_shared: other runs may give it work while that one is active.

        Raises:
            CallRefused: one of them has been given up, or may only replay.
            StoreError: the runs of an earlier process cannot be looked up.
        """
        closed, may_send = self._runs.closed, await self._holds_lease()
        run = None if token in closed and self._runs.active else await self.with_token(token)
        found: list[Run | Zombie] = [run] if run and not is_shared else await self.candidates()
        runs = [each for each in found if isinstance(each, Run)]
        # A canceled task never runs again, so it must not take a shared browser from the others.
        has_zombie = any(isinstance(each, Zombie) and not (runs and each.token in closed) for each in found)
        is_barred = any(each.journal is not None and not _suspect(each).may_send for each in runs)
        if has_zombie or is_barred or self._lease.superseded or (runs and (self._lease.lapsed or not may_send)):
            for each in (each for each in runs if each.recorded_only):
                each.rehearsal.note_miss("it was about to use a connection that is not recorded")
            raise fenced()
        return runs

    def runs_of(self, token: str) -> list[Run]:
        """Returns the active run with this token, or else all active runs."""
        active = self._runs.active
        return [active[token]] if token in active else [*active.values()]

    def active(self, token: str) -> Run | None:
        """Returns the active run with this token."""
        return self._runs.active.get(token)

    def token_of_caller(self, token: str) -> str:
        """Returns the token of the run behind a value of ``DHP-Run``, which may name a running function."""
        return self.functions.get(token, token).removesuffix("?")

    def tasks_of(self, token: str) -> list[str]:
        """Returns the task of the run behind a token, or else the tasks of all active runs."""
        return [] if token in self.foreign else [each.task for each in self.runs_of(self.token_of_caller(token))]

    async def is_open(self, task: str) -> bool:
        """Returns whether a task may still run. True while the store is down."""
        with suppress(StoreError):
            row = await self.store.handoff_row(task)
            return row is not None and not row.terminal
        return True

    async def is_idle(self) -> bool:
        """Returns whether no run is open or may still be at work, so that an upload may pass the recorder."""
        with suppress(StoreError):
            return not self._lease.superseded and not await self.candidates()
        return False

    def have_all_finished(self, since: float) -> bool:
        """Returns whether no run is active, and none has been lost since a monotonic time."""
        return not self._runs.active and self._runs.lost_at < since

    def finished_at(self, token: str) -> float:
        """Returns the monotonic time at which a run has ended its task or its turn by itself, or -inf."""
        return found.at if (found := self._runs.finished.get(token)) is not None else float("-inf")

    def old_session(self, token: str, target: str, session: str) -> str:
        """Returns the MCP session that a re-run continues in place of its own, or "" if that is not certain."""
        runs = self.runs_of(token)
        found = {each.history.sessions.get((target, session)) for each in runs if each.history}
        old = {each.id for each in found if each is not None}
        return old.pop() if len(old) == 1 else ""

    async def _with_doubtful_token(self, token: str) -> Run | None:
        """Like ``with_token``. A worker still serves other tasks after its first is canceled or forgotten."""
        if token not in self._runs.active:
            await self._zombies()
        zombie, active = self._runs.zombies.get(token), self._runs.active
        if zombie is None and active and token not in active:
            return None
        if zombie is None and token in self._runs.closed and any(self._recently_finished()):
            return None
        if zombie is not None and ((row := await self.store.handoff_row(zombie.task)) is None or row.terminal):
            return None
        return await self.with_token(token)

    async def _traced(self, call: Call, headers: Mapping[str, str]) -> str:
        """Returns the token of the run that was given the call's trace state or trace id, or ""."""
        for trace, stated in traces_of(headers, call.body):
            if not stated and is_run_token(trace):
                return trace
            with self._unless_bypassed():
                if token := stated or await self._traces.token_of_trace(trace):
                    await self._traces.note_state(passed=bool(stated))
                    return token
        return ""

    @contextmanager
    def _unless_bypassed(self) -> Iterator[None]:
        """Ignores a ``StoreError`` in the modes in which the agent must work without the store."""
        try:
            yield
        except StoreError:
            if self._env.config.store.on_failure != "bypass" and not self._env.config.observes:
                raise

    async def with_token(self, token: str) -> Run | None:
        """Returns the run with a token, or None if it has finished. Waits briefly if it may become active again.

        Raises:
            CallRefused: the run has been given up.
        """
        if not is_run_token(token):
            return None
        runs, process = self._runs, self.agent.process
        if process.is_inherited and not any(
            token in each for each in (runs.active, runs.zombies, process.stopped)
        ):
            runs.ended.setdefault(token, True)  # it has finished under an earlier sidecar
        deadline = time.monotonic() + (RECLAIM_S if token in runs.ended else REATTACH_S)
        while (run := runs.active.get(token)) is None or (run.journal is not None and run.journal.lost.is_set()):
            if run is None and runs.ended.get(token):
                runs.ended.move_to_end(token)
                return None
            if time.monotonic() > deadline:
                if (zombie := runs.zombies.get(token)) is not None:
                    zombie.seen_at = time.monotonic() if not zombie.ended else zombie.seen_at
                await self.note_refusal(token)
                raise fenced()
            await asyncio.sleep(POLL_S)
        return run

    async def is_over(self, token: str) -> bool:
        """Returns whether a token's run has finished, or its task will never run again.

        Raises:
            CallRefused: the run has been given up, and another may take its place. With a doubtful token, any
                such run counts.
        """
        closed, name = self._runs.closed, token.removesuffix("?")
        if name not in closed and await self.with_token(name) is not None:
            return False
        suspects = await self.candidates() if name != token else ()
        if any(isinstance(each, Zombie) and each.token not in closed for each in suspects):
            raise CallRefused("ambiguous", "it may come from a run that has been given up")
        return True

    def waiting(self, token: str) -> Run | None:
        """Returns the run with a token if it has ended a turn, and its task waits for the client."""
        return self._runs.waiting.get(token)

    async def note_hook(self, token: str, pid: int) -> Json:
        """Takes a hook's report that its process has received a run's message, and returns the answer.

        With ``again`` in the answer, the hook reports every message. With ``strict``, it fails a use whose report
        gets no answer. With ``refused``, it drops the message.

        Args:
            token: the run's token.
            pid: the id of the process, or 0 if the hook gives none.
        """
        is_known = pid and self._env.is_supervised
        admission = await self.agent.workers.admit(token, pid) if is_known else Admission.ALWAYS
        await self._note_hooked(token)
        if admission is Admission.REFUSED:
            return {"refused": True, "again": True}
        strict = {"strict": True} if self.needs_reports(token) else {}
        # An attached agent may outlive this sidecar, and the next one must learn of its process and its databases.
        is_repeated = admission is Admission.ONCE or self._env.config.attaches
        return strict | ({"again": True} if is_repeated else {})

    async def _note_hooked(self, token: str) -> None:
        """Commits that the hook watches the process that has received an active run's message, and so all runs."""
        if token not in self._runs.active:
            return
        self.agent.process.is_hooked = True
        journals = [each.journal for each in self._runs.active.values() if each.journal is not None]
        written = [(each, at) for each in journals if (at := self.agent.unrecorded.note_hooked(each))]
        with suppress(TimeoutError):  # without the entry, a run counts as not observed
            async with asyncio.timeout(NOTE_COMMIT_S):
                for journal, position in written:
                    await journal.written(position)

    def note_checked(self, *, is_checked: bool) -> None:
        """Notes whether the system check sees the agent's process."""
        self.agent.process.is_checked = is_checked

    def note_own_write(self, place: str, verb: str, statement: str) -> None:
        """Adds to ``AgentProcess.own_writes``."""
        process = self.agent.process
        for name in (place, *counters({place: statement} if verb == "update" else {})):
            process.own_writes.setdefault(name, set()).add(SETTLED if process.has_own_effect else verb)

    def note_passed(self, address: str) -> None:
        """Notes a connection that the proxy passes on unrecorded, for the runs that no hook watches."""
        if not self.agent.process.is_hooked:
            self.agent.unrecorded.note_seen([address])

    def is_drained(self, token: str) -> bool:
        """Returns whether a drain has left the rest of a run's work to another run."""
        return token in self._runs.drained and token not in self._runs.closed

    def needs_reports(self, token: str) -> bool:
        """Returns whether a run must use nothing that its journal lacks, because a review depends on that."""
        if (run := self._runs.active.get(token)) is not None:
            handoff = run.journal.handoff if run.journal is not None else None
            if handoff is None or handoff.terminal or handoff.cancel:
                return False
            return handoff.coverage.must_know_uses
        is_given_up = self._runs.ended.get(token) is False and token not in self._runs.closed
        return is_given_up and self._env.config.guards_repeats

    async def note_late_use(self, token: str) -> None:
        """Stores that a run does something unrecorded although its journal has ended, if that is the case."""
        run = self._runs.active.get(token)
        is_late = self._runs.ended.get(token) or token in self._runs.closed or (run and run.has_finished)
        if is_late and self._env.config.restores:
            task = self._runs.tasks.get(token)
            with suppress(StoreError):
                key = LATE_TASK_KEY + task if task else self.agent.late_use_key
                await self.store.put_value(key, str(self._env.clock.wall_ms()))

    def note_saved_write(self, token: str, path: str) -> None:
        """Warns if a replayed turn writes to the workspace too late to be undone.

        It is not refused, because the same thread or timer may write for the tasks at work too.
        """
        if task := self._runs.put_back.get(token):
            text = "task %s: its replay writes %r after the files were put back; check that nothing is in it twice"
            log.warning(text, task, path, extra={"task": task, "fence": 0})

    async def note_refusal(self, token: str) -> None:
        """Notes that a run's call is refused because its task is not owned here."""
        await save_refusal(self.agent, self.store, token)

    def _uncertain(self, runs: list[Run], reason: Doubt) -> Origin:
        self._env.observer.count("calls.unattributed", reason=reason.value)
        if not self._warned and reason is not Doubt.NO_RUN:
            self._warned = True
            log.warning(
                "a call was forwarded unrecorded, because its task is not known (%s). A re-run pays again for "
                "such a call, and needs a review after such an effect. %s each A2A request's DHP-Run header to "
                "the calls made for it. This is logged once",
                reason,
                "Copy" if self._env.config.has_keeper else "Start the agent with dhp-sidecar run --, or copy",
            )
        return Origin(runs)

    async def _zombies(self) -> list[Zombie]:
        """Returns the zombies that the agent may still be running, and forgets the others."""
        async with self._searching:
            if not self._searched:
                with self._unless_bypassed():
                    await self._find_earlier_runs()
                    self._searched = True
        zombies = self._runs.zombies
        if zombies:
            doubtful = [each for each in zombies.values() if not (each.ended and self._runs.active)]
            await asyncio.gather(*map(self._check_zombie, doubtful))
        for each in [*zombies.values()]:
            if time.monotonic() - each.seen_at > (ENDED_ZOMBIE_S if each.ended else ZOMBIE_S):
                del zombies[each.token]
        return [*zombies.values()]

    async def _check_zombie(self, zombie: Zombie) -> None:
        if self.agent.has_outlived(zombie.since_ms):
            self._runs.zombies.pop(zombie.token, None)
            return
        if not zombie.agent_task:
            zombie.ended = True
            return
        try:
            async with asyncio.timeout(AGENT_TIMEOUT_S):
                task = await self.agent.link.get(zombie.agent_task, zombie.headers, tenant=zombie.tenant)
        except TimeoutError:
            return  # the call that waits here may be blocking the agent
        except AgentError:
            zombie.ended = True
            return
        if task is None:  # the agent has been restarted
            self._runs.zombies.pop(zombie.token, None)
        else:
            zombie.ended = state_of({"task": task}) in ENDS_STREAM

    async def _find_earlier_runs(self) -> None:
        """Adds the runs that an earlier sidecar process began at this agent, as zombies until it reattaches."""
        runs = self._runs
        # A sidecar without a vote stores no handoffs, and learns of those at work from the voters.
        rows = {row.task: row for row in (*await self.store.handoffs_at_work(), *await self.store.open_handoffs())}
        for row in rows.values():
            if row.state in (State.SUSPENDED, State.QUEUED) or any(
                each.task == row.task for each in runs.active.values()
            ):
                continue
            handoff, token, agent_task = Handoff.absent(row.task), "", ""
            with suppress(FormatNewer):  # a newer sidecar's task must not stop this agent's calls
                async for entry in entries_of(self.store, row.task):
                    handoff.apply(entry, trusted=True)
                    bound = handoff.bound or {}
                    if entry.kind is Kind.BOUND and bound.get("endpoint") == self.agent.endpoint:
                        token, agent_task = token_of_run(row.task, handoff.attempts), bound["task"]
            if agent_task and token not in runs.active and token not in runs.ended:
                headers = StoredHeaders(self._credentials, handoff).headers()
                tenant = handoff.dispatched["key"]["tenant"]
                runs.add_zombie(Zombie(row.task, token, messages_of(handoff), agent_task, headers, tenant))


def ambiguous(call: Call, suspected: Iterable[Run]) -> CallRefused:
    """Returns the refusal for a call that one of some runs must not send, and fails those that only replay."""
    for each in (each for each in suspected if each.recorded_only):
        each.rehearsal.note_miss(f"{call.label} cannot be attributed to one run")
    text = "the call may come from a run that must not send it: pass on the run's traceparent header"
    return CallRefused("ambiguous", text, HTTPStatus.SERVICE_UNAVAILABLE)


def _suspect(run: Run | Zombie) -> Suspect:
    if isinstance(run, Zombie):
        canceled_at = run.canceled_at if run.ended else None
        return Suspect(run.token, run.messages, may_send=False, is_zombie=True, canceled_at=canceled_at)
    may_send = run.journal is not None and not run.journal.lost.is_set()
    return Suspect(run.token, run.messages(), may_send)
