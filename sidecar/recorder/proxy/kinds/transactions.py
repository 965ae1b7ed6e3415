"""Database transactions: answers the hook's requests; ``bridge.steps.kinds.transaction`` has the rules.

The hook connects with ``GET /.dhp/database``, and keeps the connection. Each request and each answer is a line of
JSON. A request has an ``op``, the run's ``token``, the database's ``target`` and, after ``open``, its
``database``. Any answer may be ``{refused, code}``.

| op | other members | answer |
|---|---|---|
| ``open`` | see ``RunTransactions.open`` | ``passes``, or ``database``, ``replays``, ``ids`` |
| ``checked`` | the value ``found`` for the ``query`` in the last answer, and its ``facts`` | ``replays`` |
| ``reads`` | their ``statements``; ``reads``, each with fields of ``Transaction``, and maybe ``is_series`` | |
| ``next`` | see ``RunTransactions.next`` | ``result``, ``held`` and ``open``; ``aside``; or ``replays`` |
| ``end`` | ``held``, ``commits`` | ``is``: ``read``, ``write`` or null; a write's ``keys`` |
| ``stale`` | the ``open`` transaction whose rows have changed, ``summary`` | a refusal; see ``run_again`` |
| ``bypass`` | ``words``, ``summary`` and ``is_new`` of a write that cannot be recorded | |
| ``hold`` | ``reason``, ``summary`` | nothing, if an operator has allowed it |
| ``collided`` | ``key`` and ``summary`` of a live write that was refused as a duplicate | as for ``hold`` |
| ``parse`` | a ``text`` and ``is_sqlite``, without a run or a target | the hook's ``sql.Statement``, for Node |
| ``commit`` | see ``_Commit`` | the recorded ``outcome``, or ``go`` |

After ``go`` the hook commits, and sends ``{outcome, failed}``, or ``{unsent}`` if it has not. The last answer says
that the journal has taken that. A hook that is cancelled while it waits for ``go`` sends ``{unsent}`` and hangs
up, whatever the answer was. ``next`` and ``end`` are only for a run that ``replays``.
Without an idle connection, Node sends ``reads`` as the body of a ``POST`` to the same path.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from itertools import zip_longest
from math import inf
from pathlib import Path
from uuid import uuid4

from bridge.advice import COLLIDES
from bridge.calls.content.answers import operator_answer
from bridge.calls.identity.fresh import Fresh
from bridge.calls.identity.keys import DATABASES, Effect
from bridge.calls.services.apis import Api
from bridge.calls.stored.ledger import DIVERGED, CallPhase
from bridge.journal import Kind
from bridge.jsontext import object_at, write
from bridge.resume.bookkeeping import counters, inserted_by, only_counts, writes_of
from bridge.run.transitions import STALE_ROWS
from bridge.step_kinds import StepKind
from bridge.steps.kinds import lost_writes, transaction
from bridge.steps.kinds.transaction import Statement, Transaction, Transactions
from bridge.steps.machine import EFFECT_WAIT_MS
from bridge.steps.model import Step
from bridge.steps.records import Recording
from sidecar import hook
from sidecar.base.config import Config
from sidecar.base.errors import StoreError
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.base.util import host, row_search
from sidecar.base.util.background import spawn
from sidecar.host.agent_side.client import KeeperLost
from sidecar.host.agent_side.files import change_counter, database_identity
from sidecar.recorder.proxy.bursts import Target
from sidecar.recorder.proxy.envelope import Streams
from sidecar.recorder.proxy.kinds.stdio import read_lines
from sidecar.recorder.proxy.local import Answer, LocalPerformer
from sidecar.recorder.proxy.messages import UpstreamFailed
from sidecar.recorder.proxy.recorder import Recorder
from sidecar.recorder.proxy.steps import LiveStep, OpenStep, StepRequest
from sidecar.recorder.recording.driver import StepDriver, StepDrivers
from sidecar.recorder.recording.journal import CallJournal, CallRefused, fenced, in_review, journal_unavailable
from sidecar.runtime.agent_state.runs import POLL_S

CHECKS_MAX, CHECK_PAUSE_S = 100, 0.1
"""How long a re-run waits for a server to end the transaction of a process that has died."""


class RunTransactions:
    """The transactions of one run, and its journal. Its methods may raise ``CallRefused`` and ``StoreError``.

    Attributes:
        recorded: the transactions of earlier runs.
        held: the recorded ones that are being replayed, by the number that the hook knows.
    """

    def __init__(self, config: Config, journal: CallJournal, driver: StepDriver, steps: StepDrivers) -> None:
        self._steps, self._has_other_rows = steps, False
        self._config, self._journal, self._driver, self._run = config, journal, driver, journal.run
        self.recorded = Transactions(driver.history, sends=not (self._run.journal is None or config.offline))
        self.held: dict[int, Transaction] = {}
        self._resembled: dict[str, str] = {}  # by the key of a new write, the result of ``Transactions.resembled``
        self._loading, self._is_loaded = asyncio.Lock(), False

    @classmethod
    async def of(cls, config: Config, recorder: Recorder, token: str) -> RunTransactions | None:
        """Returns the transactions of the run that a token names for certain, if that run is active."""
        runs = recorder.runs_of("" if token.endswith("?") else token)
        if len(runs) != 1 or runs[0].token != token.removesuffix("?"):
            return None
        journal = recorder.steps.journal(runs[0])
        driver = await recorder.steps.of(journal)
        if not isinstance(found := driver.transactions, cls):
            found = driver.transactions = cls(config, journal, driver, recorder.steps)
        await found._load()
        return found

    async def _load(self) -> None:
        async with self._loading:
            ledger = self._journal.ledger
            if not self._is_loaded and (self._run.journal is None or (ledger and ledger.has_stores)):
                await self._journal.committed()
                async for position, body in self._journal.calls(
                    CallPhase.INTENT, CallPhase.ANSWER, CallPhase.READS, CallPhase.RESUME
                ):
                    self.recorded.apply(position, body)
                self.recorded.end_loading(self._driver.history.begins_at(from_turn=self._driver.facts.from_turn))
                self._append(self.recorded.drop_unused())
            self._is_loaded = True

    def _append(self, members: Json) -> None:
        if members and self._run.journal is not None:
            body = {"phase": CallPhase.READS, "call": 0, "run": self._run.number, **members}
            self._journal.append(body, may_wait=True)

    def rows_member(self, rows: object, pieces: Sequence[Json], request: Json) -> Json:
        """Returns the member for some rows, or {}. They stop at half of a task's size limit, as requests do.

        ``pieces`` are the transactions that they belong to, each with its ``target`` and its ``rows``.
        """
        limit, owned = self._config.journal.task_bytes_max, self._run.journal
        if owned is None:
            return {}
        room = min(limit // 2 - owned.handoff.output if limit else inf, 2 * self._config.record.answer_bytes_max)
        if rows is None or 2 * len(write(rows)) > room:
            self._journal.append_unrecorded(pieces[0]["target"])
            return {}
        secrets = [*self._run.requests.secrets, *Fresh.parse(request.get("fresh", "")).secret_bytes()]
        results = [row[1] for each in pieces for row in each["rows"]]
        if row_search.has_secret(self._run.secrets, results) and self._config.shares_key:
            return {"secret_rows": rows}
        return transaction.rows_member(rows, [*dict.fromkeys(request["statements"])], secrets)

    def target_for(self, target: str) -> str:
        """Returns a database's target in the recordings. A test may run in another directory than its task."""
        if not self._config.offline:
            return target
        return self.recorded.exported_target(target, [str(Path.cwd()), host.home()])

    async def open(self, request: Json) -> Json:
        """Answers ``open``, which may have a file's ``restored_ms``.

        A file that ``is_new`` was made by this run, so nothing in it can be repeated.
        """
        target, database = request["target"], request["database"]
        if request["is_new"]:
            self.recorded.give_up_others(target, database)
        await self.check_file(request)
        answer = self._settle(target, database, {})
        answer["ids"] = sorted(self.recorded.ids)
        if commits := self.recorded.to_check(target, database):
            answer |= {"query": lost_writes.next_query(commits, {}), "facts": {}}
        return answer

    async def check_file(self, request: Json) -> Json:
        """Reads a file's change counter, and journals which writes it has lost. Returns the reading, if any."""
        target, database = request["target"], request["database"]
        if not target.startswith(f"{DATABASES}/") or self._config.offline:
            return {}
        began_ms, value = self._driver.facts.wall_ms, None
        with suppress(KeeperLost):
            value = await self._steps.agent_side.ask_as_agent(change_counter, target.removeprefix(DATABASES))
        if value is None:
            return {}
        counter = self._steps.change_counters.setdefault(database, lost_writes.ChangeCounter())
        if request.get("restored_ms"):
            counter.note(-1, request["restored_ms"])
        counter.note(value, began_ms)
        self._append(self.recorded.check_file(target, database, counter))
        return {"counter": [value, self._driver.facts.wall_ms]}

    async def note_counter(self, request: Json, calls: list[int]) -> None:
        """Journals a file's change counter after the writes of a burst."""
        with suppress(CallRefused):
            if reading := await self.check_file(request):
                self._append({"counted": calls, **reading})

    async def check(self, request: Json) -> Json:
        """Answers ``checked``, with a further query if the server has yet to tell something."""
        target, database = request["target"], request["database"]
        commits, facts = self.recorded.to_check(target, database), request["facts"]
        facts |= json.loads(request["found"] or "{}") | {"checks": facts.get("checks", 0) + 1}
        if request["found"] and facts["checks"] < CHECKS_MAX and (query := lost_writes.next_query(commits, facts)):
            await asyncio.sleep(CHECK_PAUSE_S)
            return {"query": query, "facts": facts}
        return self._settle(target, database, {each.xid: lost_writes.status_of(each, facts) for each in commits})

    def _settle(self, target: str, database: str, statuses: dict[str, str]) -> Json:
        """Journals the outcomes that the server has told."""
        history = self._driver.history
        for call, has_happened in self.recorded.check(target, statuses):
            body = {"phase": CallPhase.ANSWER, "call": call, **operator_answer(Api.HTTP, None)}
            if not has_happened:
                body = {"phase": CallPhase.FAILED, "call": call, "reason": "the server has rolled it back"}
            history.apply(self._journal.append(body), Kind.CALL, body, self._driver.facts.wall_ms)
        if history.is_allowed(target):
            self.recorded.give_up_others(target, database)
        return {"replays": self.recorded.has_any(target)}

    def note_reads(self, request: Json) -> None:
        """Appends reads. The commit of the intent or the output that follows covers them."""
        batch = uuid4().hex[:12]
        for each in request["reads"]:
            each["target"] = self.target_for(each["target"])
        reads = [
            {"id": f"{batch}.{at}"} | transaction.stored_read(each) for at, each in enumerate(request["reads"])
        ]
        self._append(self.rows_member(reads, reads, request) | transaction.ids_member(request["reads"]))
        for each in request["reads"]:
            self.compare(each)

    def compare(self, piece: Json) -> None:
        """Journals the first statement that runs again with another result. A review gives that as its cause."""
        if "shown" in piece and not self._has_other_rows and (words := self.recorded.other_rows(piece)):
            self._has_other_rows = True
            self._append({"miss": {"words": words}})

    async def next(self, request: Json) -> Json:
        """Answers ``next``. A query that would see a later write waits for a parallel branch to replay that.

        The request has a ``Statement``, with its ``key``; the run's number of ``writes``; whether
        its transaction ``is_live`` or ``held``; whether it ``is_query``; and the words of one that ``ensures`` a
        row. A new query runs ``aside``, and its transaction stays held.
        """
        recorded, target, database, words = self.recorded, request["target"], request["database"], request["words"]
        held = self.held.get(request["held"])
        statement = Statement(target, database, request["key"], words, request.get("is_inside", False))
        is_live = request["is_live"] or (request["held"] and not held)
        found = None if is_live else recorded.next(statement, held)
        may_adopt = self._config.has_kills and self._run.journal is not None and not (found or is_live or words)
        if may_adopt and (adopted := recorded.adopt(statement, held, request["summary"])) is not None:
            self._steps.adopted[self._run.task, adopted.call] = {"rows": adopted.rows, "secret_rows": None}
            found = recorded.next(statement, held)
        if not (found or is_live or words) and (key := recorded.resembled(statement, held, request["summary"])):
            self._resembled[request["key"]] = key
            found = recorded.next(statement, held)
        if found is None and held is not None:
            if request.get("is_query") and not (held.is_caught_up or recorded.conflict(target, database, words)):
                return {"aside": True}
            recorded.release(held)
        self.held.pop(request["held"], None)
        if found is None or (not found.call and found.after > request["writes"]):
            await self._await_writes(request)
        if found is not None:
            self.held[id(found)] = found
            return {"result": found.given[-1][1], "held": id(found), "open": found.id if found.is_open else ""}
        if held is not None and held.is_open:  # the hook journals it again, under the same id
            recorded.use_up(held)
        elif held is not None:
            self._append(recorded.drop_reads(held))
        is_early = bool(request.get("ensures") and recorded.conflict(target, database, request["ensures"]))
        return {"replays": recorded.has_any(target), "sees_later_writes": is_early}

    async def _await_writes(self, request: Json) -> None:
        history, unused, deadline_ms = self._driver.history, -1, 0
        is_guarded = self._config.record.on_divergence == "review" and not self._config.offline
        conflict = partial(self.recorded.conflict, request["target"], request["database"], request["words"])
        while is_guarded and (reason := conflict()):
            if unused != len(history.unused):
                unused, deadline_ms = len(history.unused), self._driver.facts.now_ms + EFFECT_WAIT_MS
            is_late = self._driver.facts.now_ms > deadline_ms
            if is_late or reason == transaction.OTHER_DATABASE or not self._run.is_wanted:
                await self.hold(request | {"reason": reason})
            await asyncio.sleep(POLL_S)

    def end(self, request: Json) -> Json:
        """Answers ``end``."""
        held = self.held.pop(request["held"], None)
        found = held and self.recorded.end(held, commits=request["commits"])
        if found is None:
            self._append(self.recorded.drop_reads(held) if held is not None else {})
            return {"is": None}
        if found.call:
            recording = self._driver.history.unused.get(found.call)
            return {"is": "write", "keys": recording and [recording.key, recording.masked_key]}
        self._append({"used": [found.id]})
        return {"is": "read"}

    async def run_again(self, request: Json) -> None:
        """Answers ``stale``. The agent may remember the old rows, so the task runs again in a new process."""
        if not self._driver.facts.policy.sends:
            await self.hold(request | {"reason": transaction.OTHER_PATH, "cannot_go_on": True})
        self._append({"stale": request["open"]})
        await self._journal.committed()
        if not (self._run.is_wanted and self._run.processes.restart_agent()):
            await self.hold(request | {"reason": transaction.STALE_MEMORY, "cannot_go_on": True})
        self._run.halting = True
        self._run.owner.lose(STALE_ROWS)
        await self._run.stop()
        raise fenced()

    async def note_bypass(self, request: Json) -> None:
        """Answers ``bypass``, once the journal has it."""
        target = request["target"]
        if not (self._config.records(target) and self._driver.facts.policy.sends):
            return
        if not request["is_new"] and (reason := self.recorded.half_replayed(target, request["words"])):
            await self.hold(request | {"reason": reason})
        with suppress(CallRefused):  # its task has just ended
            self._append({"bypassed": target})
            await self._journal.committed()

    def note_write(self) -> None:
        """Notes that a new write is about to be sent."""
        self._append(self.recorded.drop_reads())

    async def collided(self, request: Json) -> None:
        """Answers ``collided``. The agent must not act on an error that its own earlier run may have caused."""
        if key := self._resembled.get(request["key"]):
            # With the write's own label, the operator's word would answer a later commit too.
            await self.hold(request | {"reason": COLLIDES, "summary": f"duplicate: {request['summary']}"}, key)

    async def hold(self, request: Json, key: str = "") -> None:
        """Puts the task in review for a statement that is not sent, unless an operator has let it pass."""
        run, journal, history = self._run, self._journal, self._driver.history
        target, reason, label = request["target"], request["reason"], transaction.label_of(request["summary"])
        if history.is_allowed(target) and not request.get("cannot_go_on"):
            return
        if not self._driver.facts.policy.sends:
            if run.journal is None or not self._config.offline:
                run.rehearsal.note_miss(f"{label}: {reason}")
            raise CallRefused("not_recorded", reason)
        if await self._driver.start_over(may_skip=reason != transaction.OTHER_DATABASE):
            raise fenced()
        key = key or f"held:{journal.next_position}"
        step = Step(target, label, Effect.NONE, key, key, kind=StepKind.SQL)
        intent = history.intent(run.task, journal.next_position, step, "", None)
        intent |= transaction.statement_member(request["summary"])
        journal.append(intent | {"phase": CallPhase.HELD, "reason": DIVERGED, "use": reason, "outline": {}})
        await run.stop()
        raise in_review()


class DatabaseSession:
    """One connection of the hook."""

    def __init__(self, config: Config, recorder: Recorder, streams: Streams) -> None:
        self._config, self._recorder = config, recorder
        self._reader, self._writer = streams
        self._frames: asyncio.Queue[bytes] = asyncio.Queue()
        self._hung_up = asyncio.Event()

    async def serve(self) -> None:
        """Answers requests until the hook closes the connection."""
        reading = spawn(self._read())
        try:
            while frame := await self._frames.get():
                await memory.reserve(memory.json_cost(frame, memory.ANSWER_COPIES))
                if "unsent" in (request := json.loads(frame)):  # the hook has cancelled before our reply came
                    return
                try:
                    answer = await self._answer(request)
                except (CallRefused, StoreError) as error:
                    refusal = error if isinstance(error, CallRefused) else journal_unavailable(str(error))
                    answer = {"refused": refusal.message, "code": refusal.reason}
                except (UpstreamFailed, ConnectionError):
                    return
                self._write(answer)
                memory.current().release()
        finally:
            reading.cancel()

    async def _read(self) -> None:
        with suppress(OSError):
            async for frame in read_lines(self._reader):
                self._frames.put_nowait(frame)
        self._frames.put_nowait(b"")
        self._hung_up.set()

    def _write(self, answer: Json) -> None:
        if not self._writer.is_closing():
            self._writer.write(json.dumps(answer).encode() + b"\n")

    async def _go(self, members: Json) -> Json | None:
        self._write({"go": True, **members})
        if frame := await self._frames.get():
            return dict(json.loads(frame))
        self._frames.put_nowait(b"")
        return None

    async def _answer(self, request: Json) -> Json:
        operation, token = request["op"], request["token"]
        self._recorder.steps.catch_up()
        if operation == "parse":
            is_postgres = not request.get("is_sqlite")
            return await asyncio.to_thread(hook.parse_sql, request["text"], is_postgres=is_postgres)
        if operation == "open":
            return await self._open(request)
        if operation == "commit" and not token.endswith("?"):
            try:
                await self._recorder.attribution.is_over(token)  # it waits for a run that is being reattached to
            except CallRefused as refusal:
                await self._recorder.attribution.note_refused_effect(
                    request.get("sharers", [token]), request["target"], refusal.reason
                )
                raise
        sql = await RunTransactions.of(self._config, self._recorder, token)
        request |= {"target": sql.target_for(request["target"])} if sql and "target" in request else {}
        if operation == "commit":
            return await _Commit(self._config, self._recorder, request, sql, self._go).answer(self._hung_up)
        if sql is None:
            if operation in ("hold", "stale") or (request.get("held") and not request.get("open")):
                raise CallRefused("fenced", "this run has ended during a transaction that was being replayed")
            return {}
        if operation == "reads":
            sql.note_reads(request)
            return {}
        answerers: dict[str, Callable[[Json], Awaitable[Json | None]]] = {
            "checked": sql.check, "next": sql.next, "stale": sql.run_again,
            "bypass": sql.note_bypass, "hold": sql.hold, "collided": sql.collided,
        }  # fmt: skip
        return sql.end(request) if operation == "end" else await answerers[operation](request) or {}

    async def _open(self, request: Json) -> Json:
        config, target, token = self._config, request["target"], request["token"]
        path, database = target.removeprefix(DATABASES), request["database"]
        if not database and config.saves_files:
            relative = config.workspace.relative(path)
            if relative != path and not config.workspace.exclusions.covers(relative):
                return {"passes": True}
        if config.records(target) and not config.observes:
            ask = self._recorder.steps.agent_side.ask_as_agent
            database = database or await ask(database_identity, Path(path), config.store_path.absolute())
        if not (database and config.records(target)):
            if refused := (await self._recorder.gate.note_connection(token, target)).get("refused"):
                raise CallRefused("not_recorded", refused)
            return {"passes": True}
        if not token.endswith("?"):
            await self._recorder.attribution.is_over(token)
        sql = await RunTransactions.of(config, self._recorder, token)
        found = (
            {}
            if sql is None
            else await sql.open(request | {"target": sql.target_for(target), "database": database})
        )
        return {"database": database, **found}


async def take_reads(config: Config, recorder: Recorder, request: Json) -> None:
    """Takes a ``reads`` request that has come by itself. Reads that are not journalled run again."""
    with suppress(CallRefused, StoreError):
        if (sql := await RunTransactions.of(config, recorder, request["token"])) is not None:
            sql.note_reads(request)


class _Commit(LocalPerformer):
    """The performer of one ``commit`` request.

    The request has ``statements`` and ``values`` (see ``transaction.body_of``), a ``summary``, ``fresh`` as in
    ``DHP-Fresh``, and a write's fields of ``Transaction``. Its ``mode`` is ``live`` if the
    statements have run, ``replayed`` if they got recorded rows, and ``direct`` if they run only after ``go``.
    ``sharers`` has the tokens of all runs that have written in the transaction. ``replayed_keys`` are from the
    answer to ``end``. ``samples`` has the start and the end of each value that ``values`` has only as a digest.

    Args:
        go: lets the hook commit, with the members of ``Bursts.join``. Returns its report, or None after a hang-up.
    """

    MAY_BE_NEW, AWAITS_OUTCOME = True, False

    def __init__(
        self, config: Config, recorder: Recorder, request: Json, sql: RunTransactions | None,
        go: Callable[[Json], Awaitable[Json | None]],
    ) -> None:  # fmt: skip
        self._config, self._recorder, self._asked, self._sql, self._go = config, recorder, request, sql, go
        self._answer, self._burst = Json(), Json()
        self._has_gone, self._hung_up = False, asyncio.Event()
        self._is_live = False  # it is the bookkeeping of a resumed run

    def _identify(self) -> tuple[StepRequest, dict[str, str]]:
        """Returns the commit's request, and the text that it writes by place."""
        asked, sql = self._asked, self._sql
        fields = ("database", "xid", "tables", "id", "wal", "verbs")
        members: Json = {"transaction": {name: asked[name] for name in fields if name in asked}}
        members |= transaction.statement_member(asked["summary"])
        members |= transaction.ids_member([asked]) | transaction.setup_member(asked["statements"])
        members |= {"recovered": asked["recovered"]} if asked.get("recovered") else {}
        if asked["mode"] == "live" and sql is not None:
            members |= sql.rows_member(asked["rows"], [asked], asked)
            sql.compare({"at": 0, "rows": asked["rows"] or (), "shown": asked["statements"]})
        repeatable = self._config.record.rules().repeatable if self._config.record.repeatable else ()
        call = transaction.identify(asked, self._recorder.parser.context(), repeatable)
        written = asked["target"], asked.get("tables", ()), asked["statements"]
        members |= {"counters": added} if (added := counters(writes_of(*written, asked["statements"]))) else {}
        request = self.request(call, asked["token"], transaction.body_of(asked), self._hung_up)
        texts = [sample or value for sample, value in zip_longest(asked.get("samples", ()), asked["values"])]
        writes = {} if only_counts(asked["statements"]) else writes_of(*written, texts)
        return request._replace(members=members, sharers=asked.get("sharers", ())), writes

    def _judged(self, request: StepRequest, judged: Json) -> StepRequest:
        asked = self._asked
        inserts = judged and inserted_by(asked["target"], asked.get("tables", ()), asked["statements"])
        return request._replace(members=request.members | judged | ({"inserts": inserts} if inserts else {}))

    async def answer(self, closed: asyncio.Event) -> Json:
        """Runs the commit as a step, and returns the last reply to the hook."""
        asked, sql, mode, recorder = self._asked, self._sql, self._asked["mode"], self._recorder
        request, writes = self._identify()
        runs = recorder.runs_of(asked["token"].removesuffix("?"))
        judged, self._is_live = await recorder.steps.judge_write(runs, writes)
        request = self._judged(request, judged)
        watching = spawn(self._watch(closed))
        try:
            await recorder.answer(request.as_repeatable() if self._is_live else request)
        except UpstreamFailed:
            if mode != "replayed" or sql is None:
                raise
            await sql.hold(asked | {"reason": transaction.OTHER_PATH, "cannot_go_on": True})
        finally:
            watching.cancel()
        return self._answer

    async def _watch(self, closed: asyncio.Event) -> None:
        await closed.wait()
        if not self._has_gone:  # afterwards its report may be waiting to be read
            self._hung_up.set()

    async def load(self, step: OpenStep, recording: Recording) -> Json | None:
        """See ``Performer.load``. A commit is not replayed if its database has lost it."""
        asked, sql = self._asked, self._sql
        if sql is not None:
            await sql.check_file(asked)  # the run itself may have overwritten it
            step.use = sql.recorded.objection(recording, asked["database"], has_run=asked["mode"] == "live")
        return None if step.use else await super().load(step, recording)

    async def run_in_agent(self) -> Answer:
        if self._hung_up.is_set() or self._asked["mode"] == "replayed":
            raise UpstreamFailed("the transaction cannot be committed", sent=False)
        self._has_gone = True
        if self._sql is not None and not self._is_live:
            self._sql.note_write()
        report = await self._go(self._burst)
        if report is None or "unsent" in report:
            raise UpstreamFailed("the transaction's process gave no outcome", sent=report is None)
        reading = {} if self._sql is None else await self._sql.check_file(self._asked)
        return self.answer_in(report | reading)

    def answer_in(self, report: Json) -> Answer:
        """See ``LocalPerformer.answer_in``."""
        status = transaction.FAILED_STATUS if report.pop("failed") else HTTPStatus.OK
        return Answer(write(report), "application/json", status)

    def on_sent(self, live: LiveStep, intent: Json) -> None:
        """See ``Performer.on_sent``. Postgres has no bursts, because it can settle a commit that is in doubt."""
        asked, sql = self._asked, self._sql
        if sql is not None and asked["target"].startswith(f"{DATABASES}/"):
            request_of = partial(self._request_in_burst, live.step)
            target = Target(request_of, sql.note_reads, lambda calls: spawn(sql.note_counter(asked, calls)))
            self._burst = self._recorder.bursts.join(live.step, intent, asked, target)

    def _request_in_burst(self, opener: OpenStep, asked: Json) -> StepRequest:
        commit = _Commit(self._config, self._recorder, asked, self._sql, self._go)
        request, writes = commit._identify()
        return commit._judged(request, opener.driver.judge_write(writes))

    async def confirm(self) -> None:
        """See ``LocalPerformer.confirm``. The last reply, which stays empty, tells the hook."""

    async def replay_answer(self, answer: Answer) -> None:
        self._answer = {"outcome": object_at(json.loads(answer.content)).get("outcome")}

    async def refuse(self, refusal: CallRefused) -> None:
        """See ``Performer.refuse``. A transaction that has committed keeps its own outcome."""
        if not self._has_gone:
            self._answer = {"refused": refusal.error["message"], "code": refusal.reason}
