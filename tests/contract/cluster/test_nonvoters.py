"""Non-voters that own no task receive updates and stay live without constant renewals."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import Any, cast

import pytest

from bridge.consensus.placement import MEMBERS
from bridge.consensus.quorum import VoterView
from bridge.journal import Fence, Tip
from sidecar.cluster.leases import IDLE_AFTER_MS, LeaseTable
from sidecar.cluster.membership.nonvoter import LIST, SESSIONS, TOPICS, WORK, NotificationPublisher
from sidecar.records import HandoffRow, RenewalResult, SessionCard
from tests.contract.cluster.test_leases import MARGIN, TTL, Clock, Host
from tests.contract.support.cluster import Cluster


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
async def hosts(tmp_path: Path, clock: Clock) -> AsyncIterator[list[Host]]:
    """Three; the first one owns nothing and is the standby of each test."""
    cluster = await Cluster.open(tmp_path, heard=lambda: LeaseTable(clock, TTL, MARGIN))
    clock.ms += 10 * TTL
    hosts = [Host(cluster, place) for place in range(3)]
    hosts[0].sessions.owns = lambda: False
    yield hosts
    for host in hosts:
        await host.sessions.close()
    await cluster.close()


def renewal_counts(host: Host) -> list[int]:
    return [wire.asked["renew"] for wire in host.wires]


async def idle(host: Host, clock: Clock) -> None:
    """It has owned nothing for a while, and those that it listens at know that."""
    await host.live()
    clock.ms += IDLE_AFTER_MS
    assert await host.renew() is RenewalResult.RENEWED
    await asyncio.sleep(0.05)


async def test_an_idle_session_renews_only_where_it_has_no_subscription(hosts: list[Host], clock: Clock) -> None:
    standby = hosts[0]
    standby.sessions.listens = {wire.voter for wire in standby.wires[1:]}
    await idle(standby, clock)
    before = renewal_counts(standby)
    for _ in range(4):
        clock.ms += TTL
        assert await standby.renew() is RenewalResult.RENEWED
        await asyncio.sleep(0.01)
    assert renewal_counts(standby) == [before[0] + 4, *before[1:]]


async def test_a_session_lasts_as_long_as_its_subscription_plus_one_lease(hosts: list[Host], clock: Clock) -> None:
    await idle(hosts[0], clock)
    session = hosts[0].session.session
    with hosts[1].heard.listening(session):
        clock.ms += 100 * TTL
        assert hosts[1].live_row(session) is not None
        assert hosts[2].live_row(session) is None
    clock.ms += TTL + MARGIN - 1
    assert hosts[1].live_row(session) is not None
    clock.ms += 1
    assert hosts[1].live_row(session) is None


async def test_an_owner_that_listens_has_to_renew_like_any_other(hosts: list[Host], clock: Clock) -> None:
    hosts[0].sessions.owns = lambda: True
    await idle(hosts[0], clock)
    with hosts[1].heard.listening(hosts[0].session.session):
        clock.ms += TTL + MARGIN
        assert hosts[1].live_row(hosts[0].session.session) is None


async def test_an_idle_session_announces_itself_before_it_claims(hosts: list[Host], clock: Clock) -> None:
    standby = hosts[0]
    standby.sessions.listens = {wire.voter for wire in standby.wires}
    await idle(standby, clock)
    before = renewal_counts(standby)
    clock.ms += 10 * TTL
    assert not standby.sessions.may_write((standby.cluster.names,))
    owner = standby.candidate()
    await owner.dispatch()
    await asyncio.sleep(0.05)
    assert renewal_counts(standby) == [each + 1 for each in before]
    assert standby.sessions.may_write((standby.cluster.names,))
    with hosts[1].heard.listening(standby.session.session):
        clock.ms += TTL + MARGIN
        assert hosts[1].live_row(standby.session.session) is None


async def test_an_idle_session_still_publishes_card_changes(hosts: list[Host], clock: Clock) -> None:
    standby = hosts[0]
    standby.sessions.listens = {wire.voter for wire in standby.wires}
    await idle(standby, clock)
    await standby.renew(ready=False)
    await asyncio.sleep(0.05)
    row = hosts[1].live_row(standby.session.session)
    assert row is not None
    assert not row.ready


async def test_a_reconnected_voter_gets_a_new_renewal(hosts: list[Host], clock: Clock) -> None:
    standby = hosts[0]
    standby.sessions.listens = {wire.voter for wire in standby.wires}
    await idle(standby, clock)
    before = renewal_counts(standby)
    standby.wires[1].dead = True
    standby.sessions.on_voter_connected(standby.wires[1].voter)
    await asyncio.sleep(0.05)
    standby.wires[1].dead = False
    await standby.renew()
    await asyncio.sleep(0.05)
    assert renewal_counts(standby) == [before[0], before[1] + 2, before[2]]


def test_reported_sessions_do_not_age_while_a_voter_pushes_changes(clock: Clock) -> None:
    heard = LeaseTable(clock, TTL, MARGIN)
    heard.record_peer_report(SessionCard("far", "s1", 4), 500)
    heard.freeze_ages(frozen=True)
    clock.ms += 100 * TTL
    assert [row.age_ms for row in heard.rows()] == [500]
    heard.freeze_ages(frozen=False)
    assert [row.age_ms for row in heard.rows()] == [500 + 100 * TTL]


def test_a_session_reported_ended_stays_ended_despite_a_late_earlier_reply(clock: Clock) -> None:
    heard, far = LeaseTable(clock, TTL, MARGIN), SessionCard("far", "s1", 4)
    clock.ms += 80  # on its way
    heard.record_peer_report(far, 0)
    clock.ms += TTL + MARGIN - 80
    heard.record_peer_report(far, TTL + MARGIN)
    heard.freeze_ages(frozen=True)
    assert [row.age_ms for row in heard.rows()] == [TTL + MARGIN]
    heard.record_peer_report(far, 0)
    assert [(row.age_ms, row.evidence) for row in heard.rows()] == [(0, None)], "it was heard of again"


# Notifications.


async def topics_of(at: NotificationPublisher, told: list[str]) -> None:
    async with aclosing(cast("Any", at.changes("s"))) as topics:
        async for topic in topics:
            told += [topic]


def row(task: str, owner: str, *, released: bool = False, seq: int = 3) -> HandoffRow:
    view = VoterView(Fence(1, owner), Tip(Fence(1, owner), seq, "0" * 64), seq)
    return HandoffRow(task, view, owner, released, False, "running", "", 0)


class Store:
    """What a sidecar's own look tells."""

    swept: Callable[[Collection[str], Sequence[HandoffRow]], None]
    written: Callable[[frozenset[str] | None, bool], None]

    def on_change(self, listener: Callable[[frozenset[str] | None, bool], None]) -> None:
        self.written = listener


async def test_each_change_is_sent_once_to_every_subscriber(clock: Clock) -> None:
    heard, store = LeaseTable(clock, TTL, MARGIN), Store()
    listeners, told = NotificationPublisher(heard, store), list[list[str]]([[], []])
    listening = [asyncio.create_task(topics_of(listeners, each)) for each in told]

    async def news() -> list[list[str]]:
        await asyncio.sleep(0.01)
        found = [sorted(each) for each in told]
        for each in told:
            each.clear()
        return found

    assert await news() == [sorted(TOPICS)] * 2, "whoever begins to listen looks at everything"
    store.swept({"a", "b"}, [row("t", "a")])
    assert await news() == [[SESSIONS]] * 2
    store.swept({"a", "b"}, [row("t", "a")])
    assert await news() == [[]] * 2
    store.swept({"b"}, [row("t", "a")])
    assert await news() == [[SESSIONS, WORK]] * 2
    store.swept({"b"}, [row("t", "a")])
    assert await news() == [[]] * 2, "it is the same orphan"
    store.swept({"b"}, [row("t", "b", released=True, seq=4)])
    assert await news() == [[WORK]] * 2
    heard.record_peer_report(SessionCard("far", "s1", 4), 0)
    heard.record_peer_report(SessionCard("far", "s1", 4), 0)
    assert await news() == [[SESSIONS]] * 2
    heard.record_peer_report(SessionCard("far", "s1", 4, ready=True), 0)
    clock.ms += 1
    heard.record_peer_report(SessionCard("far", "s1", 4, ready=True), 0)
    assert await news() == [[SESSIONS]] * 2
    store.written(frozenset(("t",)), True)
    store.written(frozenset((MEMBERS,)), False)
    assert await news() == [[LIST]] * 2
    for each in listening:
        each.cancel()
    await asyncio.gather(*listening, return_exceptions=True)
    assert not listeners._pending_topics
