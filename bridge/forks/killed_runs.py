"""Lets ``bridge.resume`` plan the re-run of ``test --kill``, whose journal is a fork's.

That journal has copies of all the task's steps, also of those after the kill, and its runs only replay them.
The planner must see the steps that a run has reached, as if that run had sent them. A ``replayed`` entry about no
call names the step that was ``open`` at the kill.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from bridge.calls.stored.ledger import CallPhase
from bridge.entries import begins_run
from bridge.journal import Kind
from bridge.jsontext import Json, without_members
from bridge.resume.loops import CLEAR, SEALED
from bridge.resume.plan import Plan

Parsed = tuple[int, Kind, Json]
"""An entry's position, its kind, and its body with the ``sealed`` members opened."""

_USES: Final = (CallPhase.UNRECORDED, CallPhase.OUTSIDE)


class KilledJournal:
    """The entries that ``TaskLoops`` and ``TaskWork`` read, of one task of a test."""

    def __init__(self, entries: Sequence[Parsed]) -> None:
        calls = [(at, body) for at, kind, body in entries if kind is Kind.CALL]
        end = max((at for at, body in calls if body["phase"] == CallPhase.FORK), default=0)
        self._first = [entry for entry in entries if entry[1] is Kind.DISPATCHED]
        self._copies = [entry for entry in entries if entry[0] <= end and entry[1] in (Kind.CALL, Kind.INPUT)]
        self._own = [entry for entry in entries if entry[0] > end]
        replayed = [body for _, body in calls if body["phase"] == CallPhase.REPLAYED]
        self._open = {body["open"] for body in replayed if "open" in body}
        self._reached = {body["call"] for body in replayed if body["call"]} | self._open
        self._ends = {body["call"]: at for at, _, body in self._copies if body.get("call") in self._reached}
        self._end = max(self._ends.values(), default=0)

    def as_if_sent(self) -> list[Parsed]:
        """Returns the entries as a real kill would have left them. The copies stand for the first run."""
        return sorted([*self._first, *self._reached_copies(), *self._own_entries()], key=lambda entry: entry[0])

    def _reached_copies(self) -> Iterator[Parsed]:
        positions = {at for at, _, _ in self._copies}
        for at, kind, body in self._copies:
            if at > self._end and body.get("phase") != CallPhase.BOOKS:
                continue
            if kind is Kind.INPUT:  # an answer directly follows the event with its question
                yield from [(at, Kind.SUSPENDED, Json())] * (at - 1 not in positions)
                yield at, kind, body
            elif body["call"] in self._reached:
                # Nothing is sent, so a request without its secrets is exact enough, and needs no key.
                members: Json = {"checkpoint": CLEAR} if body.get("checkpoint") == SEALED else {}
                members |= {"late": True} if body["call"] in self._open else {}
                yield at, kind, without_members(body, "exact", "late") | members
            elif "request" in body:  # a later request may be stored as a difference from it
                yield at, kind, {"phase": CallPhase.FORK, "call": 0, "request": body["request"]}
            elif not body["call"]:
                yield at, kind, body

    def _own_entries(self) -> Iterator[Parsed]:
        """Moves each unrecorded use of the first run behind the copy that the run had last been given."""
        runs, place = 0, 1
        for at, kind, body in self._own:
            runs += begins_run(kind, body)
            if body.get("phase") == CallPhase.REPLAYED:
                place = self._ends.get(body.get("open", body["call"]), place)
            yield place if runs <= 1 and body.get("phase") in _USES else at, kind, body

    def extended(self, plan: Plan) -> Plan:
        """Returns a plan that also covers the copies after the kill: their bookkeeping is live, with new ids."""
        later = [(at, body) for at, _, body in self._copies if body.get("call") not in self._reached]
        writes = {body["call"]: {*body["places"]} for _, body in later if body.get("call") and body.get("places")}
        books = [call for call, places in writes.items() if places.issubset(plan.places)]
        draws = [at for at, body in later if at > self._end and body.get("phase") != CallPhase.READS]
        commands = {body["call"] for _, _, body in self._copies if "sets_up" in body}  # a test runs none
        dropped = [call for call in (*plan.dropped, *books) if call not in commands]
        return plan._replace(dropped=dropped, withheld=[*plan.withheld, *draws * bool(books)])
