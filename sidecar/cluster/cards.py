"""Replication of agent cards to a gateway's local store.

A gateway has no agent and no shared store, but needs each group's card to know which paths to serve. It polls a
sidecar of the group with the digest of its cached card, so a card is transferred only when it has changed. The
cached card is served even while all peers are down.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Sequence
from hashlib import sha256

from bridge.a2a.cards.card import rewrite
from bridge.jsontext import parse, write
from sidecar.base.errors import PeerUnavailable, StoreError
from sidecar.base.ports import KeyValue
from sidecar.base.records import SessionRow
from sidecar.base.util.caches import BoundedDict
from sidecar.cluster.connections import GuestLinks
from sidecar.cluster.leases import ClusterSessions
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.runtime.agent_state.cards import group_card_key

log = logging.getLogger(__name__)

POLL_S = 2.0
POLL_MISSING_S = 0.1
LOGGED_MAX = 100
_PLACEHOLDER_URL = "http://sidecar.invalid"


class GroupCards:
    """Caches the agent card of every group that has an agent in the cluster.

    Args:
        links: finds or dials links to peers.
        sessions: gives each peer's group.
        key_value: the local store.
    """

    def __init__(self, links: GuestLinks, sessions: ClusterSessions, key_value: KeyValue) -> None:
        self._links, self._sessions, self._key_value = links, sessions, key_value
        self._offset = random.getrandbits(16)
        self._logged = BoundedDict[str, None](LOGGED_MAX)

    async def run_forever(self) -> None:
        """Polls for cards until cancelled."""
        while True:
            try:
                all_known = await self.refresh()
            except StoreError as error:
                log.warning("could not store a group's agent card; will retry: %s", error)
                all_known = True
            await asyncio.sleep(POLL_S if all_known else POLL_MISSING_S)

    async def refresh(self) -> bool:
        """Requests each group's card once and returns whether all are known.

        Raises:
            StoreError: a card could not be stored.
        """
        groups: dict[str, list[SessionRow]] = {}
        for row in sorted(await self._sessions.list(), key=lambda row: (not row.ready, row.name)):
            if row.group and row.role != "gateway" and row.evidence is None:
                groups.setdefault(row.group, []).append(row)
        known = []
        for group, rows in groups.items():
            links = [link for row in rows if (link := self._links.leading_to(row.session)) is not None]
            has_card = bool(links) and await self._fetch_card(group, links)
            more = [row for row in rows if row.ready or not links]
            if (not has_card and self._dial_group(more)) or links:
                known.append(has_card)
        return bool(known) and all(known)

    def _dial_group(self, rows: Sequence[SessionRow]) -> bool:
        """Requests a link to one sidecar of a group and returns whether it may be up by the next poll."""
        first = self._offset % max(1, len(rows))  # random, to spread the gateways' requests over the group
        return any(self._links.request_link(row.session) for row in (*rows[first:], *rows[:first]))

    async def _fetch_card(self, group: str, links: Sequence[PeerLink]) -> bool:
        stored = await self._key_value.get_value(group_card_key(group))
        digest = b"" if stored is None else sha256(stored.encode()).digest()
        for link in links:
            try:
                card = await link.card(group, digest)
            except PeerUnavailable as error:
                self._log_once(f"could not get the card of group {group} from {link.name}: {error}")
                continue
            if card is None:
                return True
            if not card:  # that peer has not read its agent's card yet
                continue
            if (problem := problem_of(card)) is None:
                await self._key_value.put_value(group_card_key(group), card.decode())
                return True
            self._log_once(f"{link.name} has a card of group {group} that cannot be served: {problem}")
        return stored is not None

    def _log_once(self, message: str) -> None:
        if message not in self._logged:
            self._logged[message] = None
            log.warning("%s; will retry", message)


def problem_of(card: bytes) -> str | None:
    """Returns why a card cannot be served to clients, or None if it can."""
    try:
        write(rewrite(parse(card), _PLACEHOLDER_URL).card)
    except Exception as fault:  # noqa: BLE001 - a peer's card may contain anything
        return repr(fault)
    return None
