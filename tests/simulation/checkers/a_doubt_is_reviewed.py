"""A task whose files are in doubt completes only after an operator's resolution or its client's cancel."""

from __future__ import annotations

from typing import TYPE_CHECKING

from bridge.journal import Kind
from bridge.jsontext import parse_stored
from tests.simulation.checkers.promise import Checker

if TYPE_CHECKING:
    from tests.simulation.hand import Hand


class ADoubtIsReviewed(Checker):
    """Reads a completed task's journal back to its last resolution."""

    name = "a doubt is reviewed"

    def committed(self, hand: Hand, seq: int) -> None:
        if hand.handoff.terminal is not Kind.COMPLETED or hand.handoff.cancel is not None or seq < len(hand.log):
            return
        for entry in reversed(hand.log):
            if entry.kind is Kind.RESOLVED:
                return
            if entry.kind is Kind.CALL and parse_stored(entry.body)["phase"] == "doubt":
                raise self.broken(f"{hand.task} is completed, and nobody has reviewed the doubt at {entry.seq}")
