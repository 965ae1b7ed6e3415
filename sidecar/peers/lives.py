"""Detection of rolled-back stores, by remembering the newest incarnation of each peer's voter.

A store records each new incarnation number durably before announcing it. A store that was rolled back in place
(from a snapshot or backup) cannot detect that itself (``bridge.voterid``), but it reuses a number. Peers that
remember the number refuse it, because it has lost promises and entries that it acknowledged. A rollback within one
incarnation is not detected.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Protocol

from sidecar.errors import StoreError
from sidecar.peers.sealing import Identity, Rejected, Rejection

log = logging.getLogger(__name__)

PREFIX = "life of "
AGAIN_S = 1.0


class Keeping(Protocol):
    """A durable store of small values (``store.kept``)."""

    async def keep(self, name: str, value: str) -> None:
        """Stores a value. It is durable when this returns."""
        ...

    async def kept(self, name: str) -> str | None:
        """Returns the value stored under a name, or None."""
        ...

    async def kept_names(self, prefix: str) -> set[str]:
        """Returns the stored names that start with ``prefix``, with the prefix removed."""
        ...


class Lives:
    """The newest incarnation in which this sidecar has met each voter.

    Args:
        keeping: the local store.
    """

    def __init__(self, keeping: Keeping) -> None:
        self._keeping = keeping
        self._newest: dict[str, tuple[int, str]] = {}
        self._unkept: set[str] = set()
        self._news = asyncio.Event()

    async def recall(self) -> None:
        """Loads the incarnations that earlier processes recorded.

        Raises:
            StoreError: the store cannot be read.
        """
        for voter in await self._keeping.kept_names(PREFIX):
            life, _, session = (await self._keeping.kept(PREFIX + voter) or "").partition(" ")
            if life.isdecimal():
                self._newest[voter] = int(life), session

    def met(self, peer: Identity) -> None:
        """Records an authenticated peer's incarnation.

        Raises:
            Rejected: the peer's store was rolled back.
        """
        known = self._newest.get(peer.voter)
        life = peer.incarnation, peer.session
        if not peer.voter or life == known:
            return
        if known is not None and peer.incarnation <= known[0]:
            raise Rejected(
                Rejection.OLD_COPY, f"the store of {peer.member}, which was already seen with a later incarnation"
            )
        self._newest[peer.voter] = life
        self._unkept.add(peer.voter)
        self._news.set()

    async def run_forever(self) -> None:
        """Persists new incarnations until cancelled: one small write for each start of a peer."""
        while True:
            await self._news.wait()
            self._news.clear()
            for voter in sorted(self._unkept):
                life, session = self._newest[voter]
                try:
                    await self._keeping.keep(PREFIX + voter, f"{life} {session}")
                except StoreError as error:
                    log.debug("could not store the incarnation of voter %s yet: %s", voter, error)
                    self._news.set()
                    await asyncio.sleep(AGAIN_S)
                    continue
                if self._newest[voter] == (life, session):
                    self._unkept.discard(voter)
                else:
                    self._news.set()
