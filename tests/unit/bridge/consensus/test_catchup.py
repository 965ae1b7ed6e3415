"""Journals of any length travel in messages of bounded size, and arrive whole or not at all."""

from bridge.consensus.catchup import PrefixReader, holds
from bridge.consensus.proposal import PrefixRead
from bridge.consensus.quorum import VoterView
from bridge.journal import Draft, Entry, Fence, Kind, chain, genesis, tip_of
from tests.unit.bridge.support.quorum_world import TASK

ONE = Fence(1, "s1")
SIZES = [10, 10, 5_000, 10, 10]
LOG = chain(genesis(TASK), ONE, 1, [Draft(Kind.STEP, b'"' + b"x" * (size - 2) + b'"') for size in SIZES])


def test_a_voter_serves_only_the_prefix_that_it_still_has() -> None:
    tip, view = tip_of(TASK, LOG[:3]), VoterView(ONE, tip_of(TASK, LOG[:4]))
    stored = ["", "", "", LOG[2].hash].__getitem__
    assert holds(view, tip, stored)
    assert holds(view, view.tip, lambda _: None)
    assert not holds(view, tip._replace(hash="another"), stored)
    assert not holds(view, tip_of(TASK, LOG), stored)
    assert not holds(view._replace(purged=True), tip, stored)


def read(prefix: PrefixReader, entries: tuple[Entry, ...] | None) -> None:
    asked = prefix.next_request()
    prefix.add_chunk(PrefixRead(asked.voter, asked.tip, entries, asked.after))


def test_a_voter_that_cut_its_journal_between_two_chunks_no_longer_has_the_prefix() -> None:
    cut = chain(tip_of(TASK, LOG[:1]), Fence(2, "s2"), 1, [Draft(Kind.EVENT, b"{}")] * 4)
    prefix = PrefixReader(TASK, tip_of(TASK, LOG), ["a", "b"])
    read(prefix, tuple(LOG[:2]))
    read(prefix, tuple(cut[1:]))
    assert (prefix.entries, prefix.next_request().voter, prefix.next_request().after) == ([], "b", 0)
    read(prefix, (LOG[0], *cut))  # ends at that position, with another entry
    assert prefix.is_exhausted
