"""The settings, clock and telemetry of one sidecar process. None of them is replaced while it runs."""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from bridge.lifecycle.envelope import beginning_known
from bridge.lifecycle.groups import is_of_other_command
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.recovery import ATTEMPTS_MAX
from bridge.lifecycle.sender import ADOPTED
from bridge.protection import moves_without_repeat, review_before_rerun
from sidecar.base.config import Config
from sidecar.base.ports import Clock, Observer
from sidecar.base.records import Json
from sidecar.base.util import host
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.runtime.shutdown import Shutdown

if TYPE_CHECKING:
    from sidecar.base.telemetry.spans import Tracing


@dataclass(frozen=True, slots=True)
class Environment:
    """The ambient services of the runtime. It holds no state about tasks, sessions or the agent.

    Attributes:
        clock: wall time and monotonic time.
        tracing: creates the spans of tasks; None if tracing is off.
        agent_side: runs the work that needs the agent's processes or files.
        shutdown: tells whether a failure may come from one.
    """

    config: Config
    clock: Clock
    observer: Observer
    tracing: Tracing | None = None
    agent_side: AgentSideClient = field(default_factory=AgentSideClient)
    shutdown: Shutdown = field(default_factory=Shutdown)

    @property
    def is_supervised(self) -> bool:
        """Whether a keeper reports each end of the agent, and lets no run outlast its sidecar."""
        return self.config.has_keeper and not self.agent_side.is_unattached

    def may_record(self, target: str) -> bool:
        """Returns whether a re-run's calls to a target may be recorded. A gateway leaves the run to others."""
        return self.config.gateway or self.config.records(target)

    def may_repeat(self, handoff: Handoff) -> bool:
        """Returns whether a task may be rerun: its first message is known and this is not observe mode."""
        is_whole = handoff.calls is None or not handoff.calls.is_copying  # a kill may have cut a fork short
        return beginning_known(handoff.dispatched) and is_whole and not self.config.observes

    def compares_prompts(self, handoff: Handoff | None) -> bool:
        """Returns whether model calls match only by their content, as in forks and in tests without kills."""
        return (self.config.offline or bool(handoff and handoff.fork)) and not self.config.has_kills

    def attempts_left(self, handoff: Handoff, crashes: int = 0) -> int:
        """Returns how many more runs a task may lose. A keeper's larger default is for kills amid progress."""
        limit = self.config.takeover.attempts_max
        is_plain = "takeover.attempts_max" in self.config.explicit or not self.is_supervised
        strikes_max = limit if is_plain else ATTEMPTS_MAX
        return min(limit - handoff.charged, strikes_max - max(crashes, handoff.stalled))

    def may_move(self, handoff: Handoff) -> bool:
        """Returns whether another agent could take a running task over without repeating any of its work."""
        repeatable = self.config.record.rules().repeatable
        return self.may_repeat(handoff) and moves_without_repeat(handoff, repeatable)

    def doubt_of(self, handoff: Handoff) -> str:
        """Returns why a task needs an operator's word before its next effect, or ""."""
        group = handoff.dispatched.get("group", "")
        is_adopted = group != self.config.group and is_of_other_command(group, self.config.program)
        return handoff.sender.doubt or (ADOPTED if is_adopted and not handoff.sender.is_confirmed else "")

    def review_of_unrecorded(self, handoff: Handoff) -> Json | None:
        """Returns the review that ``--unrecorded review`` puts before a task's next run, or None."""
        config = self.config
        if not (config.reviews_unrecorded or handoff.coverage.asks_review):  # the sweep asks for every orphan
            return None
        repeatable = config.record.rules().repeatable
        return review_before_rerun(handoff, repeatable, is_asked=config.reviews_unrecorded)


class HostClock:
    """Wall time for display, and the host's uptime for timeouts: it counts during suspend and never jumps.

    Attributes:
        boot: the host's boot id. Readings of ``monotonic`` are comparable only within one boot.
    """

    def __init__(self) -> None:
        self.boot = host.boot_id()

    def wall_ms(self) -> int:
        """Returns milliseconds since 1970 UTC."""
        return time.time_ns() // 1_000_000

    def monotonic(self) -> float:
        """Returns seconds since the host booted."""
        return host.uptime_s()
