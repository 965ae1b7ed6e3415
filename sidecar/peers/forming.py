"""Initial formation of the member list.

The list is formed once, after all configured voters have met; they take turns in the order of their ids. A host
does not form a list if a peer already holds one without it, or if its peers belong to different clusters.
"""

from __future__ import annotations

from bridge.voterset import Voters
from sidecar.peers.judging import no_member
from sidecar.peers.reach import ID_SHOWN, Reach
from sidecar.ports import Clock

TURN_S = 0.3
"""Delay per member ahead in the order, before a member forms the list or completes a change itself."""

ELSEWHERE_S = 1.0


class Forming:
    """Decides when this sidecar should form the member list.

    Args:
        me: id of this host's voter.
        reach: the peers met so far and the lists that they hold.
        clock: measures the turns.

    Attributes:
        elsewhere: why this host must not form a list, for operators; "" if it may.
        failed: why the last attempt failed.
    """

    def __init__(self, me: str, reach: Reach, clock: Clock) -> None:
        self.elsewhere = self.failed = ""
        self._me, self._reach, self._clock = me, reach, clock
        self._met_at: float | None = None
        self._asked_at = float("-inf")

    async def due(self) -> Voters:
        """Returns the initial members if it is this host's turn to write the list, otherwise ()."""
        met, now = self._reach.met(), self._clock.monotonic()
        if met is None or self._reach.alone:
            self._met_at = None
            # A newcomer to a cluster with a dead host never meets all peers, so check for an existing list.
            if now - self._asked_at > ELSEWHERE_S:
                self._asked_at = now
                self.elsewhere = await self._settled_elsewhere()
            return ()
        self._met_at = now if self._met_at is None else self._met_at
        ids = tuple(sorted(met))
        if now - self._met_at < ids.index(self._me) * TURN_S:
            return ()
        # Do not write to a list that excludes this voter: it would keep claiming the journal for ever.
        self.elsewhere = await self._settled_elsewhere()
        return () if self.elsewhere else ids

    async def _settled_elsewhere(self) -> str:
        """Returns why the lists that peers hold prevent this host from forming one, or "" if they do not."""
        held = [(link, said) for link, said in await self._reach.lists() if said.cluster]
        clusters = {said.cluster: link for link, said in held}
        if len(clusters) > 1:
            named = ", ".join(f"{link.name} to {each[:ID_SHOWN]}" for each, link in clusters.items())
            return (
                f"the configured peers belong to different clusters ({named}): list the members of only one "
                "cluster in --peers"
            )
        if any(said.list is not None and self._me in said.list.members for _, said in held):
            return ""  # the host that formed the list died before this host received it
        return no_member(self._me, next(iter(clusters))) if clusters else ""
