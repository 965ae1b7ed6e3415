"""The voter contract, for the in-memory and the SQLite voter."""

from __future__ import annotations

import pytest

from bridge.consensus.quorum import Append, Appended, Claim, Granted, Refusal, Refused
from bridge.errors import InvariantViolation
from bridge.journal import Fence, verify
from sidecar.base.ports import Voter
from tests.contract.support.journals import beginning, events, following

A, B = Fence(1, "aa"), Fence(2, "bb")


async def first_append(voter: Voter, by: Fence = A) -> Append:
    first = beginning("t", by, events(3))
    assert isinstance(await voter.append_soon(first), Appended)
    return first


async def test_after_a_claim_the_older_owner_is_fenced_and_nothing_of_it_is_stored(voter: Voter) -> None:
    first = await first_append(voter)
    assert isinstance(await voter.claim(Claim("t", B, "bb")), Granted)
    late = await voter.append_soon(following(first, A, events(1)))
    assert isinstance(late, Refused)
    assert (late.reason, late.promised) == (Refusal.FENCED, B)
    assert len(await voter.read("t")) == 5


@pytest.mark.parametrize("n", [0, 1])
async def test_a_fence_that_is_not_newer_is_refused_and_changes_nothing(voter: Voter, n: int) -> None:
    first = await first_append(voter)
    refused = await voter.claim(Claim("t", Fence(n, "zz"), "zz"))
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.FENCED
    assert isinstance(await voter.append_soon(following(first, A, events(1))), Appended)


async def test_an_append_offered_again_is_acknowledged_again_and_stored_once(voter: Voter) -> None:
    first = await first_append(voter)
    assert await voter.append_soon(first) == Appended(A, 5, first.entries[-1].hash)
    assert await voter.read("t") == first.entries


async def test_a_gap_is_refused(voter: Voter) -> None:
    first = await first_append(voter)
    ahead = following(following(first, A, events(1)), A, events(1))
    refused = await voter.append_soon(ahead)
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.GAP


async def test_a_difference_in_committed_entries_halts_the_voter(voter: Voter) -> None:
    await first_append(voter)
    with pytest.raises(InvariantViolation):
        await voter.append_soon(beginning("t", A, events(3, body=b'{"other":1}')))
    assert verify("t", await voter.read("t")).seq == 5
