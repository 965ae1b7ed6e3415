"""The ``dhp-sidecar evidence`` and ``replay`` commands, which give a verifiable record of one task.

Both outputs are derived from the journal alone, by the rules of ``bridge``, and the journal is checked against the
store's derived rows. The same journal always gives the same history, receipts and Task. Nothing is executed again.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from bridge.a2a.task.journal_fold import refold
from bridge.advice import HAPPENED, case_of
from bridge.calls.stored.ledger import CallPhase, step_of
from bridge.entries import StepBody, TerminalBody, parse_entry
from bridge.journal import TERMINAL, Entry, Kind
from bridge.jsontext import write
from bridge.lifecycle.work import is_worker_journal
from bridge.review import decisions, resolved_receipts
from sidecar.base.records import Json
from sidecar.ops.inspect import OK, PROBLEMS_FOUND, CommandOutput, JournalReader, read_verified, resolve
from sidecar.ops.timeline import row
from sidecar.ops.verify import Verdict, fold_valid_prefix

_OPERATOR_KINDS = (Kind.REVIEW, Kind.RESOLVED, Kind.CANCEL)


def evidence(reader: JournalReader, screen: CommandOutput, prefix: str) -> int:
    """Prints one task as a JSON document: its owners, receipts, result and the journal's verification."""
    verdict, entries = read_verified(reader, resolve(reader, prefix))
    screen.records([write(document(verdict, entries))])
    return PROBLEMS_FOUND if verdict.problems else OK


def replay(reader: JournalReader, screen: CommandOutput, prefix: str) -> int:
    """Prints the events that the task's clients saw, or all of a worker's entries, as JSON Lines."""
    verdict, entries = read_verified(reader, resolve(reader, prefix))
    screen.records(map(write, journal_events(entries)))
    return PROBLEMS_FOUND if verdict.problems else OK


def document(verdict: Verdict, entries: Sequence[Entry]) -> Json:
    """Builds the document that ``evidence`` prints.

    The first invalid entry and all later ones are ignored.
    """
    valid = entries[: verdict.entries]
    handoff, _ = fold_valid_prefix(verdict.task, valid)
    payload = handoff.dispatched
    key = payload.get("key") or {}
    return {
        "task": verdict.public,
        "handoff": handoff.handoff_id,
        "message": key.get("messageId"),
        "tenant": key.get("tenant"),
        "principal": key.get("principal"),
        "intent": payload.get("intent"),
        "state": str(handoff.state),
        "attempts": handoff.attempts,
        "owners": [row(entry) for entry in valid if entry.kind in (Kind.CLAIMED, Kind.ORPHANED)],
        "words": [{**row(entry), "body": parse_entry(entry)} for entry in valid if entry.kind in _OPERATOR_KINDS],
        "receipts": receipts(valid),
        **({"calls": {**handoff.calls.totals(), "effects": effects(valid)}} if handoff.calls else {}),
        "result": result_of(valid),
        "journal": verdict.as_json(),
    }


def receipts(entries: Sequence[Entry]) -> list[Any]:
    """Returns the receipts of effects, with operators' resolutions applied, as the next run would get them."""
    found: list[Any] = []
    for entry in entries:
        if entry.kind is Kind.STEP:
            found += parse_entry(entry, StepBody).get("receipts") or ()
        elif entry.kind is Kind.RESOLVED:
            # The word that a held call must not be sent is no receipt.
            marks = (
                each for each in decisions(parse_entry(entry)) if "reason" not in each or _asks_if_happened(each)
            )
            found = resolved_receipts(found, marks)
    return found


def _asks_if_happened(mark: Json) -> bool:
    return case_of({}, mark).question == HAPPENED


def effects(entries: Sequence[Entry]) -> list[Json]:
    """Returns each recorded effect with the last entry that says what became of it."""
    found: dict[int, Json] = {}
    for entry in entries:
        body = parse_entry(entry) if entry.kind is Kind.CALL else {}
        if "effect" in body and "copied" not in body:
            found[body["call"]] = {
                "step": step_of(body["call"]), "call": body["label"], "key": body["idempotency_key"]
            }  # fmt: skip
        if body.get("call") in found and body["phase"] not in (
            CallPhase.DELIVERED,
            CallPhase.REPLAYED,
            CallPhase.CHILD,
            CallPhase.EFFECT,
            CallPhase.AGENT,
            CallPhase.FOLLOWED,
            CallPhase.UNUSED,
        ):
            found[body["call"]] |= {**_position(entry), "phase": body["phase"], "status": body.get("status")}
    return [*found.values()]


def journal_events(entries: Sequence[Entry]) -> Iterator[Json]:
    """Yields a journal's events with position, fence and time. For a worker's journal, yields every entry."""
    if is_worker_journal(entries):
        for entry in entries:
            yield {**_position(entry), "kind": str(entry.kind), "body": parse_entry(entry)}
        return
    for entry in entries:
        if entry.kind is Kind.EVENT or entry.kind in TERMINAL:
            body = parse_entry(entry)
            if body.get("streamed"):
                continue  # this entry only closes a stream of Messages
            payload = body.get("event") or (
                {"error": body.get("error")} if body else {"erased": entry.body is None}
            )
            yield {**_position(entry), **payload}


def _position(entry: Entry) -> Json:
    return {"seq": entry.seq, "fence": entry.fence.n, "at": row(entry)["at"]}


def result_of(entries: Sequence[Entry]) -> Any:
    """Returns a worker's result, or the Task as its client sees it."""
    if is_worker_journal(entries):
        return next(
            (parse_entry(entry, TerminalBody).get("result") for entry in entries if entry.kind is Kind.COMPLETED),
            None,
        )
    return refold(entries).task()
