"""Drives the step machine by hand, with a journal in a list."""

from bridge.calls.identity.keys import Effect
from bridge.calls.stored.ledger import CallLedger
from bridge.journal import Kind
from bridge.steps import actions as do
from bridge.steps import inputs as on
from bridge.steps.history import History
from bridge.steps.machine import TURN_END, Machine
from bridge.steps.model import Outcome, Step

ANSWER = Outcome.ANSWERED, {"status": 200}
TURNED_AWAY = Outcome.FAILED, {"status": 429, "ends": "returned"}
CUT = Outcome.UNKNOWN, {"reason": "no answer", "ends": "cut"}


def read(name, **more):
    return Step(name, f"GET {name}", Effect.NONE, name, name, **more)


def effect(name, kind=Effect.ONCE, **more):
    return Step(name.partition("/")[0], f"POST {name}", kind, name, name, **more)


class Task:
    """A task's journal and its current run. ``facts`` overrides the members of ``Facts``."""

    def __init__(self):
        self.entries, self.now, self.number, self.facts, self.timer = [], 0, 0, {}, None
        self.verdicts = {}
        self.rerun()

    def rerun(self, **facts):
        self.number += 1
        self.facts = facts
        self.append({"fresh": True}, Kind.BOUND)
        self.reload()

    def reload(self, **options):
        self.history = History(self.number, **options)
        for position, (kind, body, at) in enumerate(self.entries, 1):
            self.history.apply(position, kind, body, at)
        self.machine = Machine("task", self.history)

    def append(self, body, kind=Kind.CALL):
        self.entries.append((kind, body, self.now))

    def bodies(self, phase):
        return [body for _, body, _ in self.entries if body.get("phase") == phase]

    def review(self):
        ledger = CallLedger()
        for kind, body, _ in self.entries:
            ledger.settle(body["effects"]) if kind is Kind.RESOLVED else ledger.apply(body)
        return ledger.review()

    def resolve(self, phase, result=None):
        effects = [each | {"phase": phase, "result": result} for each in self.review()["effects"]]
        self.append({"attempt": self.number, "effects": effects}, Kind.RESOLVED)
        self.rerun()

    def feed(self, event):
        """Appends the entries of the actions, and returns the newest verdict of the event's request."""
        if isinstance(event, on.Output) and not self.machine.heeds_output:  # as the driver does
            return None
        facts = on.Facts(self.now, self.now, len(self.entries) + 1)._replace(**self.facts)
        for action in self.machine.advance(event, facts):
            self.timer = action.at_ms if isinstance(action, do.SetTimer) else self.timer
            single = (getattr(action, name, None) for name in ("body", "entry", "intent"))
            for body in filter(None, (*single, *getattr(action, "entries", ()))):
                self.append(body)
            if isinstance(action, do.Verdict):
                self.verdicts[action.request] = action
        return self.verdicts.get(getattr(event, "request", None))

    def wait(self, ms):
        self.now += ms
        self.feed(on.Timer())

    def ask(self, step, **more):
        self.feed(on.Requested(request := on.Request(step, **more)))
        return request

    def carry_on(self, request, outcome=ANSWER, **prepared):
        """Does what a driver does with a request's verdict, and returns the name of the last one."""
        verdict = self.verdicts.get(request)
        if isinstance(verdict, do.Load):
            if isinstance(verdict := self.feed(on.Loaded(request)), do.Replay):
                self.feed(on.Delivered(request))
                return "failure" if "failure" in verdict.entry else "Replay"
        elif isinstance(verdict, do.Prepare):
            miss = {"nearest": verdict.near[0].call, "paths": []} if verdict.near else None
            verdict = self.feed(on.Prepared(request, miss, **prepared))
            if isinstance(verdict, do.Send) and outcome:
                self.finish(request, outcome)
        return getattr(verdict, "code", verdict and type(verdict).__name__)

    def finish(self, request, outcome=ANSWER):
        self.feed(on.Finished(request, *outcome))
        if outcome[0] is Outcome.ANSWERED:
            self.feed(on.Delivered(request))

    def send(self, step):
        """Returns a request that is sent, and has no outcome yet."""
        request = self.ask(step)
        assert self.carry_on(request, None) == "Send"
        return request

    def make(self, step, outcome=ANSWER, **prepared):
        """Makes a step, and lets time pass until it is decided."""
        return self.carry_on(self._decided(self.ask(step)), outcome, **prepared)

    def end_turn(self, **turn):
        self.feed(on.TurnEnding(request := on.Request(TURN_END), **turn))
        return self.carry_on(self._decided(request))

    def _decided(self, request):
        while request not in self.verdicts:
            self.wait(self.timer - self.now)
        return request
