"""Enforcement of an operator's decision that voters are lost (``bridge.forcing``).

A sidecar whose member list declares a voter lost refuses it at the handshake and closes its open connections. A
sidecar that learns that its own voter is lost stops: the cluster has continued without it, so any further write
would fork the journals. It stops again on every start at which it meets that list, and its store is left
untouched.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from bridge.voterset import Voters
from sidecar.errors import DeclaredLost
from sidecar.peers.port import PeerPort
from sidecar.peers.reach import ID_SHOWN

LOOK_S = 1.0


class LostVoters:
    """Disconnects lost voters, and stops this sidecar if its own voter is lost.

    Args:
        me: id of this sidecar's voter.
        lost: returns the voters that the local member list declares lost.
    """

    def __init__(self, me: str, lost: Callable[[], Voters]) -> None:
        self._me, self._lost = me, lost
        self._over: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def stops(self, member: str) -> None:
        """Stops this sidecar, because an authenticated member's list declares its voter lost."""
        if not self._over.done():
            self._over.set_exception(
                DeclaredLost(
                    f"the voter of this store ({self._me[:ID_SHOWN]}) was declared lost, as {member} reports, "
                    "and the cluster has continued without it: it can no longer vote, and entries that only "
                    "this store has are abandoned",
                    "move this store aside (dhp-sidecar export can still read it), start with an empty one, and "
                    "run dhp-sidecar cluster add on a member's host",
                )
            )

    async def unless(self, work: asyncio.Task[None]) -> None:
        """Waits for ``work``, unless this sidecar's voter is declared lost first.

        Raises:
            DeclaredLost: this sidecar's voter was declared lost.
        """
        await asyncio.wait((work, self._over), return_when=asyncio.FIRST_COMPLETED)
        if self._over.done():
            self._over.result()
        await asyncio.shield(work)

    async def part_forever(self, port: PeerPort) -> None:
        """Closes lost voters' connections until cancelled. They learn the reason when they redial."""
        while True:
            port.part(self._lost())
            await asyncio.sleep(LOOK_S)
