"""One task under simulated time: the recorder, driver and machine that ship, around a journal in memory."""

import asyncio
import json
import random
import selectors
from base64 import urlsafe_b64encode
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import cache
from types import SimpleNamespace

from bridge.calls.stored.commands import Result
from bridge.calls.stored.ledger import FORMAT_ENTRY, CallLedger
from bridge.journal import NO_FENCE, Entry, Kind
from bridge.lifecycle.coverage import Coverage
from bridge.lifecycle.states import State
from bridge.steps.kinds.command import CONTENT_TYPE, Identity, body_of, identify
from sidecar.base.config import Config
from sidecar.base.config.recording import RecordOptions
from sidecar.base.errors import SecretUnreadable, StoreError
from sidecar.base.ports import Probe
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.recorder.proxy.admission.attribution import Origin
from sidecar.recorder.proxy.local import Answer, LocalPerformer
from sidecar.recorder.proxy.messages import Request, Response, UpstreamFailed, single_chunk
from sidecar.recorder.proxy.recorder import Recorder
from sidecar.recorder.proxy.steps import AnswerUnusable
from sidecar.recorder.recording.driver import StepDrivers
from sidecar.runtime.agent_state.runs import Run, Turn
from sidecar.runtime.journals.journal import OwnedJournal
from tests.simulation.steps.programs import Agent, Targets
from tests.simulation.steps.transactions import Hook, Server

TASK = "t"
TIMEOUT_S = 12
"""The agent's limit for a call. A "slow" target takes longer."""
JSON = ("content-type", "application/json")


@dataclass(frozen=True)
class Kill:
    """A death, a moment after the journal has reached a length."""

    entries: int
    of_host: bool = False
    delay_ms: float = 0


@dataclass
class Ending:
    """How a task has ended: with a ``result``, or else in a ``review``."""

    result: dict | None
    review: dict | None
    receipts: dict
    entries: list = field(repr=False)


class Loop(asyncio.SelectorEventLoop):
    """Jumps to the next timer instead of waiting for it."""

    def __init__(self):
        self.now, loop = 1000.0, self

        class Selector(selectors.DefaultSelector):
            def select(self, timeout=None):
                assert timeout is not None, "everything waits for ever"
                loop.now += timeout
                return []

        super().__init__(Selector())

    def time(self):
        return self.now


@cache
def config():
    return Config(command=("agent",), record=RecordOptions(idempotent="keyed"))


class Journal:
    """The owner's journal and the store. Commits and reads take a moment."""

    spans, is_stalled = None, False
    write_calls, next_call_position = OwnedJournal.write_calls, OwnedJournal.next_call_position

    def __init__(self, world):
        self._world, self.log, self.lost = world, [], asyncio.Event()
        self.handoff = SimpleNamespace(
            tip=SimpleNamespace(seq=0), calls=None, state=State.RUNNING, cancel=None, terminal=None, fork={},
            cut=0, output=0, fence=NO_FENCE, attempts=0, coverage=Coverage(), has_format=False,
        )  # fmt: skip

    def append(self, kind, body):
        seq = self.handoff.tip.seq = len(self.log) + 1
        self.log.append(Entry(seq, NO_FENCE, kind, self._world.wall_ms(), "", "", "", body))
        if kind is Kind.CALL:
            self.handoff.has_format |= json.loads(body) == FORMAT_ENTRY
            self.handoff.calls = self.handoff.calls or CallLedger()
            self.handoff.calls.apply(json.loads(body))
        self._world.on_entry(seq)
        return seq

    def write(self, drafts, **_):
        return [self.append(each.kind, each.body) for each in drafts][-1]

    async def may_act(self, _=None):
        await asyncio.sleep(0.002)
        return not self.lost.is_set()

    written = may_act

    async def get_value(self, _name):
        return None

    async def put_value(self, _name, _value):
        """Nothing outlives a task here."""

    async def entries(self, _task, after, limit, *_):
        await asyncio.sleep(0.002)
        if self._world.mishap():
            raise StoreError("the store is down")
        return self.log[after : after + limit]


class NoForeignRequests(frozenset):
    def covers(self, _):
        return False

    def during(self, _):
        return nullcontext()


class World:
    """A task, its targets and its sidecar.

    Args:
        kills: in the order in which they strike.
        records_draws: the agent's process reports its draws and asks for earlier ones, as the hook does.
        mishaps: the share of reads, keys and replays that fail.
    """

    endpoint = "agent"

    def __init__(self, seed, program, kills=(), *, records_draws=True, mishaps=0.0):
        self.program, self.kills, self.records_draws = program, [*kills], records_draws
        self.targets = Targets(seed, (*Targets.FATES, "slow"))
        self._mishaps, self.dice = mishaps, random.Random(f"{seed}/{kills}")
        self.answers, self.sessions, self.work = {}, set(), set()
        self.database = Server(self.targets.receipts, random.Random(f"sql/{seed}/{kills}"))
        self._loop = Loop()

    def play(self):
        return self.simulate(self._play)

    def simulate(self, work):
        with Hook.installed(), asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            return runner.run(work())

    def monotonic(self):
        return self._loop.now

    def wall_ms(self):
        return int(self._loop.now * 1000)

    def mishap(self):
        return self.dice.random() < self._mishaps

    def on_entry(self, seq):
        if self.kills and seq >= self.kills[0].entries and not self._is_doomed:
            self._is_doomed, kill = True, self.kills.pop(0)
            self._loop.call_later(kill.delay_ms / 1000, self._death.set_result, kill)

    # --- the sidecar's ports ----------------------------------------------------------------------------------

    def seal(self, secret):
        return json.dumps(secret)

    def unseal(self, sealed):
        if self.mishap():
            raise SecretUnreadable("another key")
        return json.loads(sealed)

    async def probe(self):
        return Probe.REFUSED if self._death.done() else Probe.ALIVE

    async def origin_of(self, _call, headers, **_):
        return Origin([self.run], is_certain="dhp-run" in headers)

    async def with_token(self, _):
        return self.run

    def _recorder(self):
        observer = SimpleNamespace(count=lambda *_, **__: None)
        env = SimpleNamespace(config=config(), clock=self, observer=observer, may_repeat=lambda _: True)
        env.agent_side, env.is_supervised = AgentSideClient(), False
        env.compares_prompts, env.attempts_left = lambda _: False, lambda _: 1  # no run starts again as a resume
        attribution = SimpleNamespace(
            origin_of=self.origin_of, at_work=lambda *_: nullcontext(), note_refusal=lambda _: asyncio.sleep(0),
            old_session=lambda *_: "", runs_of=lambda _: [self.run], with_token=self.with_token,
            is_over=lambda _: asyncio.sleep(0), foreign=NoForeignRequests(),
            note_late_use=lambda _: asyncio.sleep(0), note_refused_effect=lambda *_: asyncio.sleep(0),
            rehearsals_to_await=lambda *_: None, active=lambda _: self.run, functions={},
            tasks_of=lambda _: [TASK], is_open=lambda _: asyncio.sleep(0, True), agent=None,
            store=self.journal,
        )  # fmt: skip
        self.steps = StepDrivers(env, self.journal, self)

        async def journal_of(_):
            return self.journal

        sender = SimpleNamespace(seal=self.seal, unseal=self.unseal, cancel_child=None)
        return Recorder(
            env, SimpleNamespace(superseded=False), self, self.journal, attribution, steps=self.steps,
            journal_of=journal_of, sender=sender, digest_keys=[b"key"],
        )  # fmt: skip

    # --- runs -------------------------------------------------------------------------------------------------

    def attach(self):
        """Begins a turn. As in the sidecar, each loads the history again."""
        run = self.run = Run(TASK, self.journal.handoff.attempts, "token", list, self.journal)
        run.owner.halt, run.owner.lose = self._halt, self._lose
        run.conversation.turn, run.processes.restart_agent = self.process.turn, lambda: True

    def _lose(self, _reason):
        self.process.die()

    def _halt(self, _failure):
        self.run.detached.set()
        self.process.task.cancel()

    def start(self, journal):
        self.journal, self._death = journal, self._loop.create_future()
        self.recorder = self._recorder()

    async def _play(self):
        self.start(journal := Journal(self))
        while (review := journal.handoff.calls and journal.handoff.calls.review()) is None:
            self._death, self._is_doomed = self._loop.create_future(), False
            journal.handoff.attempts += 1
            process = self.process = Process(self)
            self.attach()
            journal.append(Kind.BOUND, b'{"fresh":true}')
            await asyncio.wait([process.task, self._death], return_when=asyncio.FIRST_COMPLETED)
            if process.task.done() and not process.task.cancelled():
                await asyncio.sleep(2 * TIMEOUT_S)  # the targets finish what they have begun
                return Ending(process.task.result(), None, self.targets.receipts, journal.log)
            await self._bury(process, of_host=self._death.done() and self._death.result().of_host)
        return Ending(None, review, self.targets.receipts, journal.log)

    async def _bury(self, process, *, of_host):
        process.die()
        if of_host:
            self.journal.lost.set()
            for each in self.work:
                each.cancel()
        else:
            await asyncio.sleep(0.01)
            await self.run.hold_calls()
        self.run.detached.set()
        await asyncio.sleep(1)
        self.database.after_kill()
        self.journal.lost = asyncio.Event()
        if self.mishap():
            self.sessions.clear()


class Process:
    """One life of the agent: the world as ``programs.Agent`` sees it."""

    def __init__(self, world):
        self._world, self._asked, self._open, self._is_dead = world, set(), set(), False
        self._session = f"session-{world.journal.handoff.attempts}"
        self._report, self._earlier = (
            {"process": f".{world.journal.handoff.attempts}", "values": {}, "clocks": {}},
            {},
        )
        self._hook = Hook(world, config())
        self.connect = self._hook.connect
        world.sessions.add(self._session)
        self.task = asyncio.ensure_future(self._run())

    async def _run(self):
        if self._world.records_draws and self._world.run.number > 1:
            taken = await self._world.recorder.exchange_values("token", {"scope": ""})
            self._report["process"], self._earlier = (
                taken.get("process") or self._report["process"],
                taken.get("values", {}),
            )
        result = await Agent(self).run(self._world.program)
        await self._end_turn(is_question=False)
        return result

    def die(self):
        self._is_dead = True
        self._hook.die()
        self.task.cancel()
        for each in self._open:
            each.set()

    async def report(self):
        """Sends the reads and the draws that an output or a commit may depend on."""
        await self._hook.flush()
        await self._world.recorder.exchange_values("token", self._report)

    def turn(self):
        return Turn(len(self._asked) if self._world.answers.keys() - self._asked else None)

    async def _end_turn(self, *, is_question):
        world = self._world
        await self.report()
        if not await world.steps.may_end_turn(world.run, is_question=is_question):
            raise asyncio.CancelledError

    async def ask(self, name):
        world = self._world
        await self._end_turn(is_question=True)
        if name not in world.answers:
            world.answers = {each: world.answers[each] for each in self._asked} | {name: world.dice.random() < 0.5}
            self._asked.add(name)
            world.journal.append(Kind.SUSPENDED, b"{}")
            world.run.detached.set()
            world.journal.append(Kind.INPUT, b"{}")
            world.attach()
        self._asked.add(name)
        return world.answers[name]

    async def say(self, _name):
        world = self._world
        await self.report()
        if world.run.steps is not None:
            world.run.steps.note_output()
        world.journal.append(Kind.EVENT, b"{}")

    async def sleep(self, ms):
        await asyncio.sleep(ms / 1000)

    def draw(self, name, source):
        world = self._world
        new = world.wall_ms() if source == "time" else world.dice.randrange(10**6)
        if name in self._earlier and not world.run.has_diverged:
            return self._earlier[name]
        if world.records_draws:
            self._report["clocks" if source == "time" else "values"][name] = new
        return new

    async def call(self, name, kind, values):
        await self._hook.flush()
        if kind == "command":
            await self._world.recorder.exchange_values("token", self._report)
            return await Command(self, self._world, name, values).run()
        outcome = await self._try(name, kind, values)
        if kind == "model" and outcome in ("error", "refused"):  # as the providers' clients do
            await asyncio.sleep(0.5)
            return await self._try(name, kind, values, ("x-stainless-retry-count", "1"))
        return outcome

    async def _try(self, name, kind, values, *headers):
        try:
            async with asyncio.timeout(TIMEOUT_S):
                status, body = await self._request(name, kind, values, *headers)
        except (TimeoutError, UpstreamFailed, ConnectionError):
            return "error"
        if status == 200:
            return json.loads(body)["result"]["receipt"]
        return "error" if status == 500 else "refused"

    def described(self, name, kind, values, members, hung_up):
        fresh = {"varying": [str(each) for each in values if each >= 10**6], "drawn": self._report}
        tags = [("dhp-run", "token"), ("dhp-fresh", urlsafe_b64encode(json.dumps(fresh).encode()).decode())]
        headers = [JSON, *([] if kind == "untagged" else tags)]
        method, path, body = "POST", f"/{name}", {"name": name, "values": values}
        if kind == "read":
            method = "GET"
        elif kind == "model":
            path, body = "/chat/completions", {"messages": [body]}
        elif kind == "resource":
            body = {"jsonrpc": "2.0", "id": 1, "method": "resources/read", "params": body}
        elif kind == "tool":
            headers.append(("mcp-session-id", self._session))
            body = {"jsonrpc": "2.0", "id": 1, **(members or {"method": "tools/call", "params": body})}
        target = f"{kind}{'' if kind in ('keyed', 'tool') else len(name) + int(name.strip('nabs')) % 2}"
        return Request(target, method, path, f"http://{target}{path}", headers, json.dumps(body).encode(), hung_up)

    async def _request(self, name, kind, values, *headers, **members):
        world, hung_up, answer = self._world, asyncio.Event(), asyncio.get_running_loop().create_future()
        request = self.described(name, kind, values, members, hung_up)
        request.headers.extend(headers)

        @asynccontextmanager
        async def send(sent):
            if kind == "tool" and sent.method == "GET":  # the server has no stream for a session
                yield Response(405, [], single_chunk(b""))
                return
            yield await self.serve(name, kind, values, dict(sent.headers), is_reply=bool(members))

        async def reply(response):
            if response.header("dhp-replayed") and world.mishap():
                raise AnswerUnusable
            content = b"".join([chunk async for chunk in response.body])
            if hung_up.is_set():
                raise ConnectionResetError
            if not answer.done():
                answer.set_result((response.status, content))

        async def handle():
            try:
                await world.recorder.handle(request, send, reply)
            except (UpstreamFailed, ConnectionError) as error:
                if not answer.done():
                    answer.set_exception(error)
            except Exception as error:  # noqa: BLE001 - a fault of the recorder ends the simulation
                world.journal.handoff.calls = error

        world.work.add(work := asyncio.ensure_future(handle()))
        work.add_done_callback(world.work.discard)
        self._open.add(hung_up)
        try:
            return await answer
        finally:
            hung_up.set()

    async def serve(self, name, kind, values, headers, *, is_reply):
        world = self._world
        if is_reply or (kind == "tool" and headers["mcp-session-id"] not in world.sessions):
            return Response(202 if is_reply else 404, [], single_chunk(b""))
        fate, receipt, ms = world.targets.serve(name, kind, values, headers.get("idempotency-key"))
        if kind == "tool" and not self._is_dead:  # the server asks its client's model
            with suppress(UpstreamFailed, ConnectionError):
                await self._request(name + "s", "model", values)
                await self._request(name, "tool", values, result={"role": "assistant"})
        try:
            await asyncio.sleep(ms / 1000 + (1.5 * TIMEOUT_S if fate == "slow" else 0))
        except asyncio.CancelledError:
            if kind == "model":  # its provider stops when the connection closes
                world.targets.receipts.pop(receipt, None)
            raise
        if "drop" in str(fate):
            raise UpstreamFailed("dropped", sent=True)
        status = 200 if fate in ("ok", "slow") else int(str(fate)[:3])
        body = json.dumps({"jsonrpc": "2.0", "id": 1, "result": {"receipt": receipt}}).encode()
        headers = [JSON, ("content-length", str(len(body))), *[("x-api-key", "is stored encrypted")] * (ms < 50)]
        return Response(status, headers, single_chunk(body))


class Command(LocalPerformer):
    """A command that has its effect by a recorded call, or else after an escalation. It outlives a dead agent."""

    MAY_BE_NEW = True

    def __init__(self, process, world, name, values):
        self._process, self._world, self._name, self._values = process, world, name, values
        self._step = self._call = self._answer = self._given = None

    async def load(self, step, recording):
        step.use = "it has left files that are lost" if self._world.mishap() else ""
        return None if step.use else await super().load(step, recording)

    def on_sent(self, live, _intent):
        self._step, self._call, live.step.recording = live.step, live.recording.call, live.recording

    async def confirm(self):
        self._given = self._answer

    async def replay_answer(self, answer):
        self._given = answer

    async def refuse(self, _refusal):
        pass

    async def run(self):
        identity = Identity(self._name, [self._name, *map(str, self._values)], "")
        call = identify(identity, {}, "", self._world.recorder.parser.context(), shown=True)
        request = self.request(call, "token", body_of(identity), asyncio.Event())
        self._world.work.add(work := asyncio.ensure_future(self._ask(request)))
        work.add_done_callback(self._world.work.discard)
        try:
            await asyncio.shield(work)
        finally:
            if self._step is None:
                request.hung_up.set()
        return Result.parse(self._given.content)[1].decode() if self._given else "refused"

    async def _ask(self, request):
        with suppress(UpstreamFailed, ConnectionError):
            await self._world.recorder.answer(request)

    async def _handle(self, request, send):
        answer = [500, b""]

        async def reply(response):
            answer[:] = response.status, b"".join([chunk async for chunk in response.body])

        with suppress(UpstreamFailed, ConnectionError):
            await self._world.recorder.handle(request, send, reply)
        return answer

    async def run_in_agent(self):
        run, work = self._world.run, asyncio.ensure_future(self._work())
        self._world.work.add(work)
        work.add_done_callback(lambda _: work.cancelled() or work.exception())
        while not (await asyncio.wait([work], timeout=0.05))[0] and not (run.halting and self._step.is_held):
            pass
        if not work.done() or work.cancelled() or work.exception():
            raise UpstreamFailed("interrupted", sent=True)
        body = Result(chunks=[[1, len(work.result())]]).body(work.result().encode())
        self._answer = Answer(body, CONTENT_TYPE)
        return self._answer

    async def _work(self):
        process, name, values = self._process, self._name, self._values
        await asyncio.sleep(0.1)
        if int(name[1:]) % 2:
            await self._step.escalate("it connects")
            fate, receipt, ms = self._world.targets.serve(name, "command", values, None)
            await asyncio.sleep(ms / 1000)
            return receipt if fate in ("ok", "slow") else "error"

        @asynccontextmanager
        async def send(sent):
            yield await process.serve(name, "effect", values, dict(sent.headers), is_reply=False)

        request = replace(process.described(name, "effect", values, {}, asyncio.Event()), parent=self._call)
        status, body = await self._handle(request, send)
        await asyncio.sleep(0.1)
        return json.loads(body)["result"]["receipt"] if status == 200 else "error" if status == 500 else "refused"
