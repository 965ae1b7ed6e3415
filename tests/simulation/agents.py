"""Simulated agent processes: the model agents of reconciliation behind an A2A-like interface.

An agent starts runs, streams their events, answers GetTask, and accepts follow-up messages and cancellations. It
may be slow, hang, forget a task or restart, and its connections may break. Its runs die with its process. The
model agent tracks the expected result (``made`` and ``told``) independently of the rules under test.
"""

from __future__ import annotations

import copy
import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from bridge.a2a.protocol.dialect import COMPLETED, state_of
from bridge.a2a.protocol.extension import Marks
from bridge.a2a.protocol.faults import error_object
from bridge.review import UNKNOWN
from bridge.run.inputs import ReadError
from bridge.run.rules import QUIET_MS
from bridge.run.state import Close, StreamEnd
from tests.simulation.doers import NOTHING, Doer, Doing, random_errand
from tests.simulation.exchange import Lookup, OtherTask, Resumed, Stream, Told
from tests.simulation.kernel import MS, Process
from tests.simulation.network import Connection
from tests.unit.bridge.a2a.support.model_agents import FORMS, Style
from tests.unit.bridge.a2a.support.model_scripts import Script, divergent, random_script

if TYPE_CHECKING:
    from tests.simulation.hand import Hand
    from tests.simulation.world import World

Json = dict[str, Any]
REQUEST_US = 150
SILENCES_MS = (300, 1_500, 2_200)
NOT_FOUND = error_object("TaskNotFound", "Task not found")
NOT_NOW = error_object("UnsupportedOperation", "The task takes no message now")
UNSURE = ({"step": "unsure", "key": "unsure", "phase": UNKNOWN},)


class Work:
    """What a task is about: the same script in every run of a deterministic agent.

    Attributes:
        scripts: what its first run tells, and what others told that had a mind of their own.
        deterministic: later runs tell the same.
        errand: what is to be done outside.
        doer: what tells it.
        stores_result: its last artifact is only in the agent's stored Task.
        omits_end: its agent closes the stream instead of completing the task, and then forgets the task.
        declares_streaming: the operator has declared that its agent streams everything.
        known_to_store: the sidecars' ``Facts.stores_results`` for its agent.
        keeps_alive: its agent keeps a connection open after the response, which shows that the process lives.
    """

    def __init__(self, world: World, task: str) -> None:
        rng = world.kernel.rng
        self.scripts = [random_script(rng)]
        self.deterministic = rng.random() < 0.6
        kinds = ["stable", "stable", "uuid"] if self.deterministic else ["stable", "uuid", "renamed"]
        self.ids = rng.choice(kinds)
        if (
            self.ids == "uuid"
        ):  # chosen without the world's source of chance, so that known seeds keep their worlds
            self.ids = random.Random(repr(self.scripts[0])).choice(["uuid", *FORMS])
        self.sends_task = rng.random() < 0.5
        self.checkpoints = rng.choice((0, 0, 0.15, 0.5))
        self.runs = 0
        self.stores_result = world.options.has("stored_result") and rng.random() < 0.7
        self.omits_end = world.options.has("no_terminal") and not self.stores_result and rng.random() < 0.5
        self.declares_streaming = not self.stores_result and rng.random() < 0.3
        self.keeps_alive = random.Random(f"keeps {self.scripts[0]!r}").random() < 0.7
        self.known_to_store = True if random.Random(f"shown {self.scripts[0]!r}").random() < 0.5 else None
        self.errand = NOTHING
        self.doer: Callable[..., Doer] = Doer
        if world.options.errands:
            self.errand = random_errand(rng, task, aware=self.checkpoints > 0)


class Running:
    """A run at its agent.

    Attributes:
        silent_ms: the pause before its next event, beyond its usual pace.
        has_responded: it has sent an event since its last message. An empty response would be an error.
        hung: it will never send another event.
        whole: no sidecar has missed an event of it.
        stored_result: it has ended with an artifact that it did not stream.
        stale: its Task as it was before the end, while the agent's store lags.
    """

    def __init__(self, model: Doer, name: str, work: Work, script: int, *, hangs_after: int) -> None:
        self.model, self.name, self.work, self.script = model, name, work, script
        self.attached: list[tuple[Connection, Stream]] = []
        self.hangs_after, self.silent_ms = hangs_after, 0
        self.timer = self.hung = self.has_responded = self.stored_result = False
        self.stale: Json | None = None
        self.whole = True

    def made(self) -> dict[str, list[Json]]:
        """Content of each artifact, by its id. The model makes new lists, it never changes one."""
        state = self.model.state
        return {state.ids[key]: made["parts"] for key, made in state.made.items()}


class AgentHost(Process):
    """An agent's process.

    Attributes:
        runs: by the agent's own task id.
    """

    def __init__(self, world: World, name: str) -> None:
        super().__init__(name)
        self.runs: dict[str, Running] = {}
        self._world, self._kernel = world, world.kernel
        self._label = f"{name} goes on"

    def end(self) -> None:
        """Killed: every run is gone and every connection breaks."""
        for run in self.runs.values():
            self._detach(run, ended=False)
        self.runs = {}
        super().end()

    # --- requests of a sidecar --------------------------------------------------------------------------------

    def begin_run(self, hand: Hand, work: Work, resumed: Resumed, stream: Stream) -> None:
        """SendStreamingMessage that begins a run, from a checkpoint where there is one."""
        self._open(hand, "begin", stream, self._begin, work, resumed)

    def subscribe(self, hand: Hand, name: str, stream: Stream) -> None:
        """SubscribeToTask."""
        self._open(hand, "", stream, self._subscribe, name)

    def follow_up(self, hand: Hand, name: str, message: Json, stream: Stream) -> None:
        """SendStreamingMessage on a run that waits."""
        self._open(hand, "follow up", stream, self._follow_up, name, message)

    def forward(self, hand: Hand, name: str, message: Json, reply: Callable[[Json | None], None]) -> None:
        """SendMessage on a run that is at work. The reply is its error, or None."""

        def answer() -> Json | None:
            run = self.runs.get(name)
            if run is None or run.model.state.waiting or run.model.state.ended:
                return NOT_NOW
            run.model.note(message)
            self._world.watch.accepted(message["messageId"])
            if run.attached and self._world.strikes("agent_continues", 0.5):
                self._continue_in_other_task(run)
            return None

        self._call(hand.car, "message", answer, reply)

    def get_task(
        self, hand: Hand, name: str, reply: Callable[[Lookup], None], *, reattaches: bool = False
    ) -> None:
        """GetTask. With ``reattaches`` the caller may have missed events."""

        def answer() -> Lookup:
            run = self.runs.get(name)
            failure = ReadError.UNAVAILABLE if not self.alive else ReadError.OTHER if self._loses() else None
            if failure is None and run is not None:
                run.whole = run.whole and not reattaches
                return Lookup(run.stale if run.stale and not reattaches else run.model.task(), None, self.life)
            return Lookup(None, failure, -1 if failure else self.life)

        self._call(hand.car, "get", answer, reply)

    def go_ahead(self, hand: Hand, name: str, key: str) -> None:
        """The intent that a run has told is recorded."""
        self._kernel.effect(hand.car)
        self._world.watch.requests(hand, f"do {key}")
        self._kernel.arrive(REQUEST_US, self, 0, f"{hand.car.name}>{self.name} go ahead", self._may, (name, key))

    def cancel(self, hand: Hand, name: str) -> None:
        """CancelTask; whether it arrives is not known."""
        self._world.watch.requests(hand, "cancel")
        self._kernel.arrive(REQUEST_US, self, 0, f"{hand.car.name}>{self.name} cancel", self._cancel, (name,))

    def _call(self, car: Process, what: str, answer: Callable[[], Any], reply: Callable[[Any], None]) -> None:
        self._kernel.effect(car)
        life = car.life

        def arrive() -> None:
            delay = self._silence_ms(0.1) * MS + REQUEST_US
            self._kernel.arrive(delay, car, life, f"{self.name}>{car.name} {what}", reply, (answer(),))

        self._kernel.after(REQUEST_US, None, f"{car.name}>{self.name} {what}", arrive)

    def _open(self, hand: Hand, asked: str, stream: Stream, what: Callable[..., None], *args: Any) -> None:
        car = hand.car
        self._kernel.effect(car)
        if asked:
            self._world.watch.requests(hand, asked)
        label = f"{car.name}>{self.name} {what.__name__}"
        self._kernel.after(REQUEST_US, None, label, self._take, car, car.life, stream, what, args)

    def _take(
        self, car: Process, life: int, stream: Stream, what: Callable[..., None], args: tuple[Any, ...]
    ) -> None:
        if not self.alive or self._loses():
            end = StreamEnd(Close.BROKEN if self.alive else Close.UNREACHABLE)
            self._kernel.arrive(REQUEST_US, car, life, f"{self.name} is {end.how}", stream.put, (end,))
        elif car.life == life:
            stream.agent_life = self.life
            what(Connection(self._world.network, self._kernel, self, car, stream.end), stream, *args)

    def _silence_ms(self, probability: float) -> int:
        slow = self._world.strikes("agent_slow", probability)
        return self._kernel.rng.choice(SILENCES_MS) if slow else 0

    def _loses(self) -> bool:
        """Whether a request's connection breaks before the agent reads it. The sender cannot tell."""
        lost = self._world.faulty and self._world.options.has("request_lost") and self._kernel.chance(0.2)
        self._kernel.fired["request to an agent lost"] += lost
        return lost

    def _begin(self, connection: Connection, stream: Stream, work: Work, resumed: Resumed) -> None:
        rng, world = self._kernel.rng, self._world
        if not (work.runs or world.options.running_max) and world.strikes("agent_misdirects", 0.2):
            connection.send(f"{self.name} misdirects", stream.put, OtherTask("earlier", continues=False))
            return
        work.runs += 1
        world.runs += 1
        # A checkpoint belongs to what was being told when it was made.
        cut = resumed.cut
        saved = {} if cut is None else copy.deepcopy(cut)
        script: Script = work.scripts[saved.pop("script", 0)]
        saved.pop("number", None)
        whole = saved.pop("whole", True)
        state = Doing(**saved)
        if work.runs > 1 and not work.deterministic:
            script = divergent(rng, script, state if cut is not None else None)
            work.scripts.append(script)
        style = Style(work.ids, work.sends_task, work.checkpoints, number=world.runs)
        model = work.doer(rng, (script, style, state), work.errand, world.outside, resumed.effects)
        if resumed.owed is None and model.state.waiting:
            # Without an answer it stands where it stood before it asked.
            model.state.waiting = False
            model.state.told.pop()
        if resumed.owed is not None and model.state.waiting:
            model.answer(resumed.owed)
            world.watch.accepted(resumed.owed["messageId"])
        hangs = world.faulty and world.options.has("agent_hang") and rng.random() < 0.3
        told = work.scripts.index(script)
        run = Running(model, f"r{world.runs}", work, told, hangs_after=rng.randint(0, 6) if hangs else -1)
        run.whole = whole
        self.runs[run.name] = world.started[run.name] = run
        self._attach(run, connection, stream)
        run.silent_ms = self._silence_ms(0.2)
        self.go_on(run)

    def _continue_in_other_task(self, run: Running) -> None:
        del self.runs[run.name]
        run.name += "+"
        self.runs[run.name] = self._world.started[run.name] = run
        for connection, stream in run.attached:
            connection.send(f"{self.name} continues", stream.put, OtherTask(run.name, continues=True))
        self._detach(run, ended=True)

    def _attach(self, run: Running, connection: Connection, stream: Stream) -> None:
        stream.run = run
        run.attached.append((connection, stream))

    def _not_found(self, connection: Connection, stream: Stream) -> None:
        end = StreamEnd(Close.FAILED, error=NOT_FOUND, agent_error=NOT_FOUND)
        connection.send(f"{self.name} does not know the task", stream.put, end)

    def _subscribe(self, connection: Connection, stream: Stream, name: str) -> None:
        run = self.runs.get(name)
        if run is None:
            self._not_found(connection, stream)
            return
        connection.send(f"{self.name} shows its task", stream.put, run.model.task())
        run.whole = False
        if run.model.state.waiting or run.model.state.ended:
            connection.close(ended=True)
        else:
            self._attach(run, connection, stream)
            if run.model.held is not None:
                # It cannot know whether its intent was heard, so it repeats it.
                self._send(run, *run.model.intent())

    def _follow_up(self, connection: Connection, stream: Stream, name: str, message: Json) -> None:
        run = self.runs.get(name)
        if run is None:
            self._not_found(connection, stream)
            return
        if run.model.state.waiting:
            run.model.answer(message)
            run.has_responded = False
            self._world.watch.accepted(message["messageId"])
        self._attach(run, connection, stream)
        run.silent_ms = self._silence_ms(0.5)
        self.go_on(run)

    def _cancel(self, name: str) -> None:
        strikes = self._world.strikes
        if name in self.runs and not (strikes("agent_slow", 0.5) or strikes("cancel_ignored", 0.9)):
            self._detach(self.runs.pop(name), ended=False)

    # --- the runs ---------------------------------------------------------------------------------------------

    def go_on(self, run: Running) -> None:
        """Schedules a run's next event."""
        if not run.timer:
            run.timer = True
            pace = self._world.options.pace_ms * MS
            delay = pace + int(self._kernel.rng.random() * pace) + run.silent_ms * MS
            run.silent_ms = 0
            self._kernel.after(delay, self, self._label, self._tell, run)

    def _tell(self, run: Running) -> None:
        run.timer = False
        if self.runs.get(run.name) is not run or (self._world.tree and self._world.tree.holds(self, run)):
            return
        if run.hangs_after == 0 and self._world.faulty:
            self._kernel.fired["agent hung"] += 1
            run.hung = True
            return
        run.hangs_after -= 1
        before, said_before = run.made(), len(run.model.state.told)
        unfinished = run.model.task() if run.work.stores_result else None
        told = run.model.tell()
        if told is None:
            self._detach(run, ended=True)
            return
        event, marks = told
        completes = not marks.bare and state_of(event) == COMPLETED
        if completes and run.work.omits_end and run.has_responded:
            self._detach(self.runs.pop(run.name), ended=True)
            return
        if completes and run.work.stores_result:
            run.stored_result = True
            if lag_ms := self._silence_ms(0.5):
                run.stale = unfinished
                self._kernel.after(lag_ms * MS, self, f"{self.name} stores a Task", setattr, run, "stale", None)
            run.model.store_result()
            run.model.drop_last_message(event)
        if marks.checkpoint is not None:
            marks.checkpoint["script"], marks.checkpoint["whole"] = run.script, run.whole
            self._world.saved(marks.checkpoint)
        self._send(run, event, marks, before, said_before)
        if run.model.state.waiting or run.model.state.ended:
            self._end_turn(run)
        elif self._world.strikes("agent_restart", 0.15 if "artifactUpdate" in event else 0.02):
            self._restart()
        elif run.model.held is None:
            if "artifactUpdate" in event and self._world.strikes("agent_closes_early", 0.3):
                self._detach(run, ended=True)
                run.silent_ms = QUIET_MS + 500
            self.go_on(run)

    def _end_turn(self, run: Running) -> None:
        if not self._world.strikes("agent_slow", 0.3):  # a slow agent leaves the stream open
            self._detach(run, ended=True)
        if run.stored_result and self._world.strikes("agent_restart", 0.4):
            self._restart()
        elif self._may_forget(run) and self._world.strikes("agent_forgets", 0.3):
            self._detach(self.runs.pop(run.name), ended=True)

    def _may_forget(self, run: Running) -> bool:
        """A living agent that has never shown a Task cannot be told from one without a store."""
        return not run.stored_result or bool(run.work.known_to_store)

    def _restart(self) -> None:
        """A graceful restart: every stream closes cleanly, and the new process answers at once."""
        for run in self.runs.values():
            if run.attached:
                self._detach(run, ended=True)
        self.end()
        self.begin()

    def _send(
        self, run: Running, event: Json, marks: Marks, before: dict[str, list[Json]] | None = None, said: int = -1
    ) -> None:
        run.has_responded = True
        if marks.effects:
            self._world.watch.tells(marks)
        made, all_said = run.made(), run.model.state.told
        said = len(all_said) if said < 0 else said
        told = Told(event, marks, made if before is None else before, made, all_said, said, run.whole, run.name)
        if not (run.model.state.waiting or run.model.state.ended) and self._world.strikes("agent_unsure", 0.15):
            told = told._replace(unsure=UNSURE)
        kept = []
        for connection, stream in run.attached:
            if not stream.closed and connection.send(f"{self.name} tells", stream.put, told):
                kept.append((connection, stream))
        run.attached = kept

    def _may(self, name: str, key: str) -> None:
        run = self.runs.get(name)
        if run is None or self._dies() or not run.model.go_ahead(key) or self._dies():
            return
        self.go_on(run)

    def _dies(self) -> bool:
        """Whether it is killed with an intent recorded and nothing done, or something done and no receipt told."""
        dies = self._world.faulty and self._world.options.has("receipt_lost") and self._kernel.chance(0.3)
        if dies:
            self._kernel.fired["killed before its receipt"] += 1
            self._world.faults.kill_agent(self)
        return dies

    def break_connections(self) -> bool:
        """Every stream of it breaks, and every run goes on."""
        broken = False
        for run in self.runs.values():
            broken = broken or bool(run.attached)
            self._detach(run, ended=False)
        return broken

    def _detach(self, run: Running, *, ended: bool) -> None:
        for connection, _ in run.attached:
            connection.close(ended=ended)
        run.attached = []
