"""The transport's rules: envelopes, lines, what a log accepts, and what ingest makes of a log."""

from hashlib import sha256

import pytest

from bridge.errors import BrokenChain, RecordRefused
from bridge.journal import NO_FENCE, Draft, Fence, Kind, chain, tip_of
from bridge.jsontext import write
from bridge.lifecycle.envelope import Contract, compact_hash, verify_envelope
from bridge.lifecycle.states import State
from bridge.lifecycle.work import Work, dispatched_work, intent_of_work
from bridge.transport import records
from bridge.transport.envelope import envelope_of, identify
from bridge.transport.ingest import continuation, read_log
from bridge.transport.shipment import Shipment

CLAIMED, BOUND = (Kind.CLAIMED, {"owner": "a"}), (Kind.BOUND, {"fresh": True})


def step(n):
    return Kind.STEP, {"state": {"n": n}, "receipts": []}


class Sender:
    """A handoff's journal on the sending host, and the lines that ship it."""

    def __init__(self, *drafts, kind="count", at=1, schema=None):
        contract = Contract(output_schema=schema, budget={"max_spend_usd": 5.0}, deadline=None)
        self.dispatched = dispatched_work(intent_of_work(kind, {"name": "Zoë"}, contract, key="k"))
        self.task, self.handoff = self.dispatched["task"], self.dispatched["handoff"]
        self.entries = chain(tip_of(self.task, ()), NO_FENCE, at, [Draft(Kind.DISPATCHED, write(self.dispatched))])
        self.envelope = envelope_of(Work.fold(self.task, self.entries))
        self.header = records.header(self.envelope)
        self.entries += chain(
            tip_of(self.task, self.entries), Fence(1, "a"), at, [Draft(kind, write(body)) for kind, body in drafts]
        )
        self.journal = [records.entry_record(self.task, entry) for entry in self.entries]


def foreign(**contract):
    """An envelope as dhp-protocol builds it."""
    inputs = {"inline": {"name": "Zoë"}}
    hashed = {
        "version": "dhp/0.2",
        "task": {"kind": "count", "inputs": inputs, "input_hash": compact_hash(inputs)},
        "contract": {"output_schema": {}, "budget": {"max_spend_usd": 500.0, "max_steps": None}, **contract},
        "provenance": {"parent_handoff_id": None, "created_at": "2026-01-01T00:00:00+00:00"},
    }
    name = compact_hash({**hashed, "idempotency_key": "k"})
    execution = {"steps": 2, "spend_usd": 1.5}
    return {**hashed, "handoff_id": name, "execution": execution, "delivery": {"idempotency_key": "k"}}


def point(seq, n=None):
    return records.checkpoint(seq, {"n": seq if n is None else n}, "now")


def ingested(shipped, known=()):
    """The receiving store's journal after an ingest, and its fold."""
    (received,), _ = read_log(each.line for each in shipped)
    entries = [*known, *continuation(received, known, "b", 9)]
    return entries, Work.fold(received.header.identity.dispatched["task"], entries)


def why(call, *arguments):
    with pytest.raises(RecordRefused) as refused:
        call(*arguments)
    return refused.value.why


def test_hashes_cover_the_texts_that_dhp_protocol_hashes():
    value = {"é": 1.0, "a": [None, "😀", 1e22]}
    spaced, compact = rb'{"a": [null, "\ud83d\ude00", 1e+22], "\u00e9": 1.0}', '{"a":[null,"😀",1e+22],"é":1.0}'
    assert records.state_hash(value) == records.checkpoint(0, value, None).digest == sha256(spaced).hexdigest()
    assert compact_hash(value) == sha256(compact.encode()).hexdigest()


def test_an_intent_that_differs_from_its_origin_is_detected():
    dispatched = identify(foreign()).dispatched
    with pytest.raises(BrokenChain):
        verify_envelope({**dispatched, "intent": {**dispatched["intent"], "inputs": {}}})


@pytest.mark.parametrize(
    "line",
    [b"", b"[]", b"{", b'{"type": "entry", "entry": 1}', b'{"entry": {}, "type": "entry"}', b'{"type": []}']
    + [point(1).line.replace(b'"seq": 1', b'"seq": ' + seq) for seq in (b"-1", b"true", b"1.0", b"2147483648")]
    + [point(1).line.replace(b'{"n": 1}', state) for state in (b"[]", b'{"n": 2}', b'{"n": NaN}')],
)
def test_an_invalid_line_is_refused(line):
    with pytest.raises(RecordRefused):
        records.record_of(records.frame_of(line))


def test_a_log_takes_repeats_once_and_refuses_contradictions():
    sender, other = Sender(CLAIMED, BOUND, step(1)), Sender(kind="other")
    shipment = Shipment(sender.handoff)
    assert why(shipment.add, sender.journal[0]) == "gap"
    assert why(shipment.add, other.header) == "tampered"
    assert [shipment.add(each) for each in (sender.header, point(1), point(0)) * 2] == [True] * 3 + [False] * 3
    assert (shipment.newest, why(shipment.add, point(1, n=2))) == (1, "conflict")
    assert why(shipment.add, other.journal[0]) == "tampered"
    assert [shipment.add(each) for each in sender.journal[:2] * 2] == [True, True, False, False]
    assert why(shipment.add, sender.journal[3]) == "gap"
    rival = Sender(CLAIMED, BOUND, at=2).journal
    assert why(shipment.add, rival[1]) == why(shipment.add, rival[2]) == "fenced"
    assert shipment.add(records.Takeover())
    assert why(shipment.add, sender.journal[2]) == why(shipment.add, point(2)) == "fenced"


def test_a_journal_of_other_work_under_this_task_id_is_refused():
    sender, other = Sender(), Sender(kind="other")
    body = {**other.dispatched, "task": sender.task, "key": sender.dispatched["key"]}
    (entry,) = chain(tip_of(sender.task, ()), NO_FENCE, 1, [Draft(Kind.DISPATCHED, write(body))])
    shipment = Shipment(sender.handoff)
    shipment.add(sender.header)
    assert why(shipment.add, records.entry_record(sender.task, entry)) == "tampered"


def test_a_changed_envelope_stops_the_ingest():
    assert why(read_log, [records.header(foreign()).line.replace(b"count", b"other")]) == "tampered"


def test_a_journal_is_copied_and_claimed_under_a_higher_fence():
    sender = Sender(CLAIMED, BOUND, (Kind.STEP, {"peer": "b:1"}), step(1), (Kind.SPEND, {"usd": 2}))
    shipped = [sender.header, *sender.journal, *sender.journal, point(0), point(1), point(2)]
    entries, work = ingested(shipped)
    assert entries[: len(sender.entries)] == sender.entries
    assert (work.handoff.state, work.handoff.fence, work.peer) == (State.ORPHANED, Fence(2, "b"), "")
    assert (work.checkpoints, work.checkpoint, work.used.usd) == (2, {"n": 2}, 2)
    assert ingested(shipped, entries)[0] == entries
    assert ingested(shipped[:-1], Sender(at=5).entries)[1].checkpoint == {"n": 1}


def test_a_journal_with_a_hole_or_another_history_is_not_ingested():
    sender = Sender(CLAIMED, BOUND, step(1), step(2))
    assert why(ingested, [sender.header, *sender.journal[:3], sender.journal[4]]) == "tampered"
    assert why(ingested, [sender.header, *sender.journal], Sender(CLAIMED, BOUND, step(7)).entries) == "conflict"
