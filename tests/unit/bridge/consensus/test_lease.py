import pytest
from hypothesis import given
from hypothesis import strategies as st

from bridge.consensus.lease import (
    LEASE_MARGIN_MS,
    LEASE_TTL_MS,
    Evidence,
    Lease,
    age_after_outage,
    in_boot_grace,
    live,
    may_claim,
    may_write,
)

LEASE = Lease("s1", 1_000)


@pytest.mark.parametrize(
    ("now_ms", "writes", "lives"),
    [(1_000, True, True), (3_699, True, True), (3_700, False, True), (4_299, False, True), (4_300, False, False)],
)
def test_the_owner_stops_a_margin_early_and_a_voter_waits_a_margin_longer(
    now_ms: int, writes: bool, lives: bool
) -> None:
    assert (may_write(LEASE, now_ms), live(LEASE, now_ms)) == (writes, lives)


@given(
    sent_ms=st.integers(0, 10_000),
    delay_ms=st.integers(0, 10_000),
    skew_ms=st.integers(-100_000, 100_000),
    later_ms=st.integers(0, 20_000),
)
def test_no_claim_is_allowed_while_the_owner_may_write(
    sent_ms: int, delay_ms: int, skew_ms: int, later_ms: int
) -> None:
    # The voter's clock shows anything; it only counts from when the renewal reached it.
    owner, voter = Lease("s1", sent_ms), Lease("s1", sent_ms + delay_ms + skew_ms)
    now_ms = sent_ms + delay_ms + later_ms
    assert not (may_write(owner, now_ms) and may_claim(voter, Evidence.EXPIRED, now_ms + skew_ms))


def test_a_lease_from_another_boot_of_this_host_has_expired() -> None:
    stored = Lease("s1", 9_000_000, boot="boot-1")
    assert live(stored, 9_000_001, boot="boot-1")
    assert not live(stored, 5, boot="boot-2")
    assert may_claim(stored, None, 5, boot="boot-2")


def test_a_voter_that_forgot_its_leases_waits_until_all_of_them_have_run_out() -> None:
    assert in_boot_grace(500, 500 + LEASE_TTL_MS + LEASE_MARGIN_MS - 1)
    assert not in_boot_grace(500, 500 + LEASE_TTL_MS + LEASE_MARGIN_MS)


def test_a_refused_connection_proves_death_only_if_configured() -> None:
    assert may_claim(LEASE, Evidence.REFUSED, 1_001, refused_is_dead=True)
    assert not may_claim(LEASE, Evidence.EXPIRED, 1_001, refused_is_dead=True)


def test_a_session_that_has_not_renewed_since_an_outage_gets_two_leases():
    assert [age_after_outage(60_000, up_ms, 3_000) for up_ms in (0, 3_000, 6_000)] == [0, 0, 3_000]
    assert age_after_outage(3_500, 4_000, 3_000) == 3_500
