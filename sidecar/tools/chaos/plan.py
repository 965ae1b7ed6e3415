"""The parameters of a storm (one chaos run), fixed before it starts."""

from __future__ import annotations

from dataclasses import dataclass, field

from sidecar.tools.chaos import schedule
from sidecar.tools.chaos.schedule import Fault
from sidecar.tools.chaos.topology import POSTGRES, Topology

STEPS = (3, 10, 20, 40)
CLOCKS_EVERY = 4
"""The mean time between clock jumps, as a multiple of ``pace``."""

NET_SLOWER, KILLS_SLOWER = 2, 2
"""Network faults and extra host kills each halve the rate of the other faults."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The parameters of one storm.

    Attributes:
        seed: seeds the faults and the clients' choices.
        seconds: the duration.
        clients: the number of clients.
        topology: the hosts and processes.
        declared: whether the agents declare the durability extension.
        networked: whether each host has a network namespace, with network faults between them.
        host_kills: the number of additional host kills.
        clocks: the path of libfaketime, or "" for no clock jumps.
        pace: the mean time between faults, in seconds.
        hold: a factor for the duration of each fault.
        steps: the possible numbers of steps in a task.
        recorded: whether some tasks call a model and a bank through the recording proxy, or begin children.
        max_running: each sidecar's ``--max-running``, or 0 for no queue.
        starved: whether the first agent and its sidecar run only a quarter of the time.
    """

    seed: int
    seconds: float
    clients: int = 20
    topology: Topology = field(default_factory=Topology)
    declared: bool = True
    networked: bool = False
    host_kills: int = 0
    clocks: str = ""
    pace: float = 1.5
    hold: float = 1.0
    steps: tuple[int, ...] = STEPS
    recorded: bool = False
    max_running: int = 0
    starved: bool = False

    @property
    def attached(self) -> dict[str, str]:
        """The agents that attach, with their sidecars: every second one, so that tasks move between both kinds."""
        return dict(self.topology.pairs[::2]) if self.recorded else {}

    def faults(self) -> list[Fault]:
        """Returns the complete fault schedule, in time order."""
        slower = (NET_SLOWER if self.networked else 1) * (KILLS_SLOWER if self.host_kills else 1)
        found = schedule.host_kills(self.seed, self.seconds, self.host_kills, self.topology)
        if self.networked:
            found += schedule.link_schedule(self.seed, self.seconds, 2 * self.pace, self.topology.hosts)
        if self.topology.kind == POSTGRES:
            found += schedule.database_faults(self.seed, self.seconds)
        pace = self.pace * slower
        found += schedule.schedule(self.seed, self.seconds, pace, self.hold, self.topology, found)
        if self.clocks:
            found += schedule.clock_jumps(self.seed, self.seconds, CLOCKS_EVERY * self.pace, self.topology)
        return sorted(found, key=lambda fault: fault.at)
