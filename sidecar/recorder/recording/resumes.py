"""Plans resumes, and follows each run through its task's loops. ``bridge.resume`` has the rules."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Protocol

from bridge.a2a.reconciliation.narration import Said
from bridge.a2a.turns.repeats import unchecked_uses
from bridge.calls.identity.keys import Effect
from bridge.calls.stored.ledger import UNKNOWN_ORIGIN, CallPhase, step_of
from bridge.entries import parse_entry
from bridge.forks.killed_runs import KilledJournal, Parsed
from bridge.journal import CONTENT_BEGINS, TERMINAL, Kind
from bridge.jsontext import write
from bridge.protection import review_of_repeats
from bridge.resume import bookkeeping
from bridge.resume.loops import CheckpointWriter, ModelCall, TaskLoops
from bridge.resume.plan import RESTARTS_MAX, TURNED_AWAY_MAX, Plan, TaskWork, resume_entry, review_of
from bridge.resume.requests import Lost, RunRequests
from bridge.resume.splices import Splice
from bridge.resume.transcript import Reply, Transcript
from bridge.run.transitions import DIVERGED_RUN
from bridge.steps.history import History
from bridge.steps.kinds.value import READ_KINDS, DrawnValues
from sidecar.base.config.recording import ANSWER_BYTES_LIMIT
from sidecar.base.errors import SecretUnreadable
from sidecar.base.ports import EntryReader, KeyValue, Sealer
from sidecar.base.records import Json
from sidecar.base.util.caches import BoundedDict
from sidecar.base.util.encoding import decoded
from sidecar.host.agent_side.files import absent
from sidecar.recorder.recording.bookkeeping import Bookkeeping, RunMarks, as_stored
from sidecar.recorder.recording.journal import CallJournal, CallRefused, fenced, in_review
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import OwnedJournal, entries_of

log = logging.getLogger(__name__)

CACHED_TASKS = 32
TURNED_AWAY_S = 2.0
_READ = (Kind.DISPATCHED, Kind.INPUT, Kind.SUSPENDED, Kind.BOUND, Kind.STEP, Kind.RESOLVED, Kind.CALL)

OwnWrites = Mapping[str, Collection[str]]
"""See ``AgentProcess.own_writes``."""


class ResumeStore(EntryReader, KeyValue, Protocol):
    """The store operations that ``Resumes`` uses."""


def decompress(content: bytes, encoding: str) -> bytes:
    """Returns a stored answer without its ``content-encoding``."""
    return decoded(content, encoding, ANSWER_BYTES_LIMIT) or b""


class Resumes:
    """Reads the loops of tasks. It implements ``runs.ResumePlanner``; its methods raise the store's errors.

    Args:
        own_writes: returns those of the agent's current process.
    """

    def __init__(
        self, env: Environment, store: ResumeStore, sealer: Sealer, own_writes: Callable[[], OwnWrites]
    ) -> None:
        self._env, self._store, self._sealer, self._own_writes = env, store, sealer, own_writes
        self.books = Bookkeeping(env, store)
        self._ended = BoundedDict[str, TaskLoops](CACHED_TASKS)

    @property
    def own_writes(self) -> OwnWrites:
        """The places that the agent's process has changed without a task, as journals name them."""
        return {as_stored(place): verbs for place, verbs in self._own_writes().items()}

    async def read(self, task: str) -> tuple[TaskLoops, TaskWork]:
        """Returns a task's loops and its work."""
        config, loops = self._env.config, TaskLoops(decompress)
        is_decided = config.unrecorded != "auto"  # ``review`` has asked before the run
        work = TaskWork(config.record.rules().repeatable, is_decided)
        entries = self._as_if_sent(task) if config.has_kills else self._entries(task)
        async for position, kind, body in entries:
            if kind in TERMINAL:
                self._ended[task] = loops
            loops.apply(position, kind, body)
            work.apply(position, kind, body)
        return loops, work

    async def _entries(self, task: str, kinds: Collection[Kind] = _READ) -> AsyncIterator[Parsed]:
        async for entry in entries_of(self._store, task):
            if entry.kind in TERMINAL:
                yield entry.seq, entry.kind, {}
            elif entry.kind in kinds and entry.body and not entry.body.startswith(CONTENT_BEGINS):
                body = parse_entry(entry)
                yield entry.seq, entry.kind, self._opened(body) if entry.kind is Kind.CALL else body

    async def _as_if_sent(self, task: str) -> AsyncIterator[Parsed]:
        for entry in KilledJournal([entry async for entry in self._entries(task)]).as_if_sent():
            yield entry

    async def loops(self, task: str) -> TaskLoops:
        """Returns a task's loops. An erased task has none."""
        cached = self._ended.get(task)  # other tasks may evict it during the read
        if cached is not None and await self._store.entries(task, 0, 1):
            return cached
        return (await self.read(task))[0]

    async def entry(self, task: str, position: int) -> Json:
        """Returns the body of a ``call`` entry, or {} if it has been erased."""
        entries = await self._store.entries(task, position - 1, 1)
        return self._opened(parse_entry(entries[0])) if entries and entries[0].body else {}

    def _opened(self, body: Json) -> Json:
        with suppress(SecretUnreadable):
            return body | self._sealer.unseal(body["sealed"]) if "sealed" in body else body
        return body

    async def places(self, loops: TaskLoops, work: TaskWork) -> set[str]:
        """Returns the places of a task's bookkeeping, with the evidence that its files have now."""
        places = work.books(loops, await self.books.known(work.written_places), self.own_writes)
        if paths := [path for path in work.written if not bookkeeping.covers_file(places, path)]:
            replies = [(reply, loop.message) for loop in loops.loops for reply in loop.replies[-8:]]
            marks = [mark for reply, message in replies for mark in bookkeeping.marks_of_reply(reply, message)]
            places |= (await self.books.search(paths, marks, 0.0))[0]
        return places

    async def plan(self, journal: OwnedJournal, *, from_answer: bool = False) -> bool:
        """See ``ResumePlanner.plan``."""
        handoff = journal.handoff
        if handoff.calls is None or not handoff.calls.has_calls:
            return True
        if (plan := await self._plan(journal, from_answer=from_answer)) is not None:
            journal.write_calls(write(plan.entry(handoff.attempts)))
            if plan.review is None:
                text = "task %s: it resumes from the model's transcript, and skips %d finished rounds"
                log.info(text, journal.task_id, len(plan.skipped), extra=journal.log_extra())
        if handoff.calls.unattributed and handoff.calls.review() is None:
            journal.write_calls(write(resume_entry(handoff.attempts, review={})))
        return handoff.calls.review() is None

    async def _plan(self, journal: OwnedJournal, *, from_answer: bool) -> Plan | None:
        handoff = journal.handoff
        if (
            handoff.calls is None
            or not handoff.calls.has_calls
            or self._env.compares_prompts(handoff)
            or handoff.cut
        ):
            return None
        await journal.written()
        loops, work = await self.read(journal.task_id)
        places = await self.places(loops, work)
        work.from_answer |= from_answer
        plan = work.plan(loops, places, self.own_writes, is_checked=handoff.coverage.is_checked)
        if plan is None:
            return None
        if self._env.config.has_kills:
            plan = KilledJournal([entry async for entry in self._entries(journal.task_id)]).extended(plan)
        if plan.files and (missing := await self._env.agent_side.ask_or([], absent, plan.files)):
            review = review_of((("wrote", path) for path in missing), "missing")
            return plan._replace(reviews=[*plan.reviews, review])
        return plan

    async def may_begin(self, journal: OwnedJournal, *, from_turn: bool) -> bool:
        """See ``ResumePlanner.may_begin``."""
        attempts = journal.handoff.attempts
        review = await self._review_of_repeats(journal, from_turn=from_turn) if attempts > 1 else None
        if review is not None:
            journal.write_calls(write(resume_entry(attempts, review=review)))
        return review is None

    async def _review_of_repeats(self, journal: OwnedJournal, *, from_turn: bool) -> Json | None:
        handoff, calls = journal.handoff, journal.handoff.calls
        has_uses = handoff.coverage.further or (calls is not None and (calls.unrecorded or calls.outside))
        if handoff.coverage.asks_review or handoff.cut or not (has_uses and self._env.config.guards_repeats):
            return None
        await journal.written()
        loops, work = await self.read(journal.task_id)
        places = await self.places(loops, work)
        if self._env.compares_prompts(handoff):  # it has no plan, and so skips no round
            loops = TaskLoops(decompress)
        return review_of_repeats(handoff, work, loops, places, from_turn=from_turn)

    async def conditions(self, journal: OwnedJournal, *, from_answer: bool, from_turn: bool) -> list[Json]:
        """See ``ResumePlanner.conditions``."""
        until = journal.handoff.tip.seq
        plan = await self._plan(journal, from_answer=from_answer)
        repeats = await self._review_of_repeats(journal, from_turn=from_turn)
        found = [review | {"until": until} for review in (*(plan.reviews if plan else ()), repeats) if review]
        calls, dropped = journal.handoff.calls, {*map(step_of, plan.dropped if plan else ())}
        if calls and (strays := [mark for step, mark in calls.unattributed.items() if step not in dropped]):
            found.append({"reason": UNKNOWN_ORIGIN, "effects": strays})
        return [*found, *filter(None, [await self._review_of_secrets(journal, plan)])]

    async def _review_of_secrets(self, journal: OwnedJournal, plan: Plan | None) -> Json | None:
        calls, run = journal.handoff.calls, journal.handoff.attempts + 1
        if not (
            calls
            and calls.has_values
            and (uses := unchecked_uses(calls, self._env.config.record.rules().repeatable))
        ):
            return None
        values = DrawnValues(run)
        async for position, kind, body in self._entries(journal.task_id, READ_KINDS):
            values.apply(position, kind, body)
        if plan is not None:
            values.apply(journal.handoff.tip.seq, Kind.CALL, plan._replace(reviews=()).entry(run))
        return values.foreseen_review(" ".join(uses[0]))

    async def effects(self, task: str) -> dict[str, int]:
        """Returns by key the position of the answer of each of a task's effects."""
        keys, answers = dict[int, str](), dict[str, int]()
        async for position, _, body in self._entries(task):
            if body.get("phase") == CallPhase.INTENT and body.get("effect") == Effect.ONCE:
                keys[body["call"]] = body.get("key", "")
            elif body.get("phase") == CallPhase.ANSWER and body["call"] in keys:
                answers[keys[body["call"]]] = position
        return answers

    async def has_loops(self, task: str) -> bool:
        """See ``ResumePlanner.has_loops``."""
        return any(loop.final_text for loop in (await self.loops(task)).loops)

    async def answers(self, task: str) -> list[Said]:
        """See ``ResumePlanner.answers``."""
        loops = (await self.read(task))[0]
        replies = {call.call: call.reply for loop in loops.loops if loop.uses_tools for call in loop.calls}
        return [Said(reply.text, call in loops.skipped) for call, reply in sorted(replies.items()) if reply]

    async def untraced_tools(self, task: str, *, is_open: bool) -> set[str]:
        """See ``ResumePlanner.untraced_tools``."""
        loops, work = await self.read(task)
        return work.untraced_tools(loops, await self.places(loops, work), loops.turn + (not is_open))

    async def asks_by_answering(self, task: str, *, is_waiting: bool) -> tuple[bool, bool]:
        """See ``ResumePlanner.asks_by_answering``."""
        loops, work = await self.read(task)
        earlier = [loops.of_turn(turn) for turn in range(loops.turn + is_waiting)]
        has_books = bool(await self.places(loops, work))
        ended = ([loop for loop in turn if loop.uses_tools or has_books] for turn in earlier)
        is_plain = bool(earlier) and all(turn and all(loop.final_text for loop in turn) for turn in ended)
        has_rounds = any(len(loop.calls) > 1 for turn in earlier for loop in turn)
        return is_plain, has_books and not has_rounds


class RunResume:
    """The part of one run's driver that concerns loops. Its methods may raise ``CallRefused`` and ``StoreError``.

    Attributes:
        checkpoints: stores the run's model requests.
        marks: the evidence of its bookkeeping.
    """

    def __init__(self, env: Environment, resumes: Resumes, journal: CallJournal, history: History) -> None:
        self._env, self._resumes, self._journal, self._history = env, resumes, journal, history
        self._run, self._loading = journal.run, asyncio.Lock()
        self.checkpoints, self.marks = CheckpointWriter(), RunMarks(journal.run)
        self._requests: RunRequests | None = None
        self._rehearsed: list[int] = []
        self._starts_over = False
        self._awaited: tuple[Splice, Callable[[], Reply | None]] | None = None

    async def requests(self) -> RunRequests | None:
        """Returns the run's requests, or None if it has no recordings to place and no history to mend."""
        run, member = self._run, self._run.conversation.splices()
        is_compared = self._env.compares_prompts(run.journal.handoff if run.journal is not None else None)
        if is_compared or not (member or run.number != 1):
            return None
        async with self._loading:
            if self._requests is None:
                await self._journal.committed()
                own = await self._resumes.loops(run.task)
                earlier = [await self._resumes.loops(task) for task in member.get("tasks", ()) if task != run.task]
                losses = [await self._lost(loss, own) for loss in member.get("lost", ())]
                self._requests = RunRequests(own, self._history.unused_by_others, earlier, losses)
                for call in self._rehearsed:
                    self._requests.places.note_given(call)
        return self._requests

    def note_rehearsed(self, call: int) -> None:
        """Notes a recording that a rehearsal has taken without the loops. A later call may need them."""
        if self._requests is None:
            self._rehearsed.append(call)
        else:
            self._requests.places.note_given(call)

    async def _lost(self, loss: Json, own: TaskLoops) -> Lost:
        task, before = [
            own if name == self._run.task else await self._resumes.loops(name)
            for name in (loss["task"], loss["before"])
        ]
        return Lost.of(task, before, loss)

    def turn(self, requests: RunRequests) -> int:
        """Returns the turn that the run is in."""
        answers = self._run.conversation.turn().answers
        return requests.task.turn if answers is None else answers

    def due(self, requests: RunRequests, request: Transcript) -> ModelCall | None:
        """Returns the recorded call in a request's place. A rehearsal goes through all turns of its task."""
        turns = range(requests.task.turn + 1) if self._run.journal is None else [self.turn(requests)]
        turn = next((turn for turn in turns if requests.places.unopened(turn)), turns[0])
        return requests.places.due(request, turn)

    async def for_provider(
        self, requests: RunRequests, request: Transcript, read: Callable[[], Reply | None]
    ) -> Transcript:
        """Returns what to send for a live request. ``read`` will return its answer."""
        if self._awaited is not None and (reply := self._awaited[1]()) is not None:
            self._awaited[0].reply, self._awaited = reply, None
        if (splice := requests.unanswered(request)) is not None:
            self._awaited = splice, read
            return splice.again()
        turn = self.turn(requests)
        if requests.places.would_repeat(request, turn) is not None:
            await self.require_review("placeless")
        return requests.for_provider(request, turn, is_rerun=self._run.number > 1)

    async def require_review(self, cause: str) -> None:
        """Stops the run for a review of its skipped rounds, unless an operator has given that."""
        loops, work = await self._resumes.read(self._run.task)
        if not work.is_allowed(cause):
            await self._stop(review=review_of(work.skipped_uses(loops), cause))
            raise in_review()

    async def is_process_setup(self, writes: Mapping[str, str]) -> bool:
        """Returns ``TaskWork.is_process_setup`` for a resumed run's write, given as its text by table."""
        if self._run.conversation.has_called_model or not (
            writes and all(map(bookkeeping.is_upsert, writes.values()))
        ):
            return False
        await self._journal.committed()
        return (await self._resumes.read(self._run.task))[1].is_process_setup(writes)

    async def check_own_writes(self) -> None:
        """Ends a replay if the agent has changed its bookkeeping since the plan, as delayed start-up code does."""
        if self._history.resumes or self._run.number < 2 or not (own_writes := self._resumes.own_writes):
            return
        if self._history.unused and self._may_start_over():
            loops, work = await self._resumes.read(self._run.task)
            if work.is_touched(await self._resumes.places(loops, work), own_writes):
                await self._stop(blamed=[])
                raise fenced()

    async def start_over(self, unused: Sequence[int], *, may_skip: bool = True) -> bool:
        """Gives a run up that has diverged, if a resume may do without the review. Returns whether it has.

        Args:
            unused: the effects that the run has yet to make.
            may_skip: the cause may lie in a round. Otherwise only live bookkeeping can help.
        """
        if not self._may_start_over() or (requests := await self.requests()) is None:
            return self._starts_over
        await self._journal.committed()
        loops, work = await self._resumes.read(self._run.task)
        if work.restarts >= RESTARTS_MAX or not any(loop.uses_tools for loop in loops.loops):
            return False
        if loops.has_skipped_mixed_round:  # its memory may be the cause, and a further skip would hide that
            return False
        books = work.bookkeeping_steps(await self._resumes.places(loops, work))
        blamed: list[int] = []
        if self._history.resumes or not books:
            current = requests.places.finished_rounds or work.to_blame(loops, unused)
            blamed = [call for call in current if may_skip and call not in loops.skipped]
            blamed = blamed or [call for call in books if self._history.unused_by_others(call)]  # closing writes
            if not blamed:
                return False
        if not self._starts_over:  # a parallel step may have been quicker
            await self._stop(blamed=blamed)
        return True

    async def retries_message(self) -> bool:
        """Gives a re-run up that ends without going on with its loop. Returns whether it has.

        The agent may take the message for a duplicate, still be starting, or be busy with the same job.
        """
        may_retry = self._may_start_over() and not self._run.conversation.has_called_model
        if not may_retry or (requests := await self.requests()) is None:
            return False
        run, due = self._run, filter(requests.task.is_exact, requests.places.unopened(self.turn(requests)))
        # In a replay, a framework may have stored a loop's end, and give that without asking its model.
        is_suspect = run.conversation.has_failed or self._history.resumes
        if not any(loop.uses_tools and (is_suspect or not loop.final_text) for loop in due):
            return False
        loops, work = await self._resumes.read(run.task)
        if work.turned_away >= TURNED_AWAY_MAX or work.has_new_uses(await self._resumes.places(loops, work)):
            return False
        log.info(
            "task %s: the agent has not taken its message up, which is sent again",
            run.task,
            extra={"task": run.task, "fence": 0},
        )
        await asyncio.sleep(TURNED_AWAY_S * 2**work.turned_away)
        self._note(turned_away=True)
        run.was_turned_away = run.halting = True
        run.owner.lose(DIVERGED_RUN)
        await run.stop()
        return True

    def _note(self, **members: object) -> None:
        with suppress(CallRefused):
            self._journal.append(resume_entry(self._run.number, **members))

    def _may_start_over(self) -> bool:
        run, config = self._run, self._env.config
        if run.journal is None or run.number < 2 or run.halting or config.record.on_divergence != "review":
            return False
        handoff = run.journal.handoff
        return not (self._env.compares_prompts(handoff) or handoff.cut) and self._env.attempts_left(handoff) > 1

    async def _stop(self, **members: object) -> None:
        run = self._run
        self._note(**members)
        if "blamed" in members:
            log.info(
                "task %s: its re-run has diverged, and starts again",
                run.task,
                extra={"task": run.task, "fence": 0},
            )
            run.processes.restart_agent()
            run.halting = self._starts_over = True
            run.owner.lose(DIVERGED_RUN)
        await run.stop()
