"""``dhp-sidecar evidence`` and ``replay``: what happened to one task, for somebody who has to be convinced of it.

Both are made from the journal alone, entry after entry by the rules of ``bridge``, and compared with what the
store keeps beside it: the same journal gives the same history, receipts and Task, here and anywhere. Nothing runs
again.
The failure this prevents: an incident that is argued about with logs.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from bridge.a2a.refold import refold
from bridge.errors import BridgeError
from bridge.journal import TERMINAL, Entry, Kind
from bridge.jsontext import parse_stored, write
from bridge.review import settled
from bridge.work import of_a_worker
from sidecar.ops.inspect import OK, WRONG, Screen, Shelf, resolve, verdict_of
from sidecar.ops.timeline import row
from sidecar.ops.verify import Verdict, told

Json = dict[str, Any]
_TOLD = (Kind.REVIEW, Kind.RESOLVED, Kind.CANCEL)


def evidence(shelf: Shelf, screen: Screen, prefix: str) -> int:
    """One task as one JSON document: who ran it and why, its receipts, its end, and whether its journal holds."""
    verdict, entries = _checked(shelf, prefix)
    screen.raw.write(write(document(verdict, entries)) + b"\n")
    screen.raw.flush()
    return WRONG if verdict.wrong else OK


def replay(shelf: Shelf, screen: Screen, prefix: str) -> int:
    """Everything that the task's clients were shown, or a worker has recorded, in order, a JSON object a line."""
    verdict, entries = _checked(shelf, prefix)
    for event in shown(entries):
        screen.raw.write(write(event) + b"\n")
    screen.raw.flush()
    return WRONG if verdict.wrong else OK


def document(verdict: Verdict, entries: Sequence[Entry]) -> Json:
    """What ``evidence`` prints.

    Args:
        verdict: of the journal.
        entries: that journal; those behind the first that does not hold are left out.
    """
    sound = entries[: verdict.entries]
    handoff, _ = told(verdict.task, sound)
    said = handoff.dispatched
    key = said.get("key") or {}
    return {
        "task": verdict.task,
        "handoff": handoff.handoff_id,
        "message": key.get("messageId"),
        "tenant": key.get("tenant"),
        "principal": key.get("principal"),
        "intent": said.get("intent"),
        "state": str(handoff.state),
        "attempts": handoff.attempts,
        "owners": [row(entry) for entry in sound if entry.kind in (Kind.CLAIMED, Kind.ORPHANED)],
        "words": [{**row(entry), "body": _body(entry)} for entry in sound if entry.kind in _TOLD],
        "receipts": receipts(sound),
        "result": _result(sound),
        "journal": verdict.as_json(),
    }


def receipts(entries: Sequence[Entry]) -> list[Any]:
    """What runs and operators have said of effects, as the next run would be handed it."""
    found: list[Any] = []
    for entry in entries:
        if entry.kind is Kind.STEP:
            found += _body(entry).get("receipts") or ()
        elif entry.kind is Kind.RESOLVED:
            found = settled(found, _body(entry).get("effects") or ())
    return found


def shown(entries: Sequence[Entry]) -> Iterator[Json]:
    """The events of a journal, each with its position, its fence and its time; of a worker's all that it holds."""
    if of_a_worker(entries):
        for entry in entries:
            yield {**_place(entry), "kind": str(entry.kind), "body": _body(entry)}
        return
    for entry in entries:
        if entry.kind is Kind.EVENT or entry.kind in TERMINAL:
            body = _body(entry)
            if body.get("streamed"):
                continue  # it only closes a series of Messages
            said = body.get("event") or ({"error": body.get("error")} if body else {"erased": entry.body is None})
            yield {**_place(entry), **said}


def _place(entry: Entry) -> Json:
    return {"seq": entry.seq, "fence": entry.fence.n, "at": row(entry)["at"]}


def _result(entries: Sequence[Entry]) -> Any:
    if of_a_worker(entries):
        return next((_body(entry).get("result") for entry in entries if entry.kind is Kind.COMPLETED), None)
    return refold(entries).task()


def _checked(shelf: Shelf, prefix: str) -> tuple[Verdict, Sequence[Entry]]:
    task = resolve(shelf, prefix)
    verdict = verdict_of(shelf, task)
    try:
        return verdict, shelf.entries(task)
    except BridgeError:  # the verdict says so
        return verdict, ()


def _body(entry: Entry) -> Json:
    return parse_stored(entry.body) if entry.body is not None else {}
