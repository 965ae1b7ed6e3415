"""Redis: the performer of each command, pipeline or transaction, which the agent's own client sends.

The hook connects with ``GET /.dhp/redis`` for each. ``bridge.steps.kinds.redis`` has the rules and the form of
commands and replies. The frames are like those of ``functions``:

| The agent | The sidecar |
|---|---|
| ``c``: the request | ``p``: send it unrecorded; ``e``: a refusal; or one of those below |
| ``r``: the outcome of ``x`` or ``g`` | ``x``: send these commands of the sidecar's on the same connection |
| ``i``: it was interrupted after ``g`` | ``g``: send the request's commands |
| ``k``: it has received ``a`` | ``a``: the recorded outcome; ``d``: committed, with any substitute outcome |

A request has the ``server`` as the client names it, the ``peer`` that it is connected to, the ``db``, the
``commands`` and ``fresh`` values. It has a ``queue`` if the process takes jobs from one of its arguments. Between
WATCH and EXEC it has ``watched``: the commands and the replies of each step that was replayed since WATCH.

``g`` is true if commands of these names are always reads. The hook then sends the run's further ones by itself,
and reports their replies as drawn values; see ``bridge.steps.kinds.value``. So those wait for no commit.
Each has its commands' first words as ``of``, since the name of a key or a field may mark a secret.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from bridge.advice import OWN_QUEUE
from bridge.calls.identity.keys import Call, CallRules, Effect, is_declared
from bridge.calls.stored.ledger import DIVERGED, REDIS_FORMAT, CallPhase, content_of
from bridge.jsontext import object_at, write
from bridge.resume.bookkeeping import place_of
from bridge.step_kinds import StepKind
from bridge.steps.kinds import redis
from bridge.steps.kinds.redis import Command, CommandTable, KeyState
from bridge.steps.records import Recording
from sidecar.errors import StoreError
from sidecar.proxy.envelope import Streams
from sidecar.proxy.kinds.functions import OUTCOME, FunctionCall
from sidecar.proxy.local import Answer
from sidecar.proxy.messages import UpstreamFailed
from sidecar.proxy.recorder import Recorder
from sidecar.proxy.steps import OpenStep
from sidecar.recording.bookkeeping import digest
from sidecar.recording.journal import CallRefused, fenced, in_review
from sidecar.records import Json


@dataclass(slots=True)
class Server:
    """What one run knows of one server.

    Attributes:
        is_repeatable: an operator has declared that.
        is_unrecorded: the task began under a release that did not record Redis, and has used this server.
        run_id: the last one that the server has told, "" if it tells none, or None before the first question.
        writes: by database, the earlier runs' writes, once the run has made sure that the server has them.
    """

    is_repeatable: bool
    is_unrecorded: bool = False
    run_id: str | None = None
    table: CommandTable = field(default_factory=CommandTable)
    writes: dict[str, dict[Recording, Json]] = field(default_factory=dict)


class RedisCall(FunctionCall):
    """One command, pipeline or transaction."""

    REPLAYS_VETOES = True

    def __init__(self, recorder: Recorder, token: str, streams: Streams, rules: CallRules) -> None:
        super().__init__(recorder, token, streams)
        self._rules, self._asked, self._server = rules, Json(), Server(is_repeatable=False)
        self._step: OpenStep | None = None
        self._replies: Sequence[Any] = ()
        self._substitute: Json | None = None  # the outcome that the agent gets without having sent its commands

    async def _answer(self, asked: Json) -> None:
        self._asked = asked
        with suppress(CallRefused, StoreError):  # the recorder will meet it too
            self._server = await self._find_server()
        if self._server.is_unrecorded:
            self._write(b"p")
            return
        table, context = self._server.table, self._recorder.parser.context()
        if (question := table.question(asked["commands"])) and (replies := await self._ask([question])):
            table.learn(question, replies[0])
        call, data = redis.identify(asked, table, context, is_repeatable=self._is_repeatable)
        members = Json()
        with suppress(CallRefused, StoreError):  # the recorder will meet it too
            members, is_live = await self._judge(call)
            call = replace(call, effect=Effect.REPEATABLE) if is_live else call
        await self._recorder.answer(self.request(call, self._token, data, self._hung_up)._replace(members=members))

    async def _judge(self, call: Call) -> tuple[Json, bool]:
        """See ``StepDrivers.judge_write``. A job for the agent's own queue is bookkeeping."""
        if not call.effect.guarded:
            return {}, False
        texts: dict[str, list[str]] = {}
        for command in self._asked["commands"]:
            keys = [*redis.written_keys([command], self._server.table)]
            text = str(command) if len(keys) == 1 else ""  # otherwise any of them may get its evidence
            for key in keys:
                texts.setdefault(place_of(call.target, digest(str(key))), []).append(text)
        writes = {place: "".join(parts) for place, parts in texts.items()}
        runs = self._recorder.runs_of(self._token.removesuffix("?"))
        return await self._recorder.steps.judge_write(runs, writes, is_evident=bool(self._asked.get("queue")))

    @property
    def _is_repeatable(self) -> bool:
        """Whether an operator has declared that of the server, or of this database in it."""
        servers, database = (self._asked["server"], self._asked["peer"]), f"/{self._asked['db']}"
        is_named = any(is_declared(each, database, self._rules.repeatable) for each in servers if each)
        return self._server.is_repeatable or is_named

    async def _find_server(self) -> Server:
        target, recorder, patterns = self._asked["server"], self._recorder, self._rules.repeatable
        run = recorder.attribution.active(self._token.removesuffix("?"))
        driver = None if run is None else await recorder.steps.of_run(run)
        if driver is not None and isinstance(known := driver.redis_servers.get(target), Server):
            return known
        names = [target, await recorder.gate.as_declared(self._asked["peer"] or target)]
        server = Server(any(is_declared(each, "", patterns) for each in names))
        if run is not None and driver is not None:
            is_rerun = run.follows_others or run.journal is None
            if is_rerun and all(each.kind is not StepKind.REDIS for each in driver.history.unused.values()):
                port = target[target.rfind(":") :] if ":" in target else target  # another host has another address
                uses = recorder.steps.journal(run).calls(CallPhase.UNRECORDED, CallPhase.OUTSIDE)
                server.is_unrecorded = any([str(each.get("address")).endswith(port) async for _, each in uses])
            driver.redis_servers[target] = server
        return server

    # --- The sidecar's own commands. -----------------------------------------------------------------------------

    async def _ask(self, commands: Sequence[Command]) -> Sequence[Any]:
        """Has the hook send commands. Returns their replies, or none if that fails."""
        if not commands:
            return ()
        self._write(b"x", write(commands))
        frame = await self._frames.get()
        if frame[:1] != b"r":
            self._frames.put_nowait(frame)
            return ()
        return [*json.loads(frame[1:]).get("replies", ())]

    async def _look(self, keys: Sequence[str], wall_ms: int) -> tuple[str, dict[str, KeyState | None]]:
        """Returns the server's run id, and the states of some keys. The id is "" if the server does not tell."""
        server, *states = await self._ask([redis.SERVER_QUESTION, *map(redis.probe, keys)]) or [None]
        if server is not None:
            self._server.run_id = redis.run_id(server)
        found = (redis.state_of(each, wall_ms) for each in states)
        return redis.run_id(server), dict.fromkeys(keys) | dict(zip(keys, found, strict=False))

    # --- Replaying. ----------------------------------------------------------------------------------------------

    @property
    def _database(self) -> str:
        return f"{self._asked['server']}/{self._asked['db']}"

    async def begin(self, step: OpenStep) -> str:
        """See ``Performer.begin``. A re-run stops if the database would contradict its replay."""
        self._step, server, history = step, self._server, step.driver.history
        if step.run.secrets.finds_in(redis.named_values(self._asked["commands"])):
            step.call = replace(step.call, private=("commands",))
        if self._asked.get("queue"):
            step.held_members["because"] = OWN_QUEUE
        if not (self._is_repeatable or step.env.config.offline or history.is_allowed(step.call.target)):
            if (writes := server.writes.get(self._asked["db"])) is None:
                if await self._has_lost(writes := await self._earlier_writes(step), step.env.clock.wall_ms()):
                    await self._hold(step, redis.LOST_WRITE)
                server.writes[self._asked["db"]] = writes
            if writes and not step.call.effect and history.find(step.identity) is None:
                unused = history.unused_effects(from_turn=step.driver.facts.from_turn)
                if redis.may_see(self._asked["commands"], [writes[each] for each in unused if each in writes]):
                    await self._hold(step, redis.LATER_WRITE)
        return await super().begin(step)

    async def _earlier_writes(self, step: OpenStep) -> dict[Recording, Json]:
        """Returns the outcomes of the earlier runs' writes to this database, oldest first."""
        history, found = step.driver.history, {}
        writes = (each for each in history.unused.values() if each.target == step.call.target and each.effect)
        for each in sorted(writes, key=lambda each: each.answer_at):
            if each.answer_at and each.run != history.run:
                with suppress(ValueError, KeyError):  # it is encrypted with another key, and will not be replayed
                    found[each] = object_at(json.loads(content_of(await step.journal.read(each.answer_at))))
        return {each: outcome for each, outcome in found.items() if outcome.get("db") == self._asked["db"]}

    async def _has_lost(self, writes: Mapping[Recording, Json], wall_ms: int) -> bool:
        written = redis.in_doubt(writes.values(), (await self._look((), wall_ms))[0]) if writes else {}
        found = (await self._look([*written], wall_ms))[1] if written else {}
        return not all(state.is_kept_in(found[key], wall_ms) for key, state in written.items())

    async def _hold(self, step: OpenStep, reason: str) -> None:
        """Stops the run before it uses the database.

        Raises:
            CallRefused: always.
        """
        run, journal = step.run, step.journal
        if not step.driver.facts.policy.sends:
            run.rehearsal.note_miss(f"{step.call.label}: {reason}")
            raise CallRefused("not_recorded", reason)
        if await step.driver.start_over(may_skip=reason != redis.LOST_WRITE):
            raise fenced()
        key = f"held:{journal.next_position}"
        held = step.identity._replace(effect=Effect.NONE, key=key, masked_key=key)
        intent = step.driver.history.intent(run.task, journal.next_position, held, "", None)
        journal.require_format(REDIS_FORMAT)
        journal.append(intent | {"phase": CallPhase.HELD, "reason": DIVERGED, "use": reason, "outline": {}})
        await run.stop()
        raise in_review()

    async def load(self, step: OpenStep, recording: Recording) -> Json | None:
        """See ``Performer.load``. No job is replayed that the agent's own process would have to take."""
        outcome = object_at(json.loads(content_of(step.stored))) if "headers" in step.stored else {}
        if outcome.get("queue") and not recording.result:
            step.held_members["because"] = OWN_QUEUE
            return None
        if step.call.effect.guarded and step.driver.facts.policy.sends:
            locks, commands, last_ms = step.driver.locks, self._asked["commands"], step.driver.history.last_ms
            states = (
                redis.assumed_states(commands, self._server.table)
                if recording.result
                else redis.states_in(outcome)
            )
            if locked := locks.note_replayed(self._database, commands, states, last_ms):
                for key, state in (await self._look(locked, step.env.clock.wall_ms()))[1].items():
                    locks.note_found(self._database, key, state)
        return await super().load(step, recording)

    async def replay_answer(self, answer: Answer) -> None:
        """See ``LocalPerformer.replay_answer``."""
        commands, outcome = self._asked["commands"], json.loads(answer.content)
        if answer.content_type != OUTCOME:
            outcome = {"replies": redis.given_replies(commands, outcome)}
        if "watched" in self._asked and redis.is_transaction(commands):
            await self._ask([["UNWATCH"]])
        await super().replay_answer(Answer(write(outcome), OUTCOME))

    # --- Sending. ------------------------------------------------------------------------------------------------

    async def run_in_agent(self) -> Answer:
        """See ``LocalPerformer.run_in_agent``."""
        commands = self._asked["commands"]
        if redis.is_transaction(commands) and await self._has_stale_reads():
            await self._ask([["UNWATCH"]])
            self._has_run, self._substitute = True, {"replies": redis.aborted(commands)}
            return Answer(write(self._substitute), OUTCOME)
        if (step := self._step) is not None and step.call.effect.guarded and self._server.run_id is None:
            await self._look((), step.env.clock.wall_ms())  # the agent may die before the look after the write
        if not self._frames.empty():
            raise UpstreamFailed("the command's caller is gone", sent=False)
        self._has_run = True
        self._write(b"g", write(step is not None and all(map(self._server.table.is_always_read, commands))))
        frame = await self._frames.get()
        if frame[:1] == b"i":
            raise ConnectionResetError("the command was interrupted")
        if frame[:1] != b"r":
            raise UpstreamFailed("the command's process gave no outcome", sent=frame[:1] != b"n")
        if "replies" not in (outcome := json.loads(frame[1:])):
            return Answer(frame[1:], OUTCOME, redis.NOT_DONE if outcome.get("refused") else redis.IN_DOUBT)
        if redis.is_turned_away(outcome["replies"]):
            return Answer(frame[1:], OUTCOME, redis.NOT_DONE, "the client tries again")
        self._replies = outcome["replies"]
        return Answer(write(outcome | await self._after_write()), OUTCOME)

    def members_of(self, call: Call, answer: Answer, *, has_secret: bool) -> tuple[Json, Json]:
        """See ``LocalPerformer.members_of``."""
        if (step := self._step) is not None and step.env.config.shares_key and self._replies and not has_secret:
            has_secret = step.run.secrets.finds_in(redis.named_values(self._asked["commands"], self._replies))
        return super().members_of(call, answer, has_secret=has_secret)

    async def _has_stale_reads(self) -> bool:
        """Returns whether a watched key has changed since a replayed read. The server has not watched it then."""
        for commands, replies in self._asked.get("watched", ()):
            if all(map(self._server.table.is_read, commands)) and await self._ask(commands) != replies:
                return True
        return False

    async def _after_write(self) -> Json:
        """Returns the members that only a write's outcome has."""
        if (step := self._step) is None or not step.call.effect:
            return {}
        members = {"queue": True} if self._asked.get("queue") else {}
        if not step.call.effect.guarded:
            return members
        keys = redis.written_keys(self._asked["commands"], self._server.table)
        server, states = await self._look([*keys], step.env.clock.wall_ms())
        if not redis.may_take_lock(self._asked["commands"]):
            # No id is used twice, so a server that still has an earlier one has this write.
            server = server or self._server.run_id or ""
        step.driver.locks.note_written(self._database, keys)
        found = [[key, state and [*state._replace(only_grew=keys[key])]] for key, state in states.items()]
        return members | {"db": self._asked["db"], "server": server, "keys": found}

    async def confirm(self) -> None:
        """See ``LocalPerformer.confirm``."""
        self._write(b"d", write(self._substitute))
