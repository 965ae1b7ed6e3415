"""Session leases in a cluster: which voters honour them, for how long, and what ends one immediately."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from bridge.consensus.lease import Evidence
from bridge.consensus.quorum import Appended, Refusal, Refused
from bridge.journal import Kind
from sidecar.cluster.leases import INCARNATION, ClusterSessions, LeaseTable
from sidecar.cluster.replication.context import ReplicationContext
from sidecar.cluster.replication.quorum import QuorumVoter
from sidecar.errors import PeerUnavailable
from sidecar.records import RenewalResult, Session, SessionCard, SessionRow
from tests.contract.support.cluster import TASK, Candidate, Cluster, Wire
from tests.contract.support.sessions import session_row

TTL, MARGIN = 3_000, 300


class Clock:
    """One for all hosts, in milliseconds."""

    def __init__(self) -> None:
        self.ms = 1_000_000

    def __call__(self) -> int:
        return self.ms


class Host:
    """One sidecar of a cluster."""

    def __init__(self, cluster: Cluster, place: int) -> None:
        self.wires: list[Wire] = cluster.wires()
        self.voters = {wire.voter: wire for wire in self.wires}
        heard = cluster.heard[place]
        assert isinstance(heard, LeaseTable)
        self.heard, self.cluster, self.place = heard, cluster, place
        self.sessions = ClusterSessions(
            heard,
            self.voters,
            lambda: (cluster.names,),
            cluster.stores[place],
            peer_url=lambda: f"http://peer{place}",
        )
        self.session = Session("", "", 0)

    async def live(self, name: str = "") -> Session:
        self.session = await self.sessions.register(name or f"host{self.place}", group="g", role="voter", url="u")
        return self.session

    async def renew(self, *, ready: bool = True, draining: bool = False) -> RenewalResult:
        return await self.sessions.renew(self.session, ready=ready, draining=draining)

    def live_row(self, session: str) -> SessionRow | None:
        """Returns another host's session, if this host holds it to be alive."""
        return next((row for row in self.sessions.live_sessions() if row.session == session), None)

    def candidate(self) -> Candidate:
        """What this sidecar wants and owns, with its real session."""
        own = self.cluster.names[self.place]
        replication = ReplicationContext(
            self.session.session, own, self.voters, self.sessions, self.heard.now_ms, 0.5, 0.3
        )
        quorum = QuorumVoter(replication, self.cluster, self.cluster.stores[self.place].entries)
        self.cluster.quorums.append(quorum)
        self.sessions.on_contact(quorum.contact)
        return Candidate(self.session.session, quorum, self.wires, replication)


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
async def cluster(tmp_path: Path, clock: Clock) -> AsyncIterator[Cluster]:
    cluster = await Cluster.open(tmp_path, heard=lambda: LeaseTable(clock, TTL, MARGIN))
    yield cluster
    await cluster.close()


@pytest.fixture
async def hosts(cluster: Cluster, clock: Clock) -> AsyncIterator[list[Host]]:
    """Three, some time after their voters have booted."""
    clock.ms += 10 * TTL
    hosts = [Host(cluster, place) for place in range(3)]
    yield hosts
    for host in hosts:
        await host.sessions.close()


async def test_an_incarnation_exceeds_all_earlier_ones_and_is_stored_before_it_is_announced(
    cluster: Cluster, hosts: list[Host]
) -> None:
    first = await hosts[0].live()
    assert await cluster.stores[0].get_value(INCARNATION) == str(first.boot)
    second = await Host(cluster, 0).live()
    assert second.boot == first.boot + 1
    assert second.session != first.session
    assert first.boot > 1_600_000_000, "a new disk does not begin at lives that others remember"


async def test_a_session_is_renewed_by_a_majority_and_unknown_without_one(hosts: list[Host]) -> None:
    await hosts[0].live()
    hosts[0].wires[2].dead = True
    assert await hosts[0].renew() is RenewalResult.RENEWED
    hosts[0].wires[1].dead = True
    with pytest.raises(PeerUnavailable):
        await hosts[0].renew()
    hosts[0].wires[1].dead = False
    assert await hosts[0].renew() is RenewalResult.RENEWED


async def test_a_slow_voter_gets_one_request_and_delays_no_other(hosts: list[Host]) -> None:
    await hosts[0].live()
    await hosts[0].renew()
    hosts[0].wires[2].hanging = True
    asked = hosts[0].wires[2].asked["renew"]
    hosts[0].heard.ttl_ms = 600_000  # a renewal waits a quarter of this for undecided voters
    for _ in range(5):
        assert await asyncio.wait_for(hosts[0].renew(), 30) is RenewalResult.RENEWED
    assert hosts[0].wires[2].asked["renew"] - asked <= 1


async def test_a_lease_runs_from_the_time_its_renewal_was_sent(
    cluster: Cluster, hosts: list[Host], clock: Clock
) -> None:
    await hosts[0].live()
    await hosts[0].renew()
    sets = (cluster.names,)
    clock.ms += TTL - MARGIN - 1
    assert hosts[0].sessions.may_write(sets)
    clock.ms += 1
    assert not hosts[0].sessions.may_write(sets)
    await hosts[0].renew()
    assert hosts[0].sessions.may_write(sets)
    assert not hosts[0].sessions.may_write((("somebody", "else"),))


async def test_every_host_learns_every_session_card(hosts: list[Host], clock: Clock) -> None:
    for host in hosts:
        await host.live()
        await host.renew(ready=True)
    await asyncio.sleep(0.05)
    clock.ms += 700
    await hosts[1].renew(ready=False, draining=True)
    await asyncio.sleep(0.05)
    for host in hosts:
        rows = {row.name: row for row in await host.sessions.list()}
        assert [*sorted(rows)] == ["host0", "host1", "host2"]
        assert (rows["host1"].ready, rows["host1"].draining, rows["host1"].age_ms) == (False, True, 0)
        other = rows["host2" if host.place == 0 else "host0"]
        assert (other.ready, other.age_ms, other.evidence) == (True, 700, None)
        assert (other.group, other.role, other.url) == ("g", "voter", "u")
        assert other.address.startswith("http://peer")
        assert await session_row(host.sessions, other.session) == other


async def test_a_newer_incarnation_of_a_member_ends_the_old_session(cluster: Cluster, hosts: list[Host]) -> None:
    ended: list[str] = []
    hosts[1].sessions.on_death(lambda: ended.append("end"))
    old = await hosts[0].live()
    await hosts[0].renew()
    again = Host(cluster, 0)
    new = await again.live()
    assert await again.renew() is RenewalResult.RENEWED
    await asyncio.sleep(0.05)
    assert ended == ["end"]
    rows = {row.session: row for row in await hosts[1].sessions.list()}
    assert rows[old.session].evidence is Evidence.NEWER_BOOT
    assert rows[new.session].evidence is None
    assert await hosts[0].renew() is RenewalResult.FENCED
    assert not hosts[0].sessions.may_write((cluster.names,))
    assert not hosts[1].heard.blocks(old.session, "somebody")
    assert hosts[1].heard.blocks(new.session, "somebody")


async def test_a_release_lets_others_claim_at_once(hosts: list[Host], clock: Clock) -> None:
    ended: list[str] = []
    hosts[1].sessions.on_death(lambda: ended.append("end"))
    session = await hosts[0].live()
    await hosts[0].renew()
    assert hosts[1].heard.blocks(session.session, "somebody")
    await hosts[0].sessions.release(session)
    assert not hosts[1].heard.blocks(session.session, "somebody")
    assert ended == ["end"]
    row = await session_row(hosts[1].sessions, session.session)
    assert row is not None
    assert row.evidence is Evidence.RELEASED
    assert await hosts[0].renew() is RenewalResult.FENCED
    assert not hosts[0].sessions.may_write((hosts[0].cluster.names,))


async def test_a_restarted_voter_blocks_claims_on_sessions_it_may_have_forgotten(clock: Clock) -> None:
    heard = LeaseTable(clock, TTL, MARGIN)
    assert heard.blocks("somebody", "another")
    clock.ms += TTL + MARGIN
    assert not heard.blocks("somebody", "another")


async def test_a_newly_connected_voter_gets_a_renewal_at_once(
    cluster: Cluster, hosts: list[Host], clock: Clock
) -> None:
    later = hosts[0].voters.pop(cluster.names[2])
    session = await hosts[0].live()
    assert hosts[0].sessions.own == session
    await hosts[0].renew()
    assert hosts[2].live_row(session.session) is None
    asked = later.asked.get("renew", 0), hosts[0].wires[1].asked["renew"]
    hosts[0].voters[later.voter] = later
    hosts[0].sessions.on_voter_connected(later.voter)
    await asyncio.sleep(0.05)
    row = hosts[2].live_row(session.session)
    assert row is not None
    assert (row.name, row.address) == ("host0", "http://peer0")
    assert (later.asked["renew"], hosts[0].wires[1].asked["renew"]) == (asked[0] + 1, asked[1])
    clock.ms += TTL + MARGIN
    assert hosts[2].live_row(session.session) is None


async def test_a_session_reported_by_a_peer_is_listed_but_its_lease_is_not_renewed(clock: Clock) -> None:
    heard = LeaseTable(clock, TTL, MARGIN)
    clock.ms += TTL + MARGIN
    heard.record_peer_report(SessionCard("far", "s1", 4, ready=True), 500)
    heard.record_peer_report(SessionCard("far", "s1", 4, ready=False), 900)
    (row,) = heard.rows()
    assert (row.name, row.age_ms, row.ready) == ("far", 500, True)
    assert not heard.blocks("s1", "another")
    heard.record_peer_report(SessionCard("far", "s0", 3), 5)
    assert [row.fenced for row in heard.rows()] == [True, False]


async def test_long_ended_sessions_are_forgotten(clock: Clock) -> None:
    heard = LeaseTable(clock, TTL, MARGIN)
    for life in range(3_000):
        heard.record_peer_report(SessionCard("restless", f"s{life}", life), 0)
    assert len(heard.rows()) <= 1_000
    clock.ms += 4_000_000
    heard.record_peer_report(SessionCard("other", "o", 1), 0)
    assert [row.name for row in heard.rows()] == ["other"]


async def test_after_a_lapse_a_handoff_is_fresh_again_only_once_it_is_proven(
    hosts: list[Host], clock: Clock
) -> None:
    await hosts[0].live()
    await hosts[0].renew()
    owner = hosts[0].candidate()
    assert isinstance(await owner.dispatch(), Appended)
    await hosts[0].cluster.agree(2)
    assert owner.quorum.may_act(TASK)
    clock.ms += TTL
    assert not owner.quorum.may_act(TASK)
    assert not hosts[0].sessions.may_write((hosts[0].cluster.names,))
    clock.ms += 1
    for wire in owner.wires:
        wire.appends.clear()
    owner.replication.voters = {}
    assert await hosts[0].renew() is RenewalResult.RENEWED
    assert hosts[0].sessions.may_write((hosts[0].cluster.names,))
    assert not owner.quorum.may_act(TASK), "in between it may have been granted to another"
    owner.replication.voters = hosts[0].voters
    async with asyncio.timeout(30):
        while not owner.quorum.may_act(TASK):
            await asyncio.sleep(0.01)
    proofs = [append for wire in owner.wires for append, _ in wire.appends]
    assert all(not append.entries and append.committed == 2 for append in proofs)


@pytest.mark.parametrize("kind", [Kind.ORPHANED, Kind.RESOLVED])
async def test_an_owner_that_gave_up_a_handoff_does_not_report_it_fresh(hosts: list[Host], kind: Kind) -> None:
    await hosts[0].live()
    await hosts[0].renew()
    owner = hosts[0].candidate()
    await owner.dispatch()
    assert owner.quorum.may_act(TASK)
    writing = owner.write(kind, body=b"{}")
    assert not owner.quorum.may_act(TASK)
    await writing


async def test_a_takeover_waits_for_the_lease_and_not_after_a_release(hosts: list[Host], clock: Clock) -> None:
    for host in hosts:
        await host.live()
        await host.renew()
    owner, standby = hosts[0].candidate(), hosts[1].candidate()
    await owner.dispatch()
    await hosts[0].cluster.agree(2)
    clock.ms += TTL
    refused = await standby.claim(2)
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.HELD
    await hosts[0].sessions.release(hosts[0].session)
    async with asyncio.timeout(30):
        n = await standby.take()
    assert n >= 2
    assert standby.quorum.owned_replicator(TASK) is not None
