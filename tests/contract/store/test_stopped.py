"""A store finds its open reviews and dead letters."""

from bridge.journal import Draft, Fence, Kind
from tests.contract.support.journals import beginning, view_of

REVIEW, RESOLVED, CLAIMED = (Draft(kind, b"{}") for kind in (Kind.REVIEW, Kind.RESOLVED, Kind.CLAIMED))
GIVEN_UP = Draft(Kind.FAILED, b'{"reason":"Given up.","event":{}}')
JOURNALS = {
    "running": [],
    "in review": [REVIEW, Draft(Kind.ANSWERED, b"{}")],
    "resolved": [REVIEW, RESOLVED],
    "in review again": [REVIEW, RESOLVED, CLAIMED, REVIEW],
    "canceled": [REVIEW, Draft(Kind.CANCELED, b'{"reason":"Canceled."}')],
    "given up": [REVIEW, RESOLVED, CLAIMED, GIVEN_UP],
    "expired": [Draft(Kind.EXPIRED, b'{"error":{}}')],
    "settled": [GIVEN_UP, RESOLVED],
    "failed by its agent": [Draft(Kind.FAILED, b'{"event":{"reason":"mine"}}')],
    "failed by its worker": [Draft(Kind.FAILED, b'{"reason":"worker"}')],
    "failed by an operator": [Draft(Kind.FAILED, b'{"reason":"operator"}')],
}


async def test_only_what_needs_an_operator_is_found(open_store):
    store = await open_store()
    for task, drafts in JOURNALS.items():
        await store.voter.append_soon(beginning(task, Fence(1, "aa"), drafts), view_of(task))
    assert sorted(await store.open_reviews()) == [("in review", 3, 1), ("in review again", 6, 1)]
    assert sorted(await store.open_dead_letters()) == [("expired", 3, 1), ("given up", 6, 1)]
