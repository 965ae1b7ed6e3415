"""Redis: the performer of each command, pipeline or transaction, which the agent's own client sends.

The hook connects with ``GET /.dhp/redis``, and keeps the connection. ``bridge.steps.kinds.redis`` has the rules
and the form of commands and replies. The frames are those of ``functions``. ``COMMITTED`` may hold a substitute
outcome.

A request has the run's ``token``, the ``server`` as the client names it, the ``peer`` that it is connected to, the
``db``, the ``commands`` and ``fresh`` values. It has a ``queue`` if the process takes jobs from one of its
arguments. Between WATCH and EXEC it has ``watched``: the commands and the replies of each step that was replayed
since WATCH.

For a write, ``GO`` may have the members of ``Bursts.join``. A burst takes the commands in ``names``, whose key is
their first argument. The hook sends ``probe`` with each key, and reports the replies as the outcome's ``states``.

``GO`` is true if commands of these names are always reads. The hook then sends the run's further ones by itself,
and reports their replies as drawn values; see ``bridge.steps.kinds.value``. So those wait for no commit.
Each has its commands' first words as ``of``, since the name of a key or a field may mark a secret.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import zip_longest
from math import inf
from typing import Any

from bridge.advice import OWN_QUEUE
from bridge.calls.content.streams import events_of
from bridge.calls.identity.keys import Call, CallRules, Effect, is_declared
from bridge.calls.stored.ledger import DIVERGED, CallPhase, content_of
from bridge.jsontext import object_at, write
from bridge.resume.bookkeeping import place_of
from bridge.step_kinds import StepKind
from bridge.steps.kinds import redis
from bridge.steps.kinds.redis import Channels, Command, CommandTable, KeyState, WrittenKeys
from bridge.steps.records import Recording
from sidecar.base.errors import StoreError
from sidecar.base.records import Json
from sidecar.recorder.proxy.bursts import Target
from sidecar.recorder.proxy.envelope import Streams
from sidecar.recorder.proxy.kinds.functions import OUTCOME, FromAgent, FunctionCall, ToAgent
from sidecar.recorder.proxy.local import Answer
from sidecar.recorder.proxy.messages import UpstreamFailed
from sidecar.recorder.proxy.recorder import Recorder
from sidecar.recorder.proxy.steps import LiveStep, OpenStep, StepRequest
from sidecar.recorder.recording.bookkeeping import digest
from sidecar.recorder.recording.driver import StepDriver
from sidecar.recorder.recording.journal import CallRefused, fenced, in_review
from sidecar.runtime.agent_state.runs import Run


@dataclass(slots=True)
class Server:
    """What one run knows of one server.

    Attributes:
        is_repeatable: an operator has declared that.
        is_unrecorded: earlier runs have used this server only unrecorded, so this run does not record it either.
        run_id: the last one that the server has told, "" if it tells none, or None before the first question.
        writes: the outcomes of the earlier runs' writes, oldest first.
        last_write: the last of their effects that the run can replay.
        is_checked: the run has compared their keys.
    """

    is_repeatable: bool
    is_unrecorded: bool = False
    run_id: str | None = None
    table: CommandTable = field(default_factory=CommandTable)
    channels: Channels = field(default_factory=Channels)
    writes: dict[Recording, Json] = field(default_factory=dict)
    last_write: Recording | None = None
    is_checked: bool = False


class RedisCall(FunctionCall):
    """One command, pipeline or transaction."""

    REPLAYS_VETOES = IS_LASTING = True
    AWAITS_OUTCOME = False

    def __init__(self, recorder: Recorder, token: str, streams: Streams, rules: CallRules) -> None:
        super().__init__(recorder, token, streams)
        self._rules, self._asked, self._server = rules, Json(), Server(is_repeatable=False)
        self._step: OpenStep | None = None
        self._driver: StepDriver | None = None
        self._replies: Sequence[Any] = ()
        self._keys: Sequence[Sequence[Any]] = ()  # those that each command may write
        self._go = Json()
        self._substitute: Json | None = None  # the outcome that the agent gets without having sent its commands

    async def _answer(self, asked: Json) -> None:
        self._asked, self._token = asked, asked.get("token", self._token)
        self._server, self._replies, self._go = Server(is_repeatable=False), (), {}
        self._step = self._driver = self._substitute = None
        with suppress(CallRefused, StoreError):  # the recorder will meet it too
            self._server = await self._find_server()
        if self._server.is_unrecorded:
            self._write(ToAgent.UNRECORDED)
            return
        is_progress = self.MAY_BE_NEW = self._is_progress()
        if is_progress and str(asked["commands"][0][1]) in self._server.channels.of_tokens:
            if self._driver is not None and self._driver.facts.policy.sends:
                self._write(ToAgent.TOKENS)
            else:  # a restored turn must not show its tokens again
                self._write(ToAgent.RECORDED, write({"replies": [0]}))
            return
        table, context = self._server.table, self._recorder.parser.context()
        if (question := table.question(asked["commands"])) and (replies := await self._ask([question])):
            table.learn(question, replies[0])
        self._keys = table.keys_of(asked["commands"], await self._ask(table.key_questions(asked["commands"])))
        call, data = redis.identify(asked, table, context, is_repeatable=self._is_repeatable or is_progress)
        members, is_live = Json(), False
        with suppress(CallRefused, StoreError):  # the recorder will meet it too
            members, is_live = await self._judge(call)
        request = self.request(call, self._token, data, self._hung_up)._replace(members=members)
        await self._recorder.answer(request.as_repeatable() if is_live else request)

    def _is_progress(self) -> bool:
        command, *others = self._asked["commands"]
        if self._driver is None or others or not redis.is_message(command):
            return False
        answers = ((events_of(*read()), bool(call.answer_at)) for call, read in self._driver.answers)
        return self._server.channels.is_progress(str(command[1]), str(command[2]), answers)

    async def _judge(self, call: Call) -> tuple[Json, bool]:
        """See ``StepDrivers.judge_write``. A job for the agent's own queue is bookkeeping."""
        members, writes = self._places(call)
        if writes is None:
            return members, False
        runs = self._recorder.runs_of(self._token.removesuffix("?"))
        return await self._recorder.steps.judge_write(runs, writes, is_evident=bool(self._asked.get("queue")))

    def _places(self, call: Call) -> tuple[Json, dict[str, str] | None]:
        """Returns the members of a step that cannot be bookkeeping, or else its written text by place."""
        if not call.effect.guarded:
            return {}, None
        texts: dict[str, list[str]] = {}
        for command, keys in zip(self._asked["commands"], self._keys, strict=True):
            text = str(command) if len(keys) == 1 else ""  # otherwise any of them may get its evidence
            for key in keys[: redis.KEYS_MAX]:
                texts.setdefault(place_of(call.target, digest(str(key))), []).append(text)
        if redis.only_counts(self._asked["commands"]):
            return {"counters": [f"{place}.value" for place in texts]}, None
        return {}, {place: "".join(parts) for place, parts in texts.items()}

    def _with_secrets(self, call: Call, run: Run) -> Call:
        has_secret = run.secrets.finds_in(redis.named_values(self._asked["commands"]))
        return replace(call, private=("commands",)) if has_secret else call

    @property
    def _is_repeatable(self) -> bool:
        """Whether an operator has declared that of the server, or of this database in it."""
        servers, database = (self._asked["server"], self._asked["peer"]), f"/{self._asked['db']}"
        is_named = any(is_declared(each, database, self._rules.repeatable) for each in servers if each)
        return self._server.is_repeatable or is_named

    async def _find_server(self) -> Server:
        target, recorder, patterns = self._asked["server"], self._recorder, self._rules.repeatable
        run = recorder.attribution.active(self._token.removesuffix("?"))
        driver = self._driver = None if run is None else await recorder.steps.of_run(run)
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
        self._write(ToAgent.EXECUTE, write(commands))
        frame = await self._frames.get()
        if frame[:1] != FromAgent.OUTCOME:
            self._frames.put_nowait(frame)
            return ()
        return [*json.loads(frame[1:]).get("replies", ())]

    async def _look(self, probes: Sequence[Command], wall_ms: int) -> tuple[str, list[KeyState | None]]:
        """Returns the server's run id, and the states of some keys. The id is "" if the server does not tell."""
        server, *states = await self._ask_states(probes)
        return redis.run_id(server), [redis.state_of(state, wall_ms) for state in states]

    async def _ask_states(self, probes: Sequence[Command]) -> Sequence[Any]:
        replies = await self._ask([redis.SERVER_QUESTION, *probes]) or [None] * (1 + len(probes))
        if replies[0] is not None:
            self._server.run_id = redis.run_id(replies[0])
        return replies

    # --- Replaying. ----------------------------------------------------------------------------------------------

    async def begin(self, step: OpenStep) -> str:
        """See ``Performer.begin``. A re-run stops if the database would contradict its replay."""
        self._step, driver = step, step.driver
        step.call = self._with_secrets(step.call, step.run)
        if self._asked.get("queue"):
            step.held_members["because"] = OWN_QUEUE
        if driver.facts.policy.sends and not (self._is_repeatable or driver.history.is_allowed(step.call.target)):
            if step.call.target not in driver.redis_keys:
                await self._load_writes(step)
            if self._server.writes or self._server.last_write is not None:
                await self._check_live_step(step)
        return await super().begin(step)

    async def _load_writes(self, step: OpenStep) -> None:
        """Reads the outcomes of the writes that the run replays or skips. A resume makes its bookkeeping again."""
        history, target, writes = step.driver.history, step.call.target, {}
        first = history.begins_at(from_turn=step.driver.facts.from_turn)
        books = step.journal.ledger.books if step.journal.ledger else set()
        effects = [
            effect
            for effect in (*history.unused.values(), *history.left_out)
            if effect.target == target and effect.effect.guarded and effect.call > first
            if effect.run != history.run and history.may_replay(effect)
        ]
        effects.sort(key=lambda effect: effect.outcome_at or inf)
        for effect in (effect for effect in effects if effect.answer_at):
            with suppress(ValueError, KeyError):  # it has no keys, or is encrypted with a key that is not here
                outcome = object_at(json.loads(content_of(await step.journal.read(effect.answer_at))))
                places = {place_of(target, digest(str(key))) for key, _ in outcome["keys"]}
                if not (history.resumes and places <= books):
                    writes[effect] = outcome
        self._server.writes = writes
        self._server.last_write = next((last for last in effects[::-1] if last.call not in history.dropped), None)
        keys = WrittenKeys(writes.values(), max(history.last_ms, history.input_ms))
        step.driver.redis_keys.setdefault(target, keys)

    async def _check_live_step(self, step: OpenStep) -> None:
        driver, history, writes = step.driver, step.driver.history, self._server.writes
        if (found := history.find(step.identity)) is not None and history.may_replay(found):
            return
        if found is None and not step.call.effect:
            unused = history.unused_effects(from_turn=driver.facts.from_turn)
            later = [writes[effect] for effect in unused if effect in writes]
            if redis.may_see(
                self._asked["commands"], [write for write in later if write["db"] == self._asked["db"]]
            ):
                await self._hold(step, redis.LATER_WRITE)
        if not (driver.progress.has_sent and self._server.is_checked):
            await self._check_keys(step)
        elif driver.facts.objection:
            await self._hold(step, redis.MOVED)

    async def _check_keys(self, step: OpenStep) -> None:
        """Stops a re-run if the keys are not as the earlier runs have left them.

        The sidecar reaches the server only during a Redis step. So this precedes the last replayed write, and the
        first live step too if that is one of Redis.
        """
        keys, own, wall_ms = step.driver.redis_keys[step.call.target], self._asked["db"], step.env.clock.wall_ms()
        probes = [redis.probe(key.key, "" if key.database == own else key.database) for key in keys.expected]
        if keys.has_moved(*await self._look(probes, wall_ms), wall_ms):
            await self._hold(step, redis.MOVED)
        self._server.is_checked = True

    async def _hold(self, step: OpenStep, reason: str) -> None:
        """Stops the run before it uses the database.

        Raises:
            CallRefused: always.
        """
        run, journal = step.run, step.journal
        if await step.driver.start_over(may_skip=reason != redis.MOVED):
            raise fenced()
        key = f"held:{journal.next_position}"
        held = step.identity._replace(effect=Effect.NONE, key=key, masked_key=key)
        intent = step.driver.history.intent(run.task, journal.next_position, held, "", None)
        journal.append(intent | {"phase": CallPhase.HELD, "reason": DIVERGED, "use": reason, "outline": {}})
        await run.stop()
        raise in_review()

    async def load(self, step: OpenStep, recording: Recording) -> Json | None:
        """See ``Performer.load``. No job is replayed that the agent's own process would have to take."""
        outcome = object_at(json.loads(content_of(step.stored))) if "headers" in step.stored else {}
        if outcome.get("queue") and not recording.result:
            step.held_members["because"] = OWN_QUEUE
            return None
        if recording.result and (keys := step.driver.redis_keys.get(step.call.target)) is not None:
            run_id, _ = await self._look((), 0)
            database, writes = self._asked["db"], self._server.writes.items()
            later = [write for effect, write in writes if effect.call > recording.call and write["db"] == database]
            for command, own_keys in zip(self._asked["commands"], self._keys, strict=True):
                if not redis.may_see([command], later):  # otherwise a later write tells how the key was left
                    keys.assume(database, command, own_keys, run_id)
        if recording is self._server.last_write:
            await self._check_keys(step)
        return await super().load(step, recording)

    async def replay_answer(self, answer: Answer) -> None:
        commands, outcome = self._asked["commands"], json.loads(answer.content)
        if answer.content_type != OUTCOME:
            outcome = {"replies": redis.given_replies(commands, outcome)}
        if "watched" in self._asked and redis.is_transaction(commands):
            await self._ask([["UNWATCH"]])
        await super().replay_answer(Answer(write(outcome), OUTCOME))

    # --- Sending. ------------------------------------------------------------------------------------------------

    async def run_in_agent(self) -> Answer:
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
        is_read = step is not None and all(map(self._server.table.is_always_read, commands))
        self._write(ToAgent.GO, write(self._go or is_read))
        frame = await self._frames.get()
        if frame[:1] == FromAgent.INTERRUPTED:
            raise ConnectionResetError("the command was interrupted")
        if frame[:1] != FromAgent.OUTCOME:
            raise UpstreamFailed("the command's process gave no outcome", sent=frame[:1] != FromAgent.GAVE_UP)
        outcome = json.loads(frame[1:])
        if step is not None and (written := self._written_keys(outcome)) is not None:
            _, *outcome["states"] = await self._ask_states([redis.probe(key) for key, _ in written])
        return self.answer_in(outcome)

    def answer_in(self, report: Json) -> Answer:
        """See ``LocalPerformer.answer_in``."""
        states = report.pop("states", ())
        if "replies" not in report:
            return Answer(write(report), OUTCOME, redis.NOT_DONE if report.get("refused") else redis.IN_DOUBT)
        if redis.is_turned_away(report["replies"]):
            return Answer(write(report), OUTCOME, redis.NOT_DONE, "the client tries again")
        self._replies = report["replies"]
        return Answer(write(report | self._members_of_write(report, states)), OUTCOME)

    def members_of(self, call: Call, answer: Answer, *, has_secret: bool) -> tuple[Json, Json]:
        if (step := self._step) is not None and step.env.config.shares_key and self._replies and not has_secret:
            has_secret = step.run.secrets.finds_in(redis.named_values(self._asked["commands"], self._replies))
        return super().members_of(call, answer, has_secret=has_secret)

    async def _has_stale_reads(self) -> bool:
        """Returns whether a watched key has changed since a replayed read. The server has not watched it then."""
        for commands, replies in self._asked.get("watched", ()):
            if all(map(self._server.table.is_read, commands)) and await self._ask(commands) != replies:
                return True
        return False

    def _has_written(self, outcome: Json) -> bool:
        commands, replies = self._asked["commands"], outcome.get("replies")
        if self._step is None or not self._step.call.effect or replies is None:
            return False
        return not (redis.is_turned_away(replies) or redis.has_left_keys_alone(commands, replies))

    def _written_keys(self, outcome: Json) -> list[tuple[Any, int | None]] | None:
        """Returns the keys that a re-run compares, each with its trend; None if the step is no such write."""
        is_guarded = self._has_written(outcome) and self._step is not None and self._step.call.effect.guarded
        return redis.written_keys(self._asked["commands"], self._keys) if is_guarded else None

    def _members_of_write(self, outcome: Json, replies: Sequence[object]) -> Json:
        """Returns the members that only a write's outcome has, given the replies to its probes."""
        if (step := self._step) is None or not step.call.effect:
            return {}
        database = self._asked["db"]
        members: Json = {"queue": True} if self._asked.get("queue") else {}
        if self._has_written(outcome) and (earlier := step.driver.redis_keys.get(step.call.target)) is not None:
            earlier.forget(database, (key for own_keys in self._keys for key in own_keys))
        if (written := self._written_keys(outcome)) is None:
            return members
        states = (redis.state_of(reply, step.env.clock.wall_ms()) for reply in replies[: len(written)])
        keys = [
            [key, state and [*state._replace(trend=trend)]] for (key, trend), state in zip_longest(written, states)
        ]
        members |= {"job": True} if redis.adds_job(self._asked["commands"]) else {}
        # No run id is used twice, so a server that still has an earlier one has this write.
        return members | {"db": database, "server": self._server.run_id or "", "keys": keys}

    # --- Bursts. -------------------------------------------------------------------------------------------------

    def on_sent(self, live: LiveStep, intent: Json) -> None:
        """See ``Performer.on_sent``. A progress message opens no burst: unlike other writes, it may repeat."""
        step = live.step
        if step.call.effect and not self.MAY_BE_NEW:
            target = Target(partial(self._request_in_burst, step, self._server))
            self._go = self._recorder.bursts.join(step, intent, self._asked, target)
        if "burst" in self._go:
            self._go["names"] = self._server.table.writes_of_one_key()
            self._go["probe"] = redis.probe("")[:-1] if step.call.effect.guarded else None

    def _request_in_burst(self, opener: OpenStep, server: Server, asked: Json) -> StepRequest:
        performer = RedisCall(self._recorder, asked["token"], (self._reader, self._writer), self._rules)
        performer._asked, performer._server = asked, server
        return performer._identify_in_burst(opener)

    def _identify_in_burst(self, opener: OpenStep) -> StepRequest:
        table, context = self._server.table, self._recorder.parser.context()
        self._keys = table.keys_of(self._asked["commands"], ())
        call, data = redis.identify(self._asked, table, context, is_repeatable=self._is_repeatable)
        members, writes = self._places(call)
        members = members if writes is None else opener.driver.judge_write(writes)
        request = self.request(self._with_secrets(call, opener.run), self._token, data, self._hung_up)
        return request._replace(members=members)

    def note_report(self, live: LiveStep, report: Json) -> None:
        """See ``LocalPerformer.note_report``."""
        self._step = live.step
        super().note_report(live, report)

    async def confirm(self) -> None:
        self._write(ToAgent.COMMITTED, write(self._substitute))
