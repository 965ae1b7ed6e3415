"""What ``show`` says of a kill's cost, and the commands that it offers."""

import pytest

from bridge.journal import Kind, chain, genesis
from sidecar.ops.calls import call_log
from sidecar.ops.summary import costs
from tests.unit.ops.journals import AT, FIRST, draft

CUT, ANSWERED = None, {"phase": "answer", "status": 200}
UNSENT, BUSY = {"phase": "failed", "reason": "not sent"}, {"phase": "failed", "status": 429}
MISS = {"miss": {"nearest": 1, "paths": ["$"]}}


def tried(end, call=1, **members):
    intent = {"phase": "intent", "run": 1, "label": "POST m/v1/chat/completions", "target": "m", **members}
    return [draft(Kind.CALL, call=call, **each) for each in (intent, end) if each]


@pytest.mark.parametrize(
    ("before", "after", "cost"),
    [
        (tried(CUT), tried(ANSWERED), "1 model call paid twice"),
        (tried(UNSENT), tried(ANSWERED), ""),
        (tried(UNSENT), [], ""),
        (tried(UNSENT | {"reason": "not connected"}), [], ""),
        (tried(CUT), tried(BUSY), "1 call sent again"),
        (tried(CUT), tried(UNSENT), "1 call left without an answer"),
        (tried(CUT), tried(BUSY) + tried(ANSWERED), "1 model call paid twice"),
        (tried(CUT) + tried(BUSY), tried(ANSWERED), "1 model call paid twice"),
        (tried(ANSWERED), tried(ANSWERED, 4, **MISS), "1 model call changed, and so paid again"),
        (tried(ANSWERED), tried(BUSY, 4, **MISS), "1 call changed, and so sent again"),
        (tried(UNSENT), tried(ANSWERED, 4, **MISS), ""),
        (
            tried(ANSWERED),
            tried(ANSWERED, 4, outdated=[1]),
            "1 call outdated by new instructions, and so not replayed",
        ),
        (tried(ANSWERED) + tried(ANSWERED, 3, outdated=[1]), tried(ANSWERED, 6, outdated=[1]), ""),
    ],
)
def test_a_kill_costs_only_what_was_sent_or_paid(before, after, cost):
    entries = chain(genesis("t"), FIRST, AT, [*before, draft(Kind.ORPHANED), *after])
    found = costs(call_log(entries).rows, 0, entries[len(before)].seq, 99)
    assert "; ".join(each.partition(" (")[0] for each in found) == cost
