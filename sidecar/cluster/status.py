"""One sidecar's cluster status as data, for ``dhp-sidecar cluster show``, the control port and metrics.

The report is read-only and built on request. Ownership comes from the local store. Connected peers are asked for
their member lists concurrently, with a short timeout.
"""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime
from urllib.parse import urldefrag

from bridge.lifecycle.summary import WORKING
from sidecar.base.ports import Gauge
from sidecar.base.records import Json, SessionRow
from sidecar.cluster.connections import ID_SHOWN, PeerConnections, PeerMemberList
from sidecar.cluster.gossip import GossipAdapter
from sidecar.cluster.leases import ClusterSessions
from sidecar.cluster.membership.pair import AnyMembers, Pair
from sidecar.cluster.membership.rebalance import Rebalancer
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.cluster.store import ClusterStore

_STATES = frozenset(map(str, WORKING))


class StatusReporter:
    """Builds one sidecar's cluster status report.

    Args:
        store: the local store, joined to the cluster.
        members: the local copy of the member list.
        peers: which peers are reachable.
        sessions: the cluster's sessions.

    Attributes:
        gossip: the gossip layer, if this sidecar has one.
        rebalancer: the migration of handoffs to new voters, if this sidecar runs it.
    """

    rebalancer: Rebalancer | None = None

    def __init__(
        self, store: ClusterStore, members: AnyMembers, peers: PeerConnections, sessions: ClusterSessions
    ) -> None:
        self._store, self._members, self._peers, self._sessions = store, members, peers, sessions
        self.gossip: GossipAdapter | None = None

    async def build_report(self) -> Json:
        """Returns the full report.

        Raises:
            StoreError: the local store cannot be read.
        """
        peer_lists, rows = await self._peers.lists(), self._sessions.all_sessions()
        itself = [self._own_row()] if self._peers.voter else []
        members = [*itself, *(self._peer(link, peer_list) for link, peer_list in peer_lists)]
        known_voters = {each["voter"] for each in members}
        non_members = [self._unknown(voter) for voter in self._members.list.members if voter not in known_voters]
        problems = self._problems(peer_lists)
        return {
            "at": f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}",
            "sidecar": self._peers.name,
            "well": not problems,
            "wrong": problems,
            "joined": not self._peers.voter,
            "formed": self._members.is_formed,
            "cluster": self._members.cluster,
            "list": self._members.list.version,
            "lost": [*self._members.list.lost],
            "forced": self._forced_changes(),
            "change": self._change(),
            "members": [*members, *non_members],
            "sessions": [self._session(row) for row in sorted(rows, key=lambda row: (row.name, -row.boot))],
            "owners": await self._owners(rows),
            "gossip": self.gossip.status_report() if self.gossip is not None else None,
        }

    def _change(self) -> Json:
        """Returns the progress of the latest member list change."""
        left = self.rebalancer.pending_moves if self.rebalancer is not None else 0
        if isinstance(self._members, Pair):
            return {"settled": True, "lacking": [], "left": 0, "asked": []}
        used = self._members.active_lists
        return {
            "settled": used.is_in_force,
            "lacking": [*used.members_behind],
            "left": left,
            "asked": [*used.retry_window_versions],
        }

    def _forced_changes(self) -> list[Json]:
        """Returns the forced changes of the member list, oldest first."""
        lists = [] if isinstance(self._members, Pair) else self._members.active_lists.lists
        return [{"list": each.version, "by": each.forced, "lost": [*each.lost]} for each in lists if each.forced]

    def gauges(self) -> list[Gauge]:
        """Returns the cluster gauges. Reading them sends no requests to peers."""
        members, peers = self._members, self._peers
        rows = (
            ("joined", "1 if this sidecar has no vote in its cluster (--join)", lambda: not peers.voter),
            (
                "formed",
                "1 if this sidecar's voter is on the member list; with --join, 1 if a member list is known",
                lambda: members.is_formed,
            ),
            ("list_version", "version of this sidecar's member list, 0 if none", lambda: members.list.version),
            ("members", "voters on this sidecar's member list", lambda: len(members.list.members)),
            ("members_reached", "reachable members, this sidecar included", self._members_reached),
            (
                "peers",
                "sidecars named by --peers, this one included, or by --join",
                lambda: bool(peers.voter) + len(peers.configured),
            ),
            ("peers_reached", "configured sidecars that are reachable", self._peers_reached),
            ("strangers", "reachable voters that are not on the member list", self._connected_non_members),
            (
                "handoffs_to_move",
                "handoffs in this host's store that have too few voters, or a voter that is no longer a member",
                lambda: self.rebalancer.pending_moves if self.rebalancer is not None else 0,
            ),
            ("sessions", "live sidecar sessions, this one included", lambda: len(self._sessions.live_sessions())),
        )
        gossip_gauges = self.gossip.gauges() if self.gossip is not None else ()
        return [*(Gauge(f"cluster_{name}", text, value) for name, text, value in rows), *gossip_gauges]

    def _members_reached(self) -> int:
        return sum(voter in self._members.list.members for voter in self._peers.connected_voters())

    def _connected_non_members(self) -> int:
        members = self._members.list.members
        return sum(voter not in members for voter in self._peers.connected_voters()) if members else 0

    def _peers_reached(self) -> int:
        return bool(self._peers.voter) + sum(link.connected for link in self._peers.configured)

    def _own_row(self) -> Json:
        voter = self._peers.voter
        return {
            "name": self._peers.name, "voter": voter, "address": "", "itself": True, "reached": True, "why": "",
            "member": voter in self._members.list.members, "list": self._members.list.version,
        }  # fmt: skip

    def _peer(self, link: PeerLink, peer_list: PeerMemberList) -> Json:
        return {
            "name": link.peer.identity.member if link.peer is not None else "", "voter": link.voter,
            "address": link.url, "itself": False, "reached": not peer_list.problem, "why": peer_list.problem,
            "member": link.voter in self._members.list.members,
            "list": None if peer_list.list is None else peer_list.list.version, "encrypted": link.encrypted,
        }  # fmt: skip

    def _unknown(self, voter: str) -> Json:
        return {
            "name": "", "voter": voter, "address": "", "itself": False, "reached": False, "member": True,
            "why": (
                "is a member, but no address in --peers leads to "
                "it"
            ) if self._peers.contacted_voters() is not None else
            "is a member, but has not been contacted yet", "list": None,
        }  # fmt: skip

    def _session(self, row: SessionRow) -> Json:
        return {
            "name": row.name, "session": row.session, "incarnation": row.boot,
            "lives": self._sessions.is_alive(row), "age_ms": row.age_ms, "ready": row.ready,
            "draining": row.draining, "over": str(row.evidence) if row.evidence is not None else "",
            "role": row.role, "group": row.group, "url": urldefrag(row.url).url, "peer_url": row.address,
        }  # fmt: skip

    async def _owners(self, rows: list[SessionRow]) -> list[Json]:
        """Counts the open handoffs of each owner in the local store, which on a non-voter has none."""
        work: Counter[str] = Counter()
        waiting: Counter[str] = Counter()
        for row in await self._store.open_handoffs():
            (work if row.state in _STATES else waiting)["" if row.released else row.owner] += 1
        sessions = {row.session: row for row in rows}
        found = []
        for session in {*work, *waiting}:
            owner = sessions.get(session)
            found.append({
                "name": owner.name if owner is not None else "", "session": session,
                "lives": owner is not None and self._sessions.is_alive(owner),
                "at_work": work[session], "waiting": waiting[session],
            })  # fmt: skip
        return sorted(found, key=lambda each: (each["name"], each["session"]))

    def _is_expected(self, link: PeerLink) -> bool:
        """Returns whether a peer should be reachable. Removed members and unconfigured non-members need not be."""
        members = self._members
        if link.voter in members.list.members or isinstance(members, Pair):
            return True
        if not link.voter:  # if all members are reachable, a dead address belongs to a removed host
            whole = members.is_formed and self._members_reached() == len(members.list.members)
            return link.refused or not whole
        left = any(link.voter in each.members for each in members.active_lists.lists)
        return link in self._peers.configured and not left

    def _problems(self, peer_lists: list[tuple[PeerLink, PeerMemberList]]) -> list[str]:
        members = self._members
        problems = [each for each in (members.problem, members.warning) if each]
        expected = [(link, peer_list) for link, peer_list in peer_lists if self._is_expected(link)]
        problems += [f"{link.name} {peer_list.problem}" for link, peer_list in expected if peer_list.problem]
        version = members.list.version
        local = version, members.cluster if version else ""
        for link, peer_list in expected:
            remote = (peer_list.list.version, peer_list.cluster) if peer_list.list is not None else local
            if remote != local and not members.problem:
                problems.append(
                    f"{link.name} holds {_describe_list(*remote)}, this sidecar {_describe_list(*local)}"
                )
        change = self._change()
        if not change["settled"]:
            labels = self._peers.labels_of(change["lacking"])
            problems.append(
                f"the last change of the member list is still in progress: {labels} have not confirmed it"
            )
        if change["left"]:
            problems.append(
                f"{change['left']} tasks have a voter that is no longer a member, and are being moved to other "
                "voters"
            )
        reached, needed = self._members_reached(), len(members.list.members) // 2 + 1
        if members.list.members and reached < needed:
            problems.append(
                f"{reached} of {len(members.list.members)} members are reachable and {needed} are needed: this "
                "sidecar accepts no new task and delivers no new event"
            )
        return problems


def _describe_list(version: int, cluster: str) -> str:
    return f"version {version} of cluster {cluster[:ID_SHOWN]}'s member list" if version else "no member list"
