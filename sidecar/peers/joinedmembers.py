"""A non-voter's copy of the member list: the newest one that a member reports, kept in memory.

A non-voter never forms a list and is on none. It reports a problem if --join leads to no voter or too few.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from sidecar.errors import StoreError
from sidecar.peers.members import LOOK_S, Members
from sidecar.peers.reach import ID_SHOWN, Held
from sidecar.ports import Voter

log = logging.getLogger(__name__)

LOOK_AGAIN_S, LOOK_TOLD_S = 5.0, 60.0
"""Polling intervals for the member list, without and with change notifications.

They are long because each poll fetches the whole list from every peer.
"""


class JoinedMembers(Members):
    """The member list as the voters report it; see ``Members``.

    Attributes:
        told: returns whether the voters push notifications of list changes (``Listening``).
    """

    told: Callable[[], bool]

    @property
    def formed(self) -> bool:
        """Whether a member list is known."""
        return bool(self.list.members)

    async def run_forever(self, voter: Voter) -> None:  # noqa: ARG002 - a non-voter never writes the list
        """Polls for the list until cancelled; more often while it is missing or changing."""
        while True:
            self._news.clear()
            try:
                await self.look()
                self._tell()
            except StoreError as error:
                log.debug("could not fetch the member list; will retry: %s", error)
            well = self.formed and self.used.settled and not self.problem
            with suppress(TimeoutError):
                async with asyncio.timeout((LOOK_TOLD_S if self.told() else LOOK_AGAIN_S) if well else LOOK_S):
                    await self._news.wait()

    async def refused(self) -> None:
        """See ``Members.refused``."""
        await self.look()

    async def look(self) -> None:
        """Fetches the list from the configured peers."""
        held = [(link.name, link.voter, said) for link, said in await self._reach.lists()]
        told = [said for _, voter, said in held if said.list is not None and voter in said.list.members]
        clusters = {said.cluster for said in told} | ({self.cluster} if self.cluster else set())
        if len(clusters) == 1:
            for _, voter, said in held:
                if said.list is not None and said.cluster in clusters:
                    self.used.holds(voter, said.list.version)
            newest = max(told, key=lambda said: said.entries[-1].seq, default=None)
            if newest is not None and newest.entries[-1].seq >= self.list.version:
                self._take(newest.entries)
            await self._use()
        self._judge_joined(len(clusters) > 1, held)

    def _judge_joined(self, several: bool, held: list[tuple[str, str, Held]]) -> None:
        reach, members = self._reach, self.list.members
        named = [voter for _, voter, _ in held if voter in members]
        strangers = [voter for _, voter, _ in held if voter and voter not in members]
        self.problem = self.doubt = ""
        if several:
            which = "; ".join(
                f"{name} belongs to {said.cluster[:ID_SHOWN]}" for name, _, said in held if said.cluster
            )
            self.problem = (
                f"--join names members of different clusters: {which}: give the addresses of only one cluster"
            )
        elif not members:
            self.problem = self._why_unknown(held)
        elif 2 * len(named) <= len(members):
            self.problem = (
                f"{len(named)} of the cluster's {len(members)} members have been contacted through --join, and a "
                f"majority is needed: give the addresses of all members; {reach.unmet()}"
            ).rstrip("; ")
        elif strangers:
            self.doubt = (
                f"--join names sidecars that are not members of this cluster: {reach.all_called(strangers)}"
            )
        elif not reach.unmet() and len(named) < len(members):
            self.doubt = (
                f"--join names {len(named)} of the cluster's {len(members)} members: give the addresses of all "
                "members"
            )

    def _why_unknown(self, held: list[tuple[str, str, Held]]) -> str:
        reach = self._reach
        if reach.alone:
            return "--join names no voter, only this sidecar itself: give the addresses of the cluster's members"
        if any(voter for _, voter, _ in held):
            return f"the voters named by --join have not formed their cluster yet; {reach.unmet()}".rstrip("; ")
        return f"no voter was found through --join: {reach.unmet()}; give the addresses of the cluster's members"
