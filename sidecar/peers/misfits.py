"""Reporting of requests from misconfigured peers: counted every time, logged once per peer session.

The voter itself refuses requests meant for another voter or placed by another list version. Another cluster's
member list is rejected here, before it reaches the voter: it conflicts with committed entries and would force the
voter to stop.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import TypeVar

from bridge.placement import MEMBERS
from bridge.quorum import Append, Appended, Refusal, Refused
from sidecar.errors import PeerUnavailable
from sidecar.peers.handshake import Peer
from sidecar.peers.reach import CLUSTER_ID, ID_SHOWN
from sidecar.ports import Observer

log = logging.getLogger(__name__)

T = TypeVar("T")

TOLD_MAX = 256
_WORDS = {
    Refusal.UNKNOWN_VOTER: (
        "addressed a voter other than this one, {mine}: the store file at this address was replaced"
    ),
    Refusal.MISPLACED: "places tasks by a different version of the member list than this sidecar has",
}


class Misfits:
    """Detects, counts and logs requests from misconfigured peers.

    Args:
        voter: id of this sidecar's voter.
        cluster: returns the cluster id, or "" while it is unknown.
        observer: records metrics.
    """

    def __init__(self, voter: str, cluster: Callable[[], str], observer: Observer) -> None:
        self._voter, self._cluster, self._observer = voter, cluster, observer
        self._told: set[tuple[str, str]] = set()

    def foreign(self, peer: Peer, append: Append) -> asyncio.Future[Appended | Refused] | None:
        """Returns a failed future if the append starts another cluster's member list, otherwise None."""
        first = append.entries[0] if append.entries and append.task == MEMBERS else None
        mine = self._cluster()
        if first is None or first.seq != 1 or not mine or first.hash[:CLUSTER_ID] == mine:
            return None
        theirs = first.hash[:ID_SHOWN]
        self._tell(
            peer, "cluster", f"sent the member list of cluster {theirs}, but this is cluster {mine[:ID_SHOWN]}"
        )
        answer: asyncio.Future[Appended | Refused] = asyncio.get_running_loop().create_future()
        answer.set_exception(PeerUnavailable("it belongs to another cluster"))
        return answer

    def answered(self, peer: Peer, done: asyncio.Future[Appended | Refused]) -> None:
        """Inspects the voter's reply to a finished append."""
        if not done.cancelled() and done.exception() is None:
            self.seen(peer, done.result())

    def seen(self, peer: Peer, answer: T) -> T:
        """Reports the voter's reply if it indicates a misconfigured peer, and returns it unchanged."""
        if isinstance(answer, Refused) and answer.reason in _WORDS:
            self._tell(peer, str(answer.reason), _WORDS[answer.reason].format(mine=self._voter[:ID_SHOWN]))
        return answer

    def _tell(self, peer: Peer, code: str, words: str) -> None:
        self._observer.count("peers.unfit", code=code)
        told = peer.identity.session, code
        if told in self._told:
            return
        if len(self._told) >= TOLD_MAX:
            self._told.clear()
        self._told.add(told)
        log.warning(
            "peer %s at %s %s; it is refused", peer.identity.member, peer.address, words, extra={"why": code}
        )
