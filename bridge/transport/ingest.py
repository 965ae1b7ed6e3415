"""Ingest: reads a log, and computes the entries that continue its handoffs in the receiving host's store.

A log from one of our workers holds its journal, which is copied and then claimed under a higher fence. A log with
checkpoints alone becomes a run that uses no attempt. Either way the handoff ends up without an owner.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from bridge.entries import parse_entry
from bridge.errors import RecordRefused
from bridge.journal import NO_FENCE, Draft, Entry, Fence, Kind, chain, entry_hash, tip_of
from bridge.jsontext import parse, write
from bridge.lifecycle.budget import amount
from bridge.lifecycle.states import TRANSITIONS, State
from bridge.lifecycle.work import Work
from bridge.transport.records import Checkpoint, Header, Journaled, Record, frame_of, record_of, state_hash
from bridge.transport.shipment import Shipment

INGESTED: Final = "ingested"


class Received:
    """The usable records of one handoff in a log.

    Attributes:
        checkpoints: by sequence number.
        journal: the sender's journal, if it was shipped.
    """

    def __init__(self, header: Header) -> None:
        self.header, self.shipment = header, Shipment(header.identity.names[0])
        self.checkpoints: dict[int, Checkpoint] = {}
        self.journal: list[Entry] = []
        self._last_entry, self._mixed = 0, False

    @property
    def damaged(self) -> bool:
        """Whether the journal lacks an entry before its end, which may have been a receipt."""
        return self._last_entry > len(self.journal)

    def add(self, record: Record) -> bool:
        """Adds a record, and returns False if it has to be skipped."""
        if isinstance(record, Journaled):
            self._last_entry = max(self._last_entry, record.entry.seq)
        if self._mixed and isinstance(record, Checkpoint):
            return False
        try:
            new = self.shipment.add(record)
        except RecordRefused as refused:
            # dhp-protocol writes a second handoff's checkpoints into the same file, with nothing to tell them by.
            self._mixed |= refused.why == "conflict"
            return False
        if new and isinstance(record, Checkpoint):
            self.checkpoints[record.seq] = record
        elif new and isinstance(record, Journaled):
            self.journal.append(record.entry)
        return True


def read_log(lines: Iterable[bytes]) -> tuple[list[Received], int]:
    """Returns the handoffs in a log and the number of lines that were skipped.

    Raises:
        RecordRefused: an envelope was changed.
    """
    found: dict[str, Received] = {}
    records: list[tuple[str, Record]] = []
    current, skipped = "", 0
    for line in filter(bytes.strip, lines):
        frame: dict[str, Any] = {}
        try:
            frame = frame_of(line)
            record = record_of(frame)
        except RecordRefused:
            if frame.get("type") == "envelope":
                raise
            skipped += 1
            continue
        if isinstance(record, Header):
            current = record.identity.names[-1]
            found |= dict.fromkeys(record.identity.names, found.get(current) or Received(record))
        records.append((str(frame.get("handoff_id", current)), record))
    for name, record in records:
        received = found.get(name or next(iter(found), ""))
        skipped += received is None or not received.add(record)
    return [*dict.fromkeys(found.values())], skipped


def continuation(received: Received, known: Sequence[Entry], session: str, now_ms: int) -> list[Entry]:
    """Returns the entries to append to the receiving store's journal, which holds ``known``.

    Raises:
        RecordRefused: the shipped journal is damaged, or the store has a different history.
        BridgeError: the result would not be a valid journal.
    """
    dispatched = received.header.identity.dispatched
    task = dispatched["task"]
    if received.damaged:
        raise RecordRefused(f"entry {len(received.journal) + 1} of the journal is missing or damaged", "tampered")
    # The same work may have been dispatched on both hosts, at different times.
    if any(_content(a) != _content(b) for a, b in zip(known[1:], received.journal[1:], strict=False)):
        raise RecordRefused("the handoff has a different history in this store", "conflict")
    entries = [*known]
    for entry in received.journal[len(known) :]:
        prev = tip_of(task, entries).hash
        digest = entry_hash(entry.seq, entry.fence, entry.kind, entry.at, entry.body_hash, prev)
        entries.append(entry._replace(prev=prev, hash=digest))
    entries = entries or chain(tip_of(task, ()), NO_FENCE, now_ms, [Draft(Kind.DISPATCHED, write(dispatched))])
    work, after = Work.fold(task, entries), _last_ingested(entries, len(received.journal))
    if after is not None and work.handoff.terminal is None:
        fresh = len(entries) <= max(1, len(received.journal))
        checkpoints = _newer_checkpoints(received, after)
        if checkpoints or (fresh and work.handoff.state is not State.DISPATCHED):
            used = _usage(received.header) if len(entries) == 1 else {}
            fence = Fence(work.handoff.fence.n + 1, session)
            entries += chain(work.handoff.tip, fence, now_ms, _takeover(work, checkpoints, used))
    return entries[len(known) :]


def _content(entry: Entry) -> tuple[Fence, Kind, str]:
    return entry.fence, entry.kind, entry.body_hash


def _last_ingested(entries: Sequence[Entry], shipped: int) -> int | None:
    """Returns the last checkpoint number that was ingested, or None if a worker here has claimed the handoff."""
    if len(entries) <= max(1, shipped):
        return -1
    last = parse_entry(entries[-1])
    return last.get("seq") if last.get("reason") == INGESTED else None


def _newer_checkpoints(received: Received, after: int) -> list[Checkpoint]:
    """Returns the checkpoints that are newer than ``after`` and than those in the shipped journal."""
    steps = (parse_entry(each) for each in received.journal if each.kind is Kind.STEP and each.body)
    covered = {state_hash(step["state"]) for step in steps if "state" in step}
    after = max([after, *(seq for seq, each in received.checkpoints.items() if each.digest in covered)])
    return [each for seq, each in sorted(received.checkpoints.items()) if seq > after]


def _usage(header: Header) -> dict[str, Any]:
    steps, usd = header.execution.get("steps") or 0, header.execution.get("spend_usd") or 0
    return {"steps": amount("steps", steps, whole=True), "usd": amount("spend_usd", usd)}


def _takeover(work: Work, checkpoints: Sequence[Checkpoint], used: dict[str, Any]) -> list[Draft]:
    folded = work.handoff
    owner = folded.owner or "ingest"
    claimed = {"owner": owner, "attempt": folded.attempts, "reason": INGESTED, "peer": ""}
    drafts = [Draft(Kind.CLAIMED, write(claimed))]
    if TRANSITIONS[folded.state][Kind.CLAIMED] is not State.CLAIMED:
        return drafts  # it stays suspended or in review
    left = {"reason": INGESTED, "by": owner, **used}
    if checkpoints:
        left["seq"] = checkpoints[-1].seq
        drafts.append(Draft(Kind.BOUND, write({"endpoint": owner, "task": "", "context": "", "fresh": False})))
        drafts += [
            Draft(Kind.STEP, write({"state": parse(each.line)["state"], "receipts": []})) for each in checkpoints
        ]
    return [*drafts, Draft(Kind.ORPHANED, write(left))]
