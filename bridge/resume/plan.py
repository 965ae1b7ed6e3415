"""Chooses how a lost run is recovered: by a replay, else by a resume, else by a review.

A *round* is one answer of a loop and the work up to the next request. It is *finished* once that request is in the
journal, and otherwise *cut*. A resume skips the finished rounds that did unrecorded work, and hands the others to
the agent again with their steps replayed. Bookkeeping is live.

A ``resume`` entry precedes each run of a task that resumes. Its members are those of ``Plan``. A run that has
diverged writes one with ``blamed``, the rounds or writes that its successor must drop. One with ``review`` asks
for that. One with ``turned_away`` says that the agent has ended a re-run without taking its message up.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from math import inf
from typing import Any, Final, NamedTuple

from bridge.admission import FILE_VERBS, Admitted, Verb, as_journalled, is_declared
from bridge.advice import described
from bridge.calls.stored.ledger import OPEN_QUESTION, CallPhase
from bridge.journal import Kind
from bridge.jsontext import Json
from bridge.lifecycle.coverage import UNRECORDED, Use
from bridge.resume import bookkeeping
from bridge.resume.draws import renumbered
from bridge.resume.loops import Loop, ModelCall, TaskLoops
from bridge.resume.losses import fills_cart, only_reads
from bridge.review import PLACES_MAX
from bridge.step_kinds import StepKind, database_of

RESTARTS_MAX: Final = 2
"""How often a task starts again because a re-run has diverged, before it needs a review."""
TURNED_AWAY_MAX: Final = 3
_DRIVER: Final = "the driver "
REPEATED: Final = "repeat"
"""The cause of a review of ``uses_outside_rounds``."""
MEMORY: Final = "memory"
"""The cause of a review of what a skipped round has left in the agent's memory."""


class Plan(NamedTuple):
    """A resume.

    Attributes:
        skipped: the model calls whose rounds the agent is not given.
        dropped: the steps that are never replayed: those of these rounds, and the bookkeeping.
        waived: the side calls and closing writes, which the agent need not make again.
        withheld: the positions of the entries whose ids, drawn values and rows are not given again.
        omitted: those of them whose draws the run does not make.
        renumbered: the new keys of the other draws; see ``bridge.resume.draws``. The key "" withholds one.
        places: the bookkeeping.
        files: the files that the skipped rounds have left, and which the agent's host must have.
        repeats: something unrecorded that is no bookkeeping happens again, such as a write before the first call.
        renames: the message gets a new id, since the agent may take it for a duplicate.
        from_answer: this run and all later ones are sent only the client's last answer.
        reviews: the conditions that an operator must accept first.
    """

    skipped: Sequence[int] = ()
    dropped: Sequence[int] = ()
    waived: Sequence[int] = ()
    withheld: Sequence[int] = ()
    omitted: Sequence[int] = ()
    renumbered: Mapping[str, str] = {}
    places: Sequence[str] = ()
    files: Sequence[str] = ()
    repeats: bool = False
    renames: bool = False
    from_answer: bool = False
    reviews: Sequence[Json] = ()

    @property
    def review(self) -> Json | None:
        """The first of those, which stops the run."""
        return next(iter(self.reviews), None)

    def entry(self, run: int) -> Json:
        """Returns the body of its entry."""
        members = {"review": self.review} if self.review else self._replace(files=())._asdict()
        return resume_entry(run, **{name: value for name, value in members.items() if value})


def resume_entry(run: int, **members: object) -> Json:
    """Returns the body of a ``resume`` entry."""
    return {"phase": CallPhase.RESUME, "call": 0, "run": run, **members}


def review_of(uses: Iterable[Use], cause: str) -> Json:
    """Returns the review of a re-run that would repeat some uses. ``cause`` names a case in ``bridge.advice``."""
    named = [*dict.fromkeys(uses)][:PLACES_MAX]
    words = ", ".join(map(" ".join, named))
    return described({"reason": UNRECORDED, "use": words, "places": [name for _, name in named], "cause": cause})


@dataclass(eq=False)
class _Round:
    """One run's work after one answer."""

    loop: Loop
    call: ModelCall
    start: int
    end: float = inf

    @property
    def is_finished(self) -> bool:
        return self.call is not self.loop.calls[-1]

    @property
    def orders_work(self) -> bool:
        return self.is_finished or (self.call.reply is not None and self.call.reply.has_calls)

    @property
    def tools(self) -> set[str]:
        return {call.name for call in self.call.reply.calls} if self.call.reply else set()

    def __contains__(self, position: int) -> bool:
        return self.start < position < self.end

    def encloses(self, loop: Loop) -> bool:
        """Whether a loop has begun in it, and so is a tool's."""
        return loop is not self.loop and loop.calls[0].call in self


@dataclass
class _Step:
    target: str
    kind: str
    is_effect: bool
    places: Sequence[str] = ()
    inserts: Sequence[str] = ()
    counters: Sequence[str] = ()
    origin: str = ""
    is_settled: bool = False
    can_be_looked_up: bool = False  # as a commit to Postgres can
    sets_up: str = ""

    def is_within(self, places: Collection[str]) -> bool:
        """Whether it has written only to some places, or has set up the directory of one."""
        if self.sets_up:
            return any(place.startswith(f"{self.sets_up}/") for place in places)
        return bool(self.places) and all(place in places for place in self.places)


@dataclass
class TaskWork:
    """Folds what a task's runs have done between their model calls.

    Args:
        repeatable: the items of ``record.repeatable``.
        may_repeat: the operator has allowed unrecorded work to happen again.

    Attributes:
        places: the bookkeeping that the journal names.
        written: the unrecorded files.
        resumes: an earlier run has resumed or diverged, so no later one replays.
        from_answer: see ``Plan``.
        restarts, turned_away: how often a run has diverged, and how often the agent has not taken it up.
    """

    repeatable: Sequence[str] = ()
    may_repeat: bool = False
    places: set[str] = field(default_factory=set)
    written: dict[str, None] = field(default_factory=dict)
    resumes: bool = False
    from_answer: bool = False
    restarts: int = 0
    turned_away: int = 0
    _events: list[tuple[int, int]] = field(default_factory=list)  # each model call of a run; call 0 ends a turn
    _unreceived: set[int] = field(default_factory=set)  # the positions of those whose answers no agent got
    _uses: list[tuple[int, Use]] = field(default_factory=list)
    _used: set[Use] = field(default_factory=set)
    _steps: dict[int, _Step] = field(default_factory=dict)
    _asked: list[tuple[int, int]] = field(default_factory=list)  # each step of a run, by position
    _draws: dict[int, Json] = field(default_factory=dict)  # the values in each entry, by key
    _reads: list[int] = field(default_factory=list)
    _snapshots: list[int] = field(default_factory=list)  # the positions of those with changes to a workspace
    _blamed: set[int] = field(default_factory=set)
    _own_writes: dict[int, set[str]] = field(default_factory=dict)  # by the number of the ``_events`` before them
    _tables_at: dict[int, Sequence[str]] = field(default_factory=dict)  # the same, by position
    _present: set[str] = field(default_factory=set)
    _has_background: bool = False
    _asked_at: dict[str, int] = field(default_factory=dict)  # by cause, the last entry that asks for a review
    _allowed: dict[str, int] = field(default_factory=dict)  # likewise, that an operator has resolved
    _suspended_at: int = 0

    def apply(self, position: int, kind: Kind, body: Mapping[str, Any]) -> None:
        """Applies the next entry, with its ``sealed`` members opened."""
        if kind is Kind.SUSPENDED or (kind is Kind.BOUND and (body.get("fresh") or "replayed" in body)):
            self._events.append((position, 0))
            self._suspended_at = position if kind is Kind.SUSPENDED else self._suspended_at
        elif kind is Kind.RESOLVED:
            self._allowed, self._asked_at = self._allowed | self._asked_at, {}
            for effect in body.get("effects") or ():
                self._allowed |= {effect["cause"]: effect["until"]} if "until" in effect else {}
                self._allowed |= {REPEATED: position} if effect["step"] == OPEN_QUESTION else {}
                step = self._steps.get(int(number) if (number := effect["step"][5:]).isdecimal() else 0)
                if step is not None:
                    step.origin, step.is_settled = "", True
        elif kind is Kind.CALL and body["phase"] in (CallPhase.UNRECORDED, CallPhase.OUTSIDE):
            self._apply_use(position, body)
        elif kind is Kind.CALL and body["call"]:
            self._apply_step(position, body)
        elif kind is Kind.CALL:
            self._apply_other(position, body)

    def _apply_use(self, position: int, body: Mapping[str, Any]) -> None:
        verb, name = body.get("use") or ("used", body["address"])
        is_harmless = "repeatable" in body or is_declared(name, self.repeatable)
        if not is_harmless and as_journalled(body.get("rule", "")) is Admitted.UNRECORDED:
            self._uses.append((position, (verb, name)))
            self._used.add((verb, name))
            self.written |= {name: None} if verb in FILE_VERBS else {}

    def _apply_step(self, position: int, body: Mapping[str, Any]) -> None:
        phase, call = body["phase"], body["call"]
        if phase in (CallPhase.INTENT, CallPhase.HELD):
            is_effect = body.get("effect") in ("once", "idempotent") or "was_guarded" in body
            names = ("places", "inserts", "counters", "origin", "sets_up")
            members = {name: body[name] for name in names if name in body}
            # A resume holds a write in doubt as a repeatable one, which must not replace the write's intent.
            self._steps.setdefault(call, _Step(body["target"], body.get("kind", ""), is_effect, **members))
            self._steps[call].is_settled = phase == CallPhase.HELD
            self._steps[call].can_be_looked_up = body.get("effect") == "idempotent"
            self._draws[call] = self._draws.get(call, {}) | body.get("ids", {})
        if (step := self._steps.get(call)) is None:
            return
        if phase in (CallPhase.INTENT, CallPhase.REPLAYED):
            self._asked.append((position, call))
            self._events += [(position, call)] if step.kind == StepKind.MODEL else []
        elif phase == CallPhase.EFFECT:
            step.is_effect = True
        elif phase in (CallPhase.ANSWER, CallPhase.FAILED):
            step.is_settled = "unknown" not in body
            self._unreceived.update([call] if "late" in body else ())

    def _apply_other(self, position: int, body: Mapping[str, Any]) -> None:
        phase = body["phase"]
        if phase == CallPhase.VALUES:
            self._draws[position] = body.get("clocks", {}) | body.get("drawn", {})
        elif phase == CallPhase.READS:
            self._reads.append(position)
        elif phase == CallPhase.FILES:
            self._snapshots += [position] if body.get("changes") else []
        elif phase == CallPhase.BOOKS:
            self.places.update(body.get("places", ()))
            self._present = self._present.union(body.get("present", ())).difference(body.get("gone", ()))
            self._apply_own_writes(position, body.get("own_writes", ()))
            self._has_background |= "background" in body
        elif phase == CallPhase.RESUME and "review" in body:
            self._asked_at |= {body["review"]["cause"]: position} if body["review"] else {}
        elif phase == CallPhase.RESUME:
            self.resumes, self.restarts = True, self.restarts + ("blamed" in body)
            self.turned_away += "turned_away" in body
            self.from_answer |= "from_answer" in body
            names, omitted = body.get("renumbered", {}), {*body.get("omitted", ())}
            draws = (pair for pair in self._draws.items() if pair[0] not in omitted)
            self._draws = {at: {names.get(key, key): values[key] for key in values} for at, values in draws}
            self.places.update(body.get("places", ()))
            self._blamed.update(body.get("blamed", ()), body.get("skipped", ()))

    def _apply_own_writes(self, position: int, tables: Sequence[str]) -> None:
        """A table is reported after its use, and so perhaps in the next round."""
        self._own_writes.setdefault(len(self._events), set()).update(tables)
        self._tables_at[position] = tables
        uses = (("used", table.rpartition("#")[0]) for table in tables)
        self._uses += [(position, use) for use in uses if use in self._used]

    # --- The choice. ---------------------------------------------------------------------------------------------

    @property
    def written_places(self) -> set[str]:
        """The files, tables and keys that the task has written."""
        return {
            *self.written,
            *chain(*self._own_writes.values()),
            *(place for step in self._steps.values() for place in step.places),
        }

    def is_allowed(self, cause: str) -> bool:
        """Returns whether an operator has resolved a review with a cause."""
        return cause in self._allowed

    def has_new_uses(self, places: Collection[str]) -> bool:
        """Returns whether the newest run's turn has done something unrecorded, other than bookkeeping."""
        began = max((at for at, call in self._events if not call), default=0)
        return any(at > began and not name.startswith(_DRIVER) for at, (_, name) in self._work(places))

    def skipped_uses(self, task: TaskLoops) -> list[Use]:
        """Returns the uses in the rounds that a resume skips."""
        skipped = [span for span in self._rounds(task) if span.call.call in task.skipped]
        return [use for at, use in self._work(self.places) if _around(at, skipped)]

    def books(
        self, task: TaskLoops, known: Collection[str], own_writes: Mapping[str, Collection[str]]
    ) -> set[str]:
        """Returns the places of the task that are bookkeeping, given those that other tasks have shown."""
        tools = [span for span in self._rounds(task) if span.orders_work]
        by_tools, by_others = set[str](), set[str]()
        for call, step in self._steps.items():
            if step.inserts:
                (by_tools if _around(call, tools) else by_others).update(step.inserts)
        return self.places.union(known, bookkeeping.repaired(by_tools, by_others, own_writes))

    def is_process_setup(self, tables: Collection[str]) -> bool:
        """Returns whether an upsert, which a resumed run makes before its loop, only prepares the new process.

        An earlier run has reached its model without writing to those tables, which are beside bookkeeping.
        """
        has_reached_model = any(call and at > self._suspended_at for at, call in self._events)
        is_beside = all(bookkeeping.shares_database(table, self.places) for table in tables)
        return has_reached_model and is_beside and self.written_places.isdisjoint(tables)

    def bookkeeping_steps(self, places: Collection[str]) -> list[int]:
        """Returns the steps that have written only to some places.

        Before the first model call, one of those places suffices for a write of unknown origin: background work
        may still be saving an earlier turn, with its traces.
        """
        first_call = next((position for position, call in self._events if call), 0)
        return [
            call
            for call, step in self._steps.items()
            if step.is_within(places)
            or (step.origin and call < first_call and any(place in places for place in step.places))
        ]

    def is_touched(self, places: Collection[str], own_writes: Collection[str]) -> bool:
        """Returns whether code without a task has changed bookkeeping that the task has written too."""
        written = (place for call in self.bookkeeping_steps(places) for place in self._steps[call].places)
        return any(place in own_writes for place in written)

    def plan(
        self, task: TaskLoops, places: Collection[str], own_writes: Collection[str], *, is_checked: bool
    ) -> Plan | None:
        """Returns the plan for the next run, or None for a replay.

        Args:
            task: the loops of the same journal.
            places: from ``books``.
            own_writes: the places and counters that the agent's new process has changed without a task.
            is_checked: the system check has watched the runs, and has seen a native driver's work.
        """
        rounds, books = self._rounds(task), self.bookkeeping_steps(places)
        strays = {call: step for call, step in self._steps.items() if step.origin and call not in books}
        has_loop = any(loop.uses_tools for loop in task.loops)
        closing = self._closing_writes(task, rounds, books)
        books = [call for call in books if call not in closing]
        writes = (self._steps[call] for call in books)
        is_unsettled = any(step.origin or not (step.is_settled or step.can_be_looked_up) for step in writes)
        is_changed = self._has_background or is_unsettled or self.is_touched(places, own_writes)
        if not (self.resumes or self.from_answer or is_changed or (has_loop and (self._uses or strays))):
            return None
        uses = self._work(places)
        has_driver = any(name.startswith(_DRIVER) for _, (_, name) in uses)
        is_unseen = has_driver and not is_checked
        uses = [(at, use) for at, use in uses if not use[1].startswith(_DRIVER)]
        work = sorted([*(at for at, _ in uses), *strays])
        dirty = {
            span.call.call
            for span in rounds
            if span.loop.may_skip(span.call)
            if is_unseen or span.call.call in self._blamed or _any_in(work, span)
        }
        skipped = [span for span in rounds if span.call.call in dirty]
        dropped = {*dirty, *books, *self._inside(skipped, rounds), *self._not_its_own(strays, rounds)}
        private = bookkeeping.private_directories(places, (), "")
        doubted = [(at, use) for at, use in uses if not _overwrites_after_loop(at, use, rounds, private)]
        doubts = {} if self.may_repeat else self._repeated_uses(task, rounds, doubted)
        if not (self.may_repeat or self.is_allowed(MEMORY)):
            doubts[MEMORY] = self._mixed_uses(skipped, uses, books)
        doubts["undone"] = self._undone_counts(places, own_writes)
        dropped |= self._live_reads(dropped)
        sides = [loop.calls[0].call for loop in task.loops if not loop.uses_tools and has_loop]
        withheld, omitted = self._withheld(rounds, skipped, dropped, books)
        files = self._files(skipped, uses, dropped.difference(books))
        repeats = has_driver or any(not _around(at, skipped) for at, _ in uses)
        if self.from_answer:
            earlier = {at for at in (*self._steps, *self._draws, *self._reads) if at < self._suspended_at}
            dropped, omitted = dropped | (self._steps.keys() & earlier), omitted | earlier
        withheld |= omitted
        kept = (key for at, keys in self._draws.items() if at not in omitted for key in keys)
        names = renumbered(kept, (key for at in omitted for key in self._draws.get(at, ())))
        names |= dict.fromkeys(self._keys_of_stored_ids(books, dropped, withheld), "")
        return Plan(
            sorted(dirty), sorted(dropped - {*sides}), [*sides, *closing], sorted(withheld), sorted(omitted),
            names, sorted(places), files,
            repeats=repeats, renames=bool(self.turned_away), from_answer=self.from_answer,
            reviews=[review_of(found, cause) for cause, found in doubts.items() if found],
        )  # fmt: skip

    def uses_outside_rounds(self, task: TaskLoops, places: Collection[str], *, from_turn: bool) -> list[Use]:
        """Returns the unrecorded work that a run would do again, and that no operator has allowed.

        Args:
            task: its loops. ``plan`` has judged the finished rounds, and those of the newest turn.
            places: from ``books``.
            from_turn: the run is sent only the client's last answer.
        """
        rounds = [span for span in self._rounds(task) if span.is_finished or span.loop.turn == task.turn]
        since = max(self._allowed.get(REPEATED, 0), self._suspended_at * from_turn)
        return [use for at, use in self._work(places) if at > since and not _around(at, rounds)]

    def _work(self, places: Collection[str]) -> list[tuple[int, Use]]:
        """Returns the uses that are no bookkeeping."""
        return [(at, use) for at, use in self._uses if not self._is_books(at, use, places)]

    def _is_books(self, position: int, use: Use, places: Collection[str]) -> bool:
        """A database is judged by the tables of that round. If the round has changed no row, all count."""
        if use[0] in FILE_VERBS:
            return bookkeeping.covers_file(places, use[1])
        of_round = self._own_writes.get(bisect_left(self._events, (position, 0)), set())
        tables = self._tables_at.get(position, sorted(of_round))
        is_named = any(table.startswith(f"{use[1]}#") for table in tables)
        return bookkeeping.covers_database(
            places, use[1], tables if is_named else chain(*self._own_writes.values())
        )

    def _rounds(self, task: TaskLoops) -> list[_Round]:
        """Returns the rounds of the loops that use tools, in every run that had them."""
        known = {call.call: (loop, call) for loop in task.loops if loop.uses_tools for call in loop.calls}
        rounds, current = list[_Round](), dict[Loop, _Round]()
        for position, call in self._events:
            if call in known:
                loop = known[call][0]
                if loop in current:
                    current[loop].end = position
                current[loop] = _Round(*known[call], position)
                rounds.append(current[loop])
            elif not call:
                for span in current.values():
                    span.end = position
                current.clear()
        return rounds

    def _closing_writes(self, task: TaskLoops, rounds: Sequence[_Round], books: Collection[int]) -> list[int]:
        """Returns the bookkeeping steps whose places the task has written only after a loop's last answer.

        Such a place may be an outbox, so an equal write is replayed, or needs a review if it is in doubt. One that
        a run has not matched is blamed. In a task without tools, every answer is a last one.
        """
        ends = [span for span in rounds if span.call.reply is not None and not span.orders_work]
        steps = {call: self._steps[call] for call in books}
        late = {call for call in books if any(call > span.call.answered_at for span in _around(call, ends))}
        if not rounds:
            answers = (call.answered_at for loop in task.loops for call in loop.calls if call.reply is not None)
            first_answer = min(answers, default=inf)
            late = {call for call in books if call > first_answer}
        earlier = {place for call, step in steps.items() if call not in late for place in step.places}
        late -= self._blamed
        return sorted(call for call in late if not steps[call].origin and earlier.isdisjoint(steps[call].places))

    def _inside(self, skipped: Sequence[_Round], rounds: Sequence[_Round]) -> set[int]:
        """Returns the steps of some rounds. Beside a parallel loop, an effect may be that loop's, and stays."""
        found: set[int] = set()
        calls = sorted(self._steps)
        loops = {span.loop: None for span in rounds}
        for span in skipped:
            others = [loop for loop in loops if loop is not span.loop and not span.encloses(loop)]
            beside = (
                [other for other in rounds if other.loop in others and _runs_beside(other, span)] if others else []
            )
            foreign = {call.call for loop in others for call in loop.calls}
            for call in calls[bisect_right(calls, span.start) : bisect_right(calls, span.end - 1)]:
                is_anothers = self._steps[call].is_effect and any(call in other for other in beside)
                found.update(() if call in foreign or (is_anothers and not self._steps[call].origin) else [call])
        return found

    def _not_its_own(self, strays: Iterable[int], rounds: Sequence[_Round]) -> set[int]:
        """Returns the effects of unknown origin that were made while the task waited for its model."""
        return {call for call in strays if (around := _around(call, rounds)) and all(map(self._is_idle, around))}

    def _is_idle(self, span: _Round) -> bool:
        """Whether the agent cannot have received the answer with which a round begins."""
        is_first = span.start == span.call.asked_at
        return span.call.reply is None or (is_first and span.call.call in self._unreceived)

    def _live_reads(self, dropped: Collection[int]) -> set[int]:
        """Returns the recorded reads of each Redis server on which no write is replayed."""
        redis = {call: step for call, step in self._steps.items() if step.kind == StepKind.REDIS}
        replayed = {step.target for call, step in redis.items() if step.is_effect and call not in dropped}
        return {call for call, step in redis.items() if step.target not in replayed}

    def _repeated_uses(
        self, task: TaskLoops, rounds: Sequence[_Round], uses: Sequence[tuple[int, Use]]
    ) -> dict[str, list[Use]]:
        """Returns by cause the uses in rounds that would run again, unless an operator has allowed that."""
        found: dict[str, list[Use]] = {"cut": [], "signed": []}
        current = [span for span in rounds if span.loop.turn == task.turn]
        kept = [span for span in rounds if span.is_finished and not span.loop.may_skip(span.call)]
        skipped = [span for span in rounds if span.loop.may_skip(span.call)]
        for at, use in uses:
            if self._is_cut(at, current) and not _is_beside(at, use, current):
                cause = "cut"
            elif _around(at, kept) and not _around(at, skipped):
                cause = "signed" if any(span.call.is_signed for span in _around(at, kept)) else "cut"
            else:
                continue
            if at > self._allowed.get(cause, 0):
                found[cause].append(use)
        return found

    def _mixed_uses(
        self, skipped: Sequence[_Round], uses: Sequence[tuple[int, Use]], books: Collection[int]
    ) -> list[Use]:
        """Returns the uses of the skipped rounds in which one of several tools may only have changed memory.

        Each tool that is not named for a read must account for an effect, a use or a changed workspace. A read may
        account for a connection. A single tool counts only by ``fills_cart``.
        """
        mixed: list[Use] = []
        for span in skipped:
            names = span.tools
            used = {use: None for at, use in uses if at in span}
            effects = {call for at, call in self._asked if at in span and self._steps[call].is_effect} - {*books}
            readers, connections = sum(map(only_reads, names)), sum(verb == Verb.USED for verb, _ in used)
            traces = len(used) + len(effects) + _any_in(self._snapshots, span)
            lacks_traces = traces - min(readers, connections) < len(names) - readers
            if (len(names) > 1 and lacks_traces) or (not effects and fills_cart(names, used)):
                mixed += used
        return mixed

    def _undone_counts(self, places: Collection[str], own_writes: Collection[str]) -> list[Use]:
        """Returns the task's counters that the repair of its job has changed too, as a refund does."""
        if self.is_allowed("undone") or not self.is_touched(places, own_writes):
            return []
        replayed = (step for step in self._steps.values() if not step.is_within(places))
        return [("changed", counter) for step in replayed for counter in step.counters if counter in own_writes]

    def _is_cut(self, position: int, rounds: Sequence[_Round]) -> bool:
        """Whether a use would happen again: in a tool that the kill has cut, or in plain code after a loop."""
        around = _around(position, rounds)
        finished = [span for span in around if span.is_finished]
        for span in (span for span in around if not span.is_finished and not self._is_idle(span)):
            calls = span.call.reply.calls if span.call.reply else ()
            inner = [other for other in around if span.encloses(other.loop)]
            if any(other.encloses(span.loop) for other in finished):
                continue  # the whole tool is skipped
            if not (len(calls) <= 1 and any(other.is_finished or self._is_idle(other) for other in inner)):
                return True
        return False

    def _withheld(
        self, rounds: Sequence[_Round], skipped: Sequence[_Round], dropped: Collection[int], books: Sequence[int]
    ) -> tuple[set[int], set[int]]:
        """Returns the entries whose values are not replayed, and those of the skipped rounds.

        A replayed id must never meet a live store. So beside one, only a replayed effect keeps its draws.
        """
        begins_turn = {at for at, call in self._events if not call}
        starts = sorted({*(span.start for span in rounds), *begins_turn})
        segment_of = partial(bisect_right, starts)
        # An agent that has failed before its loop may have met a store that nothing has shown.
        live = {
            *map(segment_of, (*(at for at, _ in self._uses), *books, *(begins_turn if self.turned_away else ())))
        }
        kept = [at for at, call in self._asked if self._steps[call].is_effect and call not in dropped]
        last_effects = {segment_of(at): at for at in kept}
        asked, withheld = [at for at, _ in self._asked], set[int]()
        begins, ends = sorted(span.start for span in skipped), sorted(span.end for span in skipped)

        def is_skipped(position: int) -> bool:
            return bisect_left(begins, position) > bisect_left(ends, position)

        for position in self._draws:
            segment, step = segment_of(position - 1), self._steps.get(position)
            if step is not None and step.kind == StepKind.MODEL:
                # A tool's result may hold the id of something in memory.
                is_new = segment in live and (not segment or starts[segment - 1] in begins_turn)
            elif position <= last_effects.get(segment, 0):
                following = self._asked[bisect_left(asked, position)][1]
                is_new = following in dropped and (segment in live or step is not None)
            else:
                is_new = segment in live or position in dropped
            withheld.update([position] if is_new else ())
        return withheld, {*filter(is_skipped, (*self._draws, *self._reads))}

    def _keys_of_stored_ids(
        self, books: Collection[int], dropped: Collection[int], withheld: Collection[int]
    ) -> list[str]:
        """Returns the keys of the ids that the bookkeeping has and no replayed effect needs, wherever drawn."""
        effects = [call for call, step in self._steps.items() if step.is_effect and call not in dropped]
        stored = {id_ for call in books for id_ in self._draws.get(call, {}).values()}
        stored -= {id_ for call in effects for id_ in self._draws.get(call, {}).values()}
        given = (values for at, values in self._draws.items() if at not in withheld)
        return [key for values in given for key, value in values.items() if key and str(value) in stored]

    def _files(
        self, skipped: Sequence[_Round], uses: Sequence[tuple[int, Use]], dropped: Collection[int]
    ) -> list[str]:
        allowed = self._allowed.get("missing", 0)
        written = {
            name for at, (_, name) in uses if at > allowed and name in self._present and _around(at, skipped)
        }
        steps = (self._steps[call] for call in dropped if call > allowed)
        databases = (database_of(step.target) for step in steps if step.is_effect)
        return sorted(written.union(path for path in databases if path.startswith("/")))

    def untraced_tools(self, task: TaskLoops, places: Collection[str], turns: int) -> set[str]:
        """Returns the tools of those rounds, in the first turns, that have fewer traces outside than tools."""
        books, tools = self.bookkeeping_steps(places), set[str]()
        steps = ((at, self._steps[call]) for at, call in self._asked if call not in books)
        traces = [at for at, step in steps if step.is_effect or step.kind not in (StepKind.MODEL, StepKind.HTTP)]
        work = self._work(places)
        for span in (span for span in self._rounds(task) if span.loop.turn < turns):
            recorded, uses = sum(at in span for at in traces), [use for at, use in work if at in span]
            if recorded + len(uses) < len(span.tools) or (not recorded and fills_cart(span.tools, uses)):
                tools |= span.tools
        return tools

    def to_blame(self, task: TaskLoops, calls: Iterable[int]) -> list[int]:
        """Returns the finished rounds in which some steps were made."""
        rounds = [span for span in self._rounds(task) if span.loop.may_skip(span.call)]
        return sorted({span.call.call for call in calls for span in _around(call, rounds)[-1:]})


def _around(position: int, rounds: Sequence[_Round]) -> list[_Round]:
    return [span for span in rounds if position in span]


def _is_beside(position: int, use: Use, rounds: Sequence[_Round]) -> bool:
    """Whether a database was written to while the task waited for an answer that starts no tool."""
    around = _around(position, rounds)
    return bool(database_of(use[1])) and all(
        position < span.call.answered_at and not span.orders_work for span in around
    )


def _overwrites_after_loop(position: int, use: Use, rounds: Sequence[_Round], private: tuple[str, ...]) -> bool:
    """Whether code outside any tool has replaced a file in one of the application's private directories."""
    is_private = use[0] == Verb.WROTE and use[1].startswith(private)
    return is_private and not any(span.orders_work for span in _around(position, rounds))


def _any_in(positions: Sequence[int], span: _Round) -> bool:
    index = bisect_right(positions, span.start)
    return index < len(positions) and positions[index] < span.end


def _runs_beside(other: _Round, span: _Round) -> bool:
    """Whether another loop's tools may have been at work during a round, and that round is none of them."""
    overlaps = other.start < span.end and span.start < other.end
    return overlaps and other.orders_work and not other.encloses(span.loop)
