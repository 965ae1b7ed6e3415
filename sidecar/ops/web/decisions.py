"""The decisions that operators have made about a task, in words."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from bridge.advice import advice
from bridge.entries import parse_entry
from bridge.journal import TERMINAL, Entry, Kind
from bridge.jsontext import write
from bridge.lifecycle.attempts import OPERATOR
from bridge.review import decisions
from sidecar.base.records import Json

_READ = {Kind.REVIEW, Kind.RESOLVED, Kind.CANCEL, Kind.ORPHANED, Kind.ANSWERED, *TERMINAL}
_ORDERS = {"fail": "Ended the task as failed.", "accept": "Accepted the output as complete."}


class Decision(NamedTuple):
    """One order: its time, its operator, and a line for each thing that it has decided."""

    at: int
    by: str
    lines: Sequence[str]


def decisions_in(entries: Sequence[Entry]) -> Iterator[Decision]:
    """Yields the decisions in a journal, oldest first."""
    review, caller = Json(), parse_entry(entries[0]).get("key", {}).get("principal")
    for entry in (entry for entry in entries if entry.kind in _READ and entry.body):
        body = parse_entry(entry)
        if entry.kind is Kind.REVIEW:
            review = body
        elif entry.kind is Kind.RESOLVED:
            yield Decision(entry.at, body["by"], [*_answers(review, body)] if review else [_settlement(body)])
            review = {}
        elif entry.kind in TERMINAL:
            review = {}
            if body.get("reason") == OPERATOR:  # of a worker's handoff
                yield Decision(entry.at, body.get("by", "an operator"), [f"Ended the task as {entry.kind}."])
        elif entry.kind is Kind.CANCEL and body.get("by") not in (None, "", caller):
            yield Decision(entry.at, body["by"], ["Canceled the task."])
        elif entry.kind is Kind.ORPHANED and body.get("reason") == OPERATOR:
            yield Decision(entry.at, body.get("order") or body["by"], ["Released the task."])
        elif entry.kind is Kind.ANSWERED and "ordered" in body:
            yield Decision(entry.at, body["by"], [_ORDERS[body["ordered"]]])


def _answers(review: Json, resolved: Json) -> Iterator[str]:
    marks = {mark["step"]: mark for mark in decisions(resolved)}
    for question in advice("", review)["questions"]:
        mark = marks.get(question["step"], {"phase": "resolve"})
        chosen = (choice for choice in question["choices"] if choice["answer"] == mark["phase"])
        reply = next((f"{choice['reply']}. {choice['when']}." for choice in chosen), mark["phase"])
        given = mark.get("response", mark.get("result"))
        yield f"{question['question']} {reply}" + ("" if given is None else f" Result: {write(given).decode()}")


def _settlement(resolved: Json) -> str:
    if "retried" in resolved:
        return "Retried the dead letter."
    return "Erased the task's content." if "erased" in resolved else "Discarded the dead letter."
