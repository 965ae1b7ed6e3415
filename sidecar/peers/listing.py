"""Writes to the member list's journal: forming the list, changing it and completing interrupted changes.

The journal is claimed like any handoff's, but no lease protects its owner (``placement.leased``). The next
claimant adopts the existing entries and commits them with its own ``claimed`` entry. So if a sidecar dies during a
change, the next claimant either completes the change or it never happened. A change applies only to the list
version that it was decided for, and a change reported as refused never takes effect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from bridge.journal import Draft, Entry, Fence, Kind, Tip, chain, tip_of
from bridge.jsontext import write
from bridge.placement import MEMBERS, lists_of
from bridge.quorum import Append, Appended, Claim, Granted
from bridge.voterset import Voters
from sidecar.errors import MembersUnchanged, StoreError, StoreUnavailable
from sidecar.failpoints import reach
from sidecar.peers.sources import Read
from sidecar.ports import Clock, Voter
from sidecar.records import Json

AGAIN_S = 0.1
WITHIN_S = 10.0
"""Timeout for each phase of a change; short because an operator is waiting."""

_NO_INTENT = "0" * 64
"""Placeholder intent hash, since no client message dispatches the member list."""

_Opened = tuple[Fence, Tip]


class Listing:
    """One sidecar's writer for the member list's journal.

    Args:
        name: this sidecar's name.
        session: this sidecar's session.
        clock: supplies the entries' timestamps.
    """

    def __init__(self, name: str, session: str, clock: Clock) -> None:
        self._name, self._session, self._clock = name, session, clock
        self._n = 0

    async def form(self, voter: Voter, me: str, ids: Voters) -> None:
        """Starts the journal with these members, or completes it if another member has started it.

        Raises:
            StoreError: the outcome is unknown.
        """
        log = await self._claim(voter)
        if log is None or (log and me not in lists_of(log, log[-1].seq)[-1].members):
            return
        drafts = [self._claimed("members")]
        if not log:
            body = {"task": MEMBERS, "handoff": _NO_INTENT, "voters": [*ids]}
            drafts = [Draft(Kind.DISPATCHED, write(body)), *drafts]
        await self._append(voter, tip_of(MEMBERS, log), drafts)

    async def complete(self, voter: Voter) -> None:
        """Commits all existing entries and replicates them to every reachable member.

        Raises:
            StoreError: no majority answers.
        """
        log = await self._claim(voter)
        if log:
            await self._append(voter, tip_of(MEMBERS, log), [self._claimed("behind")])

    async def change(self, voter: Voter, version: int, body: Json, read: Read) -> None:
        """Appends a change to the list and waits until it is committed.

        Args:
            voter: writes to a majority.
            version: the list version that the change was decided for.
            body: body of the ``voters`` entry.
            read: reads committed entries from the local store.

        Raises:
            MembersUnchanged: another change came first, or no majority replies. This change never takes effect.
            StoreError: the outcome is unknown.
        """
        opened = await self._open(voter, version)
        reach("members.before_change")
        entries = chain(opened[1], opened[0], self._clock.wall_ms(), [Draft(Kind.VOTERS, write(body))])
        answering = voter.append_soon(Append(MEMBERS, opened[0], opened[1].seq, opened[1].hash, entries, 0))
        reach("members.proposed")
        try:
            answer = await answering
        except StoreError as error:
            raise StoreUnavailable(f"the outcome of the member list change is unknown: {error}", _LOOK) from error
        if not isinstance(answer, Appended):
            await self._outdone(entries[0], read)
        reach("members.after_change")

    async def _open(self, voter: Voter, version: int) -> _Opened:
        """Takes ownership of the journal, provided that the list is still at ``version``."""
        loop = asyncio.get_running_loop()
        end, why = loop.time() + WITHIN_S, "its journal is contended"
        while loop.time() < end:
            try:
                log = await self._claim(voter)
                if log:
                    entries = await self._append(voter, tip_of(MEMBERS, log), [self._claimed("change")])
                    if lists_of(log, log[-1].seq)[-1].version != version:
                        raise MembersUnchanged("list_changed", _OTHER, _LOOK)
                    if entries:
                        return entries[-1].fence, tip_of(MEMBERS, entries)
            except StoreError as error:
                why = str(error)
            await asyncio.sleep(AGAIN_S)
        raise MembersUnchanged("no_majority", f"the member list cannot be written, nothing was changed: {why}")

    async def _outdone(self, change: Entry, read: Read) -> None:
        """Waits to learn whether the sidecar that took over the journal adopted this change; raises if not."""
        loop = asyncio.get_running_loop()
        end = loop.time() + WITHIN_S
        while not (stands := await read(MEMBERS, change.seq - 1, 1)):
            if loop.time() > end:
                raise StoreUnavailable(
                    "another sidecar is writing the member list; the outcome of this change is unknown"
                )
            await asyncio.sleep(AGAIN_S)
        if stands[0].hash != change.hash:
            raise MembersUnchanged("list_changed", _OTHER, _LOOK)

    async def _claim(self, voter: Voter) -> list[Entry] | None:
        self._n += 1
        answer = await voter.claim(Claim(MEMBERS, Fence(self._n, self._session), self._session))
        if not isinstance(answer, Granted):
            self._n = max(self._n, answer.promised.n)
            return None
        return await voter.read(MEMBERS, 0, answer.tip.seq)

    async def _append(self, voter: Voter, tip: Tip, drafts: Sequence[Draft]) -> list[Entry]:
        """Appends the drafts and returns the entries, or [] if another sidecar has claimed the journal."""
        fence = Fence(self._n, self._session)
        entries = chain(tip, fence, self._clock.wall_ms(), drafts)
        answer = await voter.append(Append(MEMBERS, fence, tip.seq, tip.hash, entries, 0))
        return [*entries] if isinstance(answer, Appended) else []

    def _claimed(self, reason: str) -> Draft:
        return Draft(Kind.CLAIMED, write({"owner": self._name, "attempt": 0, "reason": reason}))


_OTHER = "another change of the member list came first; this change was not applied"
_LOOK = "check the current state with dhp-sidecar cluster show"
