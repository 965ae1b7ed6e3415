"""Network faults between hosts: their seeded schedule and their effect on the switch.

    cut    drops all frames between a host and its peers
    mute   drops the frames from a host
    deaf   drops the frames to a host
    torn   drops the frames between two hosts, which both still reach the others
    slow   adds 100 ms of delay and 5 % of loss in each direction

Clients can always reach their gateway.
"""

from __future__ import annotations

import random
from collections.abc import Sequence

from sidecar.storm.faults import FIRST_S, TTL_S, Fault
from sidecar.storm.switch import CLEAR, CUT, SLOW, Switch

ACTIONS = {"cut": 2.0, "deaf": 1.5, "mute": 1.5, "slow": 1.0, "torn": 1.5}


def schedule(seed: int, seconds: float, pace: float, hosts: Sequence[str]) -> list[Fault]:
    """Returns a storm's network faults, which never overlap."""
    rng = random.Random(f"links {seed}")
    faults: list[Fault] = []
    at = FIRST_S
    while (at := at + rng.expovariate(1 / pace)) < seconds:
        action = rng.choices([*ACTIONS], [*ACTIONS.values()])[0]
        targets = tuple(rng.sample(hosts, 2 if action == "torn" else 1))
        hold = round(rng.choice((rng.uniform(0.1, 1.5), rng.uniform(1.5, 2 * TTL_S))), 3)
        faults.append(Fault(round(at, 3), action, targets, hold))
        at += hold
    return faults


def strike(switch: Switch, action: str, targets: Sequence[str], hosts: Sequence[str]) -> None:
    """Applies a network fault to the switch; the action ``clear`` removes it."""
    host, others = targets[0], [each for each in hosts if each != targets[0]]
    others = [targets[1]] if action == "torn" else others
    way = {"clear": CLEAR, "slow": SLOW}.get(action, CUT)
    if action != "deaf":
        switch.set([host], others, way)
    if action != "mute":
        switch.set(others, [host], way)
