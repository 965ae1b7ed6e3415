"""Session leases in a cluster: which voters honour them, for how long, and what ends one immediately."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from bridge.consensus.lease import Evidence
from bridge.consensus.quorum import Appended
from sidecar.base.errors import PeerUnavailable
from sidecar.base.records import RenewalResult, Session, SessionRow
from sidecar.cluster.leases import ClusterSessions, LeaseTable
from sidecar.cluster.replication.context import ReplicationContext
from sidecar.cluster.replication.quorum import QuorumVoter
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


async def test_a_session_is_renewed_by_a_majority_and_unknown_without_one(hosts: list[Host]) -> None:
    await hosts[0].live()
    hosts[0].wires[2].dead = True
    assert await hosts[0].renew() is RenewalResult.RENEWED
    hosts[0].wires[1].dead = True
    with pytest.raises(PeerUnavailable):
        await hosts[0].renew()
    hosts[0].wires[1].dead = False
    assert await hosts[0].renew() is RenewalResult.RENEWED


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
