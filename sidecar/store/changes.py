"""Change records that the writer publishes after a commit.

They notify other processes that share the store, and local subscribers of tasks whose entries came from a peer.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from bridge.journal import Entry


class Done(NamedTuple):
    """One change to a journal (``bridge.quorum.AppendPlan``) and the committed position after it."""

    cut_from: int | None
    added: Sequence[Entry]
    committed: int


@dataclass(slots=True)
class Changes:
    """The changes accumulated since the last notification.

    Attributes:
        tasks: the tasks that were written to.
        moved: the tasks whose committed position a replicated append advanced. Local subscribers have not seen
            that yet.
        done: the journal changes, in order.
        foreign: another process has committed.
        urgent: a sidecar has to act, because a handoff was released or an inbox has a new item.
    """

    tasks: list[str] = field(default_factory=list)
    moved: list[str] = field(default_factory=list)
    done: list[tuple[str, Done]] = field(default_factory=list)
    foreign: bool = False
    urgent: bool = False
