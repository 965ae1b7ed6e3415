"""Performance budgets, and how each is computed from a run's figures. An unmeasured budget has no verdict."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from benchmarks import hosts, many, ratios, strain
from benchmarks.figures import DIRECT, GATEWAY, SIDECAR, Figures
from benchmarks.workers import CALLS, OURS, THEIRS


@dataclass(frozen=True, slots=True)
class Budget:
    """A target for cost or speed.

    Attributes:
        text: the label in the budget table.
        limit: the target value.
        unit: the unit of the limit.
        at_least: true if the limit is a minimum, false if it is a maximum.
        value: returns the measured value, or None if the run did not measure it.
    """

    text: str
    limit: float
    unit: str
    at_least: bool
    value: Callable[[Figures], float | None]

    def holds(self, value: float) -> bool:
        return value >= self.limit if self.at_least else value <= self.limit

    @property
    def bound(self) -> str:
        return f"{'≥' if self.at_least else '≤'} {self.limit:,g}{self.unit}"


def _more(figures: Figures, group: str, way: str, to: str) -> float | None:
    return figures.difference(group, way, to)


def _beside(call: str) -> Budget:
    text = f"one worker, {CALLS[call]}: calls/s relative to {THEIRS}"
    limit = 0.9 if call in ("dispatch", "claim") else 2  # there it spends little more than the commit
    return Budget(text, limit, " times", True, lambda f: f.ratio(f"worker.new.{call}.rate", OURS, THEIRS))


def _flat(call: str, where: str, without: str, text: str) -> Budget:
    def growth(figures: Figures) -> float | None:
        before, after = (figures.median(f"worker.{each}.{call}.rate", OURS) for each in (without, where))
        return before / after if before and after else None

    return Budget(f"one worker, {CALLS[call]}: time with {text} ÷ time without", 1.2, " times", False, growth)


BUDGETS = (
    Budget("SendMessage to the SDK agent: added p50, c=1", 1.0, " ms", False,
           lambda f: f.difference("send.c1.p50", SIDECAR)),
    Budget("one stream of the canned agent: durable events/s", 20_000, "", True,
           lambda f: f.median("stream", SIDECAR)),
    Budget("many streams of the SDK agent: events/s relative to direct", 0.95, " times", True,
           lambda f: f.ratio("streams", SIDECAR)),
    Budget("agent SIGKILLed: until the standby's agent has the task", 50, " ms", False,
           lambda f: f.median("takeover.resumed", SIDECAR)),
    Budget("agent and sidecar SIGKILLed, via a gateway: until another agent has the task", 50, " ms", False,
           lambda f: f.median("takeover.resumed", GATEWAY)),
    Budget("start to ready", 1.0, " s", False, lambda f: f.median("idle.start", "sidecar")),
    Budget("resident memory, idle", 90, " MB", False, lambda f: f.median("idle.memory", "sidecar")),
    Budget("memory for each open client stream", 40, " KB", False,
           lambda f: f.median("open.memory", "subscription")),
    Budget("waiting tasks: CPU that they add to an idle sidecar", 0.5, " % of a core", False,
           lambda f: _more(f, "waiting.cpu", "waiting tasks", "empty store")),
    Budget("waiting tasks: memory that they add to an idle sidecar", 5, " MB", False,
           lambda f: _more(f, "waiting.memory", "waiting tasks", "empty store")),
    Budget("agent SIGKILLed: until another host's agent has the task", 60, " ms", False,
           lambda f: f.median("hosts.resumed", hosts.AGENT)),
    Budget("host SIGKILLed, lease of 3 s + 0.3 s", 4_000, " ms", False,
           lambda f: f.median("hosts.resumed", hosts.HOST)),
    Budget("host SIGKILLed, with `takeover.refused_is_dead`", 500, " ms", False,
           lambda f: f.median("hosts.resumed", hosts.PROVEN)),
    Budget("host SIGKILLed with 100 running tasks: until the last of them runs", 6_000, " ms", False,
           lambda f: f.median("crowd.resumed", hosts.ALL)),
    Budget("link down, lease of 3 s + 0.3 s", 4_500, " ms", False,
           lambda f: f.median("link.resumed", "each")),
    Budget("three voters: p50 of a commit, sequential writer", 3, " ms", False,
           lambda f: f.median("majority.p50", hosts.IN_TURN)),
    Budget("three voters: p50 of a commit, after 15 ms of idle time", 3, " ms", False,
           lambda f: f.median("majority.p50", hosts.THREE)),
    Budget("three voters: one stream's events/s relative to one voter", 0.35, " times", True,
           lambda f: f.ratio("majority.stream", hosts.THREE, hosts.ONE)),
    Budget("10 recoverers: most winners for one task", 1, "", False,
           lambda f: max(f.samples("recoverers.winners", "each"), default=None)),
    Budget("10 recoverers: longest time until one has the task", 1_000, " ms", False,
           lambda f: max(f.samples("recoverers.decided", "each"), default=None)),
    Budget("CPU that waiting tasks add to an idle sidecar", 0.5, " % of a core", False,
           lambda f: many.added(f, "cpu")),
    Budget("frames/s of an idle standby, largest cluster ÷ smallest", 1.2, " times", False,
           lambda f: many.growth(f, hosts.JOINED)),
    Budget("frames/s of an idle member, largest cluster ÷ smallest", 1.5, " times", False,
           lambda f: many.growth(f, hosts.MEMBER)),
    Budget("false takeovers with all cores busy, default lease", 0, "", False, strain.with_default),
    Budget("longest wait for a commit of 8 saturating writers", 500, " ms", False,
           lambda f: max(f.samples("writers.longest", "8 writers"), default=None)),
    *(Budget(f"{each.way} ÷ {each.of}", each.target, " times", True, each.value) for each in ratios.RATIOS),
    *(_beside(call) for call in CALLS),
    *(_flat(call, "long", "short", "many earlier checkpoints") for call in CALLS if "checkpoint" in call),
    *(_flat(call, "many", "few", "many other handoffs") for call in CALLS),
)  # fmt: skip
"""Where the target is zero cost, the limit is the noise of the measurement."""

RATIOS = (
    ("stream", SIDECAR), ("streams", SIDECAR), ("send.c1.rate", SIDECAR), ("send.c16.rate", SIDECAR),
    ("send.canned.c1.rate", SIDECAR), ("send.canned.c16.rate", SIDECAR), ("get.c1.rate", SIDECAR),
    ("get.c16.rate", SIDECAR),
)  # fmt: skip
__all__ = ["BUDGETS", "DIRECT", "RATIOS", "Budget"]
