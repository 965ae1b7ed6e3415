"""The rows of ``benchmarks.compare``: what each kind of step costs, relative to the agent alone.

A module that ``MODULES`` names has two coroutine functions, each of which takes a new ``Rig``:

- ``control`` runs without a sidecar, and returns a ``Control`` for each of its rows.
- ``measure`` runs with a sidecar of any commit since 0.4.0, and returns a ``Cost`` for each of its rows.

Both assert that the work was done, and recorded where it should be. The agent's code is in ``work``.
"""

from __future__ import annotations

from typing import NamedTuple

MODULES = (
    "calls",
    "coding",
    "databases",
    "features",
    "ordinary",
    "ordinary_node",
    "tokens",
)  # fmt: skip


class Row(NamedTuple):
    name: str
    target: float


class Control(NamedTuple):
    """The seconds by which a row's cost is divided, and the cost with only a relay and the disk's syncs."""

    base_s: float
    floor_s: float


class Cost(NamedTuple):
    """The seconds that a row's target is about, and the CPU time of the sidecar and the agent for that work."""

    value_s: float
    cpu_s: float
