"""Session leases: an owner may never act while another session may take over."""

import pytest

from bridge.consensus.lease import Evidence
from bridge.consensus.session import OwnSession, Renewal, SessionTable

ABC = ("a", "b", "c")
FIRST, SECOND = Renewal("m", 1, "s1"), Renewal("m", 2, "s2")


def session_table(*renewals: tuple[Renewal, int], booted_ms: int = -10_000) -> SessionTable:
    sessions = SessionTable(booted_ms)
    for renewal, at_ms in renewals:
        sessions.record_renewal(renewal, at_ms)
    return sessions


def test_a_holder_blocks_until_its_renewal_has_run_out_at_the_voter() -> None:
    sessions = session_table((FIRST, 1_000), (FIRST, 2_000), (FIRST, 1_500))
    assert sessions.blocks("s1", "x", 5_299)
    assert not sessions.blocks("s1", "x", 5_300)
    assert not sessions.blocks("s1", "s1", 2_001)
    assert not sessions.blocks("", "x", 2_001)
    assert not sessions.blocks("never heard of", "x", 2_001)


@pytest.mark.parametrize("evidence", [None, Evidence.EXPIRED, Evidence.REFUSED])
def test_a_voter_that_booted_refuses_unproven_claims_for_a_ttl_and_a_margin(evidence: Evidence | None) -> None:
    sessions = SessionTable(500)
    assert sessions.blocks("s1", "x", 500 + 3_299, evidence)
    assert not sessions.blocks("s1", "x", 500 + 3_300, evidence)
    assert not sessions.blocks("s1", "x", 501, Evidence.LOCK_FREED)


@pytest.mark.parametrize("booted_ms", [900, -10_000], ids=["forgetful", "settled"])
def test_a_release_ends_the_wait_and_no_late_renewal_brings_it_back(booted_ms: int) -> None:
    sessions = session_table((FIRST, 1_000), booted_ms=booted_ms)
    sessions.record_release(FIRST, 1_001)
    assert not sessions.blocks("s1", "x", 1_001)
    assert not sessions.record_renewal(FIRST, 1_100)
    assert not sessions.blocks("s1", "x", 1_101)
    assert sessions.record_renewal(SECOND, 1_200)
    assert not sessions.record_renewal(FIRST, 1_300)
    assert (sessions.blocks("s1", "x", 1_301), sessions.blocks("s2", "x", 1_301)) == (False, True)


def test_a_newer_incarnation_permanently_ends_the_earlier_one() -> None:
    sessions = session_table((FIRST, 1_000), (SECOND, 1_100), (FIRST, 1_200), booted_ms=900)
    assert not sessions.blocks("s1", "x", 1_201)
    assert sessions.blocks("s2", "x", 1_201)


def test_an_owners_lease_needs_a_majority_of_every_set() -> None:
    own = OwnSession("s1")
    own.record_answer("a", 1_000, 1_001)
    assert not own.may_write((ABC,), 1_001)
    own.record_answer("b", 500, 1_001)
    assert own.may_write((ABC,), 3_199)
    assert not own.may_write((ABC,), 3_200)
    assert not own.may_write((ABC, ("c", "d", "e")), 1_001)
    own.record_answer("b", 400, 1_002)  # an older answer that came late
    assert own.may_write((ABC,), 3_199)


@pytest.mark.parametrize("delay_ms", [0, 1, 300, 3_000])
@pytest.mark.parametrize("restarted", [False, True])
def test_no_majority_lets_a_takeover_pass_while_the_owner_may_act(delay_ms: int, restarted: bool) -> None:
    own = OwnSession("s1")
    voters = {name: session_table((FIRST, 1_000 + delay_ms)) for name in ("a", "b")}
    for name in voters:
        own.record_answer(name, 1_000, 1_000 + delay_ms)
    voters["c"] = session_table()  # was never reached
    if restarted:
        voters["b"] = SessionTable(1_000 + delay_ms + 1)
    acted, free = 0, list[str]()
    for now_ms in range(1_000 + delay_ms + 1, 9_000, 50):
        free = [name for name, sessions in voters.items() if not sessions.blocks("s1", "x", now_ms)]
        acting = own.may_write((ABC,), now_ms)
        acted += acting
        assert not (acting and len(free) >= 2)
    assert len(free) == 3
    assert acted or delay_ms >= 2_700


@pytest.mark.parametrize(("proves", "blocks"), [(False, True), (True, False)])
def test_a_refused_connection_proves_death_only_if_configured(proves: bool, blocks: bool) -> None:
    sessions = SessionTable(0, refused_is_dead=proves)
    sessions.record_renewal(Renewal("a", 1, "s1"), 10_000)
    assert sessions.blocks("s1", "s2", 10_001)
    assert sessions.blocks("s1", "s2", 10_001, Evidence.REFUSED) == blocks
