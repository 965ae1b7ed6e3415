"""A store as one voter of a cluster: promises, appends, rejections and reads."""

from __future__ import annotations

import asyncio

import pytest

from bridge.consensus.quorum import Append, Appended, Claim, Refusal, Refused
from bridge.consensus.session import Renewal
from bridge.errors import BrokenChain, InvariantViolation
from bridge.journal import Fence, genesis, tip_of
from sidecar.base.records import SessionCard
from sidecar.store.sqlite.store import SqliteStore
from sidecar.store.sqlite.voter import LocalVoter
from tests.contract.support.journals import events
from tests.contract.support.peering import FakeLeases, grown, journal, part, store_first_journal

A, B = Fence(1, "aa"), Fence(2, "bb")


async def test_a_request_for_another_voter_is_refused_and_changes_nothing(
    peer_store: SqliteStore, local_voter: LocalVoter, said: FakeLeases
) -> None:
    log = journal(1)
    answers = await asyncio.gather(
        local_voter.pre_vote(Claim("t", A, "aa"), recipient="another"),
        local_voter.claim(Claim("t", A, "aa"), recipient="another"),
        local_voter.append_soon(part("t", log, 0, A, 0), recipient="another"),
    )
    assert [answer.reason for answer in answers if isinstance(answer, Refused)] == [Refusal.UNKNOWN_VOTER] * 3
    assert await peer_store.handoff_row("t") is None
    await store_first_journal(local_voter, log, 0)
    assert await local_voter.read_prefix("t", tip_of("t", log), 0, recipient="another") is None
    assert await local_voter.read_prefix("t", tip_of("t", log), 0, recipient=local_voter.voter) == tuple(log)
    card = SessionCard("a", "aa", 1)
    assert not await local_voter.renew(Renewal("a", 1, "aa"), card, recipient="another")
    assert await local_voter.renew(Renewal("a", 1, "aa"), card, recipient=local_voter.voter)
    assert await local_voter.renew(Renewal("a", 1, "aa"), card)
    await local_voter.release(Renewal("a", 1, "aa"))
    assert said.releases == [Renewal("a", 1, "aa")]
    assert said.renewals == [(Renewal("a", 1, "aa"), card)] * 3


@pytest.mark.parametrize("what", ["body", "header", "link"])
async def test_a_peers_entries_with_wrong_hashes_are_not_stored(
    peer_store: SqliteStore, local_voter: LocalVoter, what: str
) -> None:
    log = journal(3)
    bent = {
        "body": log[3]._replace(body=b'{"bent":1}'),
        "header": log[3]._replace(at=77),
        "link": log[3]._replace(prev="0" * 64),
    }
    append = Append("t", A, 0, genesis("t").hash, (*log[:3], bent[what], log[4]), 0)
    with pytest.raises(BrokenChain):
        await local_voter.append_soon(append, recipient=local_voter.voter)
    assert await peer_store.handoff_row("t") is None


async def test_a_conflict_below_the_commit_position_halts_the_voter(local_voter: LocalVoter) -> None:
    await store_first_journal(local_voter, journal(2), 4)
    other = grown("t", journal(1), B, events(1))
    bent = grown("t", other[:2], B, events(2, body=b'{"other":1}'))
    with pytest.raises(InvariantViolation):
        await local_voter.append_soon(part("t", bent, 2, B, 0))


# A candidate reads exactly the granted journal from a voter, in chunks.


# A cluster voter exposes only committed entries, views, inbox rows and subscription events.


async def test_entries_are_shown_only_up_to_the_owners_commit_position(
    peer_store: SqliteStore, local_voter: LocalVoter
) -> None:
    log = journal(3)
    answer = await local_voter.append_soon(part("t", log, 0, A, 0))
    assert isinstance(answer, Appended)
    assert (answer.seq, answer.hash, answer.committed) == (5, log[-1].hash, 0)
    assert await peer_store.entries("t") == []
    told = await local_voter.append_soon(part("t", log, 5, A, 4))
    assert isinstance(told, Appended)
    assert told.committed == 4
    assert await peer_store.entries("t") == log[:4]
    row = await peer_store.handoff_row("t")
    assert row is not None
    assert (row.voter.committed, row.voter.tip.seq) == (4, 5)
