"""The driver of the step machine: gives it the facts and the time, and passes its verdicts to those who wait."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Self

from bridge.calls.stored.ledger import DIVERGED, STORED_SESSION, WORKSPACE
from bridge.steps import actions as do
from bridge.steps import inputs as on
from bridge.steps.actions import Progress
from bridge.steps.history import History
from bridge.steps.kinds.lost_writes import ChangeCounter
from bridge.steps.kinds.redis import MOVED, WrittenKeys
from bridge.steps.kinds.secret import ProcessSecrets
from bridge.steps.machine import TURN_END, Machine
from bridge.steps.model import Outcome, Step
from bridge.steps.records import Recording
from sidecar.base.errors import StoreError
from sidecar.base.ports import Sealer
from sidecar.base.records import Json
from sidecar.base.util.caches import BoundedDict
from sidecar.recorder.recording.bookkeeping import note
from sidecar.recorder.recording.commands import RunCommands
from sidecar.recorder.recording.journal import CallJournal, CallRefused
from sidecar.recorder.recording.resumes import OwnWrites, Resumes, ResumeStore, RunResume
from sidecar.runtime.agent_state.runs import Run
from sidecar.runtime.environment import Environment

RELOAD_S = 0.5
HOLDS_POLL_S = 0.02
RUNS_KEPT, ANSWERS_KEPT = 10_000, 4
HANG_UP_TURNS = 8
"""More turns of the event loop than lie between a closed connection and its reader noting it."""


class StepDriver:
    """Runs the machine of one active run. It implements ``runs.RunSteps``.

    Attributes:
        commands: the run's commands.
        has_missed: the run has had a miss.
        transactions: the run's ``RunTransactions``, once it has used a database.
        redis_servers: its ``kinds.redis.Server`` for each target.
        redis_keys: for each of those, the keys that earlier runs have written.
        answers: its last model calls, each with a function that returns the answer's type and content so far.
        replayed: the recordings of the model calls that it was given, by a hash of each request's last round.
        resume: its place in the task's loops.
        books: knows the application's bookkeeping.
    """

    def __init__(
        self, env: Environment, journal: CallJournal, history: History, commands: RunCommands, resumes: Resumes,
        forget: Callable[[], object],
    ) -> None:  # fmt: skip
        self._forget = forget
        self.resume, self.books = RunResume(env, resumes, journal, history), resumes.books
        self._env, self._journal, self._run, self.commands = env, journal, journal.run, commands
        self.history, self._machine = history, Machine(journal.run.task, history)
        self.has_missed = False
        self.transactions: object = None
        self.redis_servers: dict[str, object] = {}
        self.redis_keys: dict[str, WrittenKeys] = {}
        self.answers = deque[tuple[Recording, Callable[[], tuple[str, bytes]]]](maxlen=ANSWERS_KEPT)
        self.replayed: dict[int, list[Recording]] = {}
        self._pending: dict[on.Request, PendingStep] = {}
        self._timer: asyncio.TimerHandle | None = None

    @property
    def facts(self) -> on.Facts:
        """The run as it is now."""
        run, options, ledger = self._run, self._env.config.record, self._journal.ledger
        sends = not (run.journal is None or self._env.config.offline)
        turn, wall_ms = run.conversation.turn(), self._env.clock.wall_ms()
        return on.Facts(
            int(self._env.clock.monotonic() * 1000), wall_ms,
            run.journal.next_call_position if run.journal is not None else 0,
            on.Policy(options.on_divergence, options.max_tokens, sends), ledger.tokens if ledger else 0,
            is_halting=run.halting or run.detached.is_set(),
            owes_question=run.continues_others and turn.answers is not None, from_turn=turn.is_first,
            objection=MOVED if any(keys.has_expired(wall_ms) for keys in self.redis_keys.values()) else "",
        )  # fmt: skip

    @property
    def progress(self) -> Progress:
        """How far the run has come in its journal."""
        run = self._run
        progress = self._machine.progress(self.facts, run.conversation.turn().answers)
        return progress._replace(has_redone=progress.has_redone or run.has_diverged or run.uses.has_repeated)

    def begin(self, step: Step, overspent: str = "") -> PendingStep:
        """Returns a new request, for use as a context manager."""
        return PendingStep(self, on.Request(step, overspent), self._pending)

    def judge_write(self, writes: Mapping[str, str]) -> Json:
        """Returns ``Bookkeeping.judge`` for a write that is certainly this run's, and is not its first."""
        return self.books.judge(writes, [(self._journal, self.resume.marks)])

    async def start_over(self, *, may_skip: bool = True) -> bool:
        """See ``RunResume.start_over``."""
        unused = [effect.call for effect in self.history.unused_effects(from_turn=self.facts.from_turn)]
        return await self.resume.start_over(unused, may_skip=may_skip)

    async def await_other_holds(self, journalled: PendingStep) -> None:
        """Waits until each step that is being held has its entry, so that one review asks about all."""
        journalled.is_journalled = True
        while not self._run.halting and any(  # noqa: ASYNC110 - it has no event
            request.hold and request.phase is not on.Phase.WAITING and not pending.is_journalled
            for request, pending in self._pending.items()
        ):
            await asyncio.sleep(HOLDS_POLL_S)

    async def notice_hang_ups(self) -> None:
        """An agent closes a try before it goes on, but both may reach this process in one turn of its loop."""
        for _ in range(HANG_UP_TURNS if self._pending else 0):
            await asyncio.sleep(0)

    async def has_failed_in_dead_process(self) -> bool:
        """Returns whether a new request may be that of the agent's next process, which has seen no failure."""
        processes = self._run.processes
        return self._machine.has_failures and (processes.has_died() or await processes.has_lost_worker())

    def forget(self) -> None:
        """See ``RunSteps.forget``."""
        self._forget()

    def note_output(self) -> None:
        """See ``RunSteps.note_output``."""
        if self._machine.heeds_output:
            self.feed(on.Output())

    def feed(self, event: on.Input) -> None:
        """Gives the machine an event, and carries out the actions."""
        facts = self.facts
        for action in self._machine.advance(event, facts):
            match action:
                case do.Verdict(request):
                    self._pending[request].put(action)
                case do.Append(body):
                    with suppress(CallRefused):  # the run is lost, and its next step is refused
                        self._journal.append(body, may_wait=True)
                case _:
                    assert isinstance(action, do.SetTimer)
                    if self._timer is not None:
                        self._timer.cancel()
                    delay_s = (action.at_ms + 1 - facts.now_ms) / 1000
                    self._timer = asyncio.get_running_loop().call_later(delay_s, self.feed, on.Timer())


class PendingStep:
    """One request, and the verdicts that have yet to be carried out for it."""

    def __init__(self, driver: StepDriver, request: on.Request, registry: dict[on.Request, PendingStep]) -> None:
        self.request, self._driver, self._registry = request, driver, registry
        self._verdicts: deque[do.Verdict] = deque()
        self._has_verdict, self.is_journalled = asyncio.Event(), False

    def __enter__(self) -> Self:
        self._registry[self.request] = self
        return self

    def __exit__(self, *_: object) -> None:
        if self.request.phase not in (on.Phase.NEW, on.Phase.SENT, on.Phase.DONE):
            self._driver.feed(on.Dropped(self.request))
        self._registry.pop(self.request, None)

    def put(self, verdict: do.Verdict) -> None:
        """Takes a verdict of the machine."""
        self._verdicts.append(verdict)
        self._has_verdict.set()

    def tell(self, event: on.RequestInput) -> None:
        """Feeds an event. A resumed stream may have one after its first request has ended."""
        is_open = self.request in self._registry
        self._registry[self.request] = self
        self._driver.feed(event)
        if not is_open:
            del self._registry[self.request]

    def note_begun(self) -> Json:
        """Feeds a step that the agent has begun without asking, and returns the intent to append at once."""
        self.tell(on.Begun(self.request))
        verdict = self._verdicts.pop()
        assert isinstance(verdict, do.Send)
        return verdict.intent

    def finish(self, outcome: Outcome, members: dict[str, object]) -> do.Record:
        """Feeds a live step's outcome, and returns the entry to append at once."""
        self.tell(on.Finished(self.request, outcome, members))
        verdict = self._verdicts.pop()
        assert isinstance(verdict, do.Record)
        return verdict

    async def verdict(self, hung_up: asyncio.Event) -> do.Verdict:
        """Returns the next verdict. It does not yield to the event loop if there is one already."""
        if not self._verdicts:
            self._has_verdict.clear()
            waits = [asyncio.ensure_future(each.wait()) for each in (self._has_verdict, hung_up)]
            try:
                await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for each in waits:
                    each.cancel()
        if not self._verdicts:
            self.tell(on.HungUp(self.request))
            await self._has_verdict.wait()
        return self._verdicts.popleft()


class StepDrivers:
    """Makes each run's driver when it is first needed.

    Args:
        own_writes: see ``Resumes``.

    Attributes:
        secrets: the drawn secrets that have been replayed to runs.
        change_counters: the change counters of SQLite files, by their identities.
        adopted: in a test, the members that replace those of a copied intent, by task and call. None removes one.
        catch_up: journals the lines that hooks have sent without waiting. The proxy sets it.
        before_turn_ends: is given the task of a run that may end its turn.
    """

    def __init__(
        self, env: Environment, store: ResumeStore, sealer: Sealer, own_writes: Callable[[], OwnWrites] = dict
    ) -> None:
        self.resumes = Resumes(env, store, sealer, own_writes)
        self._env, self._store, self._sealer = env, store, sealer
        self.secrets, self.agent_side = ProcessSecrets(), env.agent_side
        self.change_counters = BoundedDict[str, ChangeCounter](RUNS_KEPT)
        self.adopted: dict[tuple[str, int], Json] = {}
        self.catch_up: Callable[[], None] = lambda: None
        self.before_turn_ends: Callable[[str], Awaitable[None]] | None = None
        self._commands = BoundedDict[str, RunCommands](RUNS_KEPT)
        self._replaced_ids = BoundedDict[str, set[str]](RUNS_KEPT)

    def commands(self, run: Run) -> RunCommands:
        """Returns the commands of a run. An answer of one turn may order a command of the next."""
        if isinstance(run.steps, StepDriver):
            return run.steps.commands
        if run.token not in self._commands:
            self._commands[run.token] = RunCommands(self.agent_side)
        self._commands.move_to_end(run.token)
        return self._commands[run.token]

    def journal(self, run: Run, hung_up: asyncio.Event | None = None) -> CallJournal:
        """Returns a run's journal, for a call whose agent may hang up."""
        return CallJournal(run, self._store, self._sealer, self._env.clock, hung_up, self.adopted)

    async def of(self, journal: CallJournal) -> StepDriver:
        """Returns the driver of a journal's run.

        Raises:
            CallRefused, StoreError: the journal cannot be read.
        """
        run = journal.run
        history = await journal.history(is_complete=run.journal is None or self._env.config.offline)
        if not isinstance(run.steps, StepDriver):
            history.waive(self._env.config.records)
            self._replaced_ids |= history.replaced_ids.effects
            history.replaced_ids.effects = self._replaced_ids
            forget = partial(self._commands.pop, run.token, None)
            run.steps = StepDriver(self._env, self.journal(run), history, self.commands(run), self.resumes, forget)
        return run.steps

    async def of_run(self, run: Run) -> StepDriver:
        """Like ``of``, for a caller that does not wait on behalf of a call."""
        return await self.of(self.journal(run))

    async def judge_write(
        self, runs: Sequence[Run], writes: Mapping[str, str], *, is_evident: bool = False
    ) -> tuple[Json, bool]:
        """Returns ``Bookkeeping.judge`` for a write of one of some runs, and whether a resume lets it pass.

        Raises:
            CallRefused, StoreError: a journal cannot be read.
        """
        drivers = {run: await self.of_run(run) for run in runs if run.journal is not None}
        marks = [(self.journal(run), driver.resume.marks) for run, driver in drivers.items()]
        await self.resumes.books.load()
        members = self.resumes.books.judge(writes, marks, is_evident=is_evident) if drivers else {}
        is_resumed = len(runs) == 1 and all(driver.history.resumes for driver in drivers.values())
        if not (is_resumed and members):
            return members, False
        return members, "is_books" in members or await drivers[runs[0]].resume.is_process_setup(writes)

    async def note_own_write(self, runs: Sequence[Run], place: str, sample: str) -> None:
        """Journals for some runs that code without a run writes to a table; for bookkeeping, once in a round."""
        await self.judge_write(runs, {place: sample})
        for journal in map(self.journal, runs):
            ledger, of_round = journal.ledger, journal.run.uses.of_round
            if ledger is not None and not (place in ledger.books and ("changed", place) in of_round):
                of_round.add(("changed", place))
                note(journal, own_writes=[place])

    async def retries_message(self, run: Run) -> bool:
        """See ``RunResume.retries_message``."""
        if (ledger := self.journal(run).ledger) and ledger.has_loop and run.number > 1 and run.is_wanted:
            with suppress(CallRefused, StoreError):
                return await (await self.of_run(run)).resume.retries_message()
        return False

    async def server_ids(self, run: Run) -> dict[str, str]:
        """Returns a re-run's ``History.server_ids``. Without them it gets new ids, which is safe."""
        journal = self.journal(run)
        with suppress(CallRefused, StoreError):
            if run.journal is None or (run.continues_others and journal.ledger and journal.ledger.has_calls):
                return (await journal.history(is_complete=self._env.config.offline)).server_ids
        return {}

    async def may_end_turn(self, run: Run, *, is_question: bool) -> bool:
        """See ``runs.TurnGuard``. While the store is down it waits, as the entry that ends the turn would."""
        run.close_burst()
        await run.processes.check_coding_agents()
        journal = self.journal(run)
        if run.halting and journal.ledger and journal.ledger.unsettled.keys() & {WORKSPACE, STORED_SESSION}:
            return False  # the stop has cut this turn short, so it has no result, and has left nothing out
        has_effects = run.continues_others and journal.ledger is not None and bool(journal.ledger.affected)
        if await self.retries_message(run):
            return False
        while (run.steps is not None or has_effects) and run.is_wanted:
            with suppress(CallRefused, StoreError):
                driver = await self.of(journal)
                await driver.commands.end_turn(journal, is_question=is_question)
                await driver.notice_hang_ups()
                await driver.books.check_files(journal, driver.resume.marks, is_end=True)
                with driver.begin(TURN_END) as pending:
                    answers = run.conversation.turn().answers if is_question else None
                    pending.tell(on.TurnEnding(pending.request, is_question, answers))
                    verdict = await pending.verdict(asyncio.Event())
                if not isinstance(verdict, do.Hold):
                    if self.before_turn_ends is not None:
                        await self.before_turn_ends(run.task)
                    return True
                is_diverged = verdict.entries and all(entry["reason"] == DIVERGED for entry in verdict.entries)
                if is_diverged and await driver.start_over():
                    return False
                for entry in verdict.entries:
                    journal.append(entry)
                return False
            await asyncio.sleep(RELOAD_S)
        return True
