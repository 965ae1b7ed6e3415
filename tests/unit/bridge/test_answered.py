"""The records in ``answered`` entries keep the bytes of released versions, and only one acknowledges a client."""

import pytest

from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.journal import Kind
from bridge.jsontext import parse
from bridge.lifecycle import answered
from bridge.lifecycle.handoff import Handoff
from tests.unit.bridge.support.journals import TASK, journal

STORED = [
    (answered.ResponseSent("m", 2), b'{"messageId":"m","generation":2}'),
    (
        answered.InputRefused("m", 7, {"code": 1}),
        b'{"messageId":"m","input":7,"error":{"code":1},"withdrawn":true}',
    ),
    (answered.InputRefused("m", 7, {"code": 1}, False), b'{"messageId":"m","input":7,"error":{"code":1}}'),
    (answered.CredentialsAccepted(5, {"headers": "h"}), b'{"messageId":"credentials","at":5,"headers":"h"}'),
    (answered.CredentialsInForce("h"), b'{"messageId":"credentials","sent":true,"headers":"h"}'),
    (answered.Forwarding("d m", "sent"), b'{"messageId":"forwarding","of":"d m","stage":"sent"}'),
    (answered.OpenToAll(), b'{"messageId":"credentials","open":true}'),
    (answered.ContextReserved(), b'{"messageId":"context"}'),
    (
        answered.HeadersReceived(0, {"status": 200}),
        b'{"messageId":"response","input":0,"response":{"status":200}}',
    ),
    (answered.HeadersReceived(cookies=""), b'{"messageId":"response","cookies":""}'),
    (answered.ClientsReleased(), b'{"messageId":"paused","paused":true}'),
    (answered.Stopping(), b'{"messageId":"stopping","planned":true}'),
    (answered.InboxItemConsumed("order"), b'{"messageId":"order"}'),
    (answered.InboxItemConsumed("late"), b'{"messageId":"late"}'),
    (answered.InboxItemConsumed("repeated"), b'{"messageId":"repeated"}'),
]


def folded(record):
    return Handoff.fold(TASK, journal(Kind.DISPATCHED, Kind.CLAIMED, (Kind.ANSWERED, answered.encode(record))))


@pytest.mark.parametrize(("record", "stored"), STORED)
def test_a_record_is_stored_and_read_in_the_released_format(record, stored):
    draft = answered.draft(record)
    assert (draft.kind, draft.body) == (Kind.ANSWERED, stored)
    assert answered.decode(parse(stored)) == record


@pytest.mark.parametrize("record", [record for record, _ in STORED])
def test_only_a_sent_response_acknowledges_a_client(record):
    assert bool(folded(record).answered) is isinstance(record, answered.ResponseSent)


@pytest.mark.parametrize(
    ("binding", "stages"),
    [({"marks": True}, ["held", "settled"]), ({"fresh": True}, [])],
)
def test_a_message_stays_held_only_in_its_run(binding, stages):
    marks = [(Kind.ANSWERED, answered.encode(answered.Forwarding(each, each))) for each in ("held", "settled")]
    handoff = Handoff.fold(TASK, journal(Kind.DISPATCHED, Kind.CLAIMED, *marks, (Kind.BOUND, binding)))
    assert [*handoff.forwards.values()] == stages


def test_messages_with_one_id_and_other_content_have_their_own_marks():
    assert answered.input_key({"id": "m", "digest": "a"}) != answered.input_key({"id": "m", "digest": "b"})


BODY = {"id": "m", "digest": "d"}
INPUT, STEP = (Kind.INPUT, BODY), (Kind.STEP, {"state": 1, "receipts": [], "position": {"same": True}})
HELD, SENT = ((Kind.ANSWERED, answered.encode(answered.Forwarding("d m", each))) for each in ("held", "sent"))
CHECKPOINTS = {
    "sent before it": ([SENT, STEP], 0),
    "sent after it": ([STEP, SENT], 1),
    "sent between two": ([STEP, SENT, STEP], 0),
    "held across two": ([STEP, (Kind.ANSWERED, {"messageId": "late"}), STEP], 1),
    "held across a reattachment": ([(Kind.BOUND, {"marks": True}), STEP], 1),
    "an equal message is held": ([SENT, INPUT, HELD, STEP], 1),
}


@pytest.mark.parametrize(("entries", "replays"), CHECKPOINTS.values(), ids=CHECKPOINTS)
def test_a_checkpoint_covers_only_the_messages_that_were_sent_before_it(entries, replays):
    shown = ShownOutput()
    for kind, body in (INPUT, HELD, *entries):
        shown.apply(kind, body)
    assert shown.unasked == [BODY] * replays


SETTLED = (Kind.ANSWERED, answered.encode(answered.Forwarding("d m", "settled")))
REFUSED = (Kind.ANSWERED, answered.encode(answered.InputRefused("m", 1, {"code": -32004})))
QUESTION = (Kind.EVENT, {"event": {"statusUpdate": {"status": {"state": "TASK_STATE_INPUT_REQUIRED"}}}})


def naming(message_id):
    return Kind.STEP, STEP[1] | {"state": {"inbox": [{"messageId": message_id}]}}


DOUBTS = {
    "no response": ([SENT, STEP, STEP], True),
    "a response before it": ([SENT, SETTLED, STEP], True),
    "named in it": ([SENT, naming("m")], False),
    "another is named in it": ([SENT, SETTLED, naming("m2")], True),
    "named only in an earlier one": ([SENT, naming("m"), STEP], True),
    "a response after it": ([SENT, STEP, SETTLED], True),
    "a response before the next": ([SENT, STEP, SETTLED, STEP], True),
    "sent after it": ([STEP, SENT], False),
    "refused": ([SENT, STEP, REFUSED], False),
    "of an earlier turn": ([SENT, STEP, QUESTION], False),
}


@pytest.mark.parametrize(("entries", "is_in_doubt"), DOUBTS.values(), ids=DOUBTS)
def test_a_checkpoint_may_lack_a_message_that_it_does_not_name(entries, is_in_doubt):
    shown = ShownOutput()
    for kind, body in (INPUT, HELD, *entries):
        shown.apply(kind, body)
    assert shown.uncovered == [BODY] * is_in_doubt


def test_held_messages_keep_their_order_at_a_checkpoint():
    shown, other = ShownOutput(), {"id": "n", "digest": "d"}
    between = (Kind.INPUT, other), (Kind.ANSWERED, answered.encode(answered.Forwarding("d n", "held")))
    for kind, body in (INPUT, SENT, *between, INPUT, HELD, STEP):
        shown.apply(kind, body)
    assert shown.unasked == [other, BODY]
