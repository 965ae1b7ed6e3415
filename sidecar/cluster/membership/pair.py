"""Membership for two hosts, each the only voter of the tasks that the other dispatches.

See ``bridge.consensus.placement.pair_voter_sets``. With one voter per task, the hosts cannot both continue a task
during a partition. There is no member list: the pair is this host and the host at the other address. That host's
voter id is stored, because only its store holds the tasks dispatched here.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from hashlib import sha256

from bridge.consensus.placement import MemberList, pair_voter_sets
from bridge.consensus.voterset import Voters, VoterSets
from sidecar.base.errors import StoreError, StoreUnavailable
from sidecar.base.ports import Clock, KeyValue, Voter
from sidecar.base.records import Json
from sidecar.base.telemetry.context import LogThrottle
from sidecar.cluster.connections import ID_SHOWN, PeerConnections
from sidecar.cluster.membership.members import Members, Read

log = logging.getLogger(__name__)

POLL_S = 0.1
LOG_AFTER_S = 5.0
"""Grace period before logging that the other host is missing, since both may be starting at once."""

PEER_VOTER_KEY = "pair.other"
NO_PAIR = MemberList(0, ())


class Pair:
    """The voters of a pair and the placement of handoffs, with the interface of ``members.Members``.

    Args:
        me: id of this host's voter.
        urls: both addresses, as configured.
        peers: the peers met so far.
        key_value: durable store for the other host's voter id.
        read: reads committed entries from the local store.
        clock: measures the grace period.

    Attributes:
        list: both voters, once the other host has been met. Its version is always 0.
        cluster: the pair's id, derived from its addresses; a host configured with other addresses is refused.
        problem: why this sidecar should get no work, for operators; "" if it may.
        warning: a mismatch that does not block work, for operators; "" if there is none.
    """

    def __init__(
        self,
        me: str,
        urls: Sequence[str],
        peers: PeerConnections,
        key_value: KeyValue,
        read: Read,
        clock: Clock,
    ) -> None:
        self.list = NO_PAIR
        self.cluster = "pair-" + sha256("\n".join(sorted(urls)).encode()).hexdigest()[:27]
        self.problem, self.warning = _UNCONTACTED, ""
        self._me, self._peers, self._key_value, self._read, self._clock = me, peers, key_value, read, clock
        self._peer_voter = ""
        self._problem_log, self._logged_warning = LogThrottle(LOG_AFTER_S), ""

    @property
    def is_formed(self) -> bool:
        """Whether the other host is known."""
        return bool(self._peer_voter)

    async def load(self) -> None:
        """Loads the other host's voter id from the local store.

        Raises:
            StoreError: the store cannot be read.
        """
        self._set_peer(await self._key_value.get_value(PEER_VOTER_KEY) or "")

    def names(self, task: str) -> Json:
        """Returns the voter fields for this task's ``dispatched`` entry.

        Raises:
            StoreUnavailable: the other host is not known yet.
        """
        return {"voters": [*self.initial_voter_sets(task)[-1]]}

    def initial_voter_sets(self, task: str) -> Sequence[Voters]:  # noqa: ARG002 - all tasks are placed alike
        """Returns the voter sets to ask when claiming a task whose journal is not known here.

        Raises:
            StoreUnavailable: the other host is not known yet.
        """
        if not self._peer_voter:
            # Clients see this message, so it omits the missing host's name and address.
            raise StoreUnavailable(
                "This pair takes no work yet: its hosts have not connected", "ask again in a moment"
            )
        return pair_voter_sets(self._me, (self._me, self._peer_voter))

    async def journal_voter_sets(self, task: str) -> Sequence[Voters]:
        """Returns the voter sets to ask when claiming a task, according to the local copy of its journal.

        A task that the other host dispatched is committed only here, so this host can take it over alone.
        """
        first = await self._read(task, 0, 1)
        return VoterSets(self.initial_voter_sets(task)).apply(first).required_sets(len(first))

    def lost_voters(self, task: str) -> Voters:  # noqa: ARG002 - a pair never declares a voter lost
        """Returns the voters declared lost: none, since a pair has no member list."""
        return ()

    def hides(self, reported: Sequence[str]) -> bool:
        """Returns whether a journal could be committed although the voters in ``reported`` do not know it.

        In a pair, either host may be a task's only voter.
        """
        return any(voter not in reported for voter in self.list.members)

    async def on_misplaced(self) -> None:
        """Does nothing, since a pair has no list to refresh; see ``Members.on_misplaced``."""

    async def run_forever(self, voter: Voter) -> None:  # noqa: ARG002 - a pair forms no list
        """Tracks the other host's identity and reachability until cancelled."""
        while True:
            try:
                await self._refresh()
            except StoreError as error:
                log.warning("could not store the identity of this pair's other host: %s", error)
            self._log_state()
            await asyncio.sleep(POLL_S)

    def _set_peer(self, other: str) -> None:
        self._peer_voter = other
        self.list = MemberList(0, (self._me, other)) if other else NO_PAIR

    async def _refresh(self) -> None:
        others = self._peers.others
        problem = self._describe_problem(len(others))
        other = others[0].voter if len(others) == 1 and others[0].connected else ""
        if other and other != self._peer_voter:
            await self._store_peer(other)
        self.problem = problem  # set last: reporting ready before the peer is known would fail requests

    async def _store_peer(self, other: str) -> None:
        if self._peer_voter:
            self.warning = (
                f"the other host of this pair has a different store file ({other[:ID_SHOWN]}) than before "
                f"({self._peer_voter[:ID_SHOWN]}): the tasks that this sidecar has dispatched "
                "so far were stored only "
                "there, and are lost unless that file is restored (dhp-sidecar restore)"
            )
        await self._key_value.put_value(PEER_VOTER_KEY, other)
        self._set_peer(other)

    def _describe_problem(self, others: int) -> str:
        if not others:
            return "both addresses of --pair lead to this sidecar itself: one must be the other host's"
        missing = self._peers.describe_disconnected()
        if others > 1 and not missing:
            return "neither address of --pair leads to this sidecar: one must be its own peer port"
        if not missing:
            return ""
        if not self._peer_voter:
            return f"{_UNCONTACTED}: {missing}"
        return (
            "the other host of this pair is the only voter for tasks that start here, and is unreachable: "
            f"{missing}; tasks that started there continue"
        )

    def _log_state(self) -> None:
        now = self._clock.monotonic()
        if self.warning != self._logged_warning:
            self._logged_warning = self.warning
            log.error("%s", self.warning)
        if not self.problem:
            if self._problem_log.recovered(now) is not None:
                log.info("both hosts of this pair are connected again")
            return
        lasted = self._problem_log.failed(self.problem, now)
        if lasted is not None:
            log.warning("this host of the pair has taken no work for %.0f s: %s", lasted, self.problem)


AnyMembers = Members | Pair
_UNCONTACTED = "the other host of this pair has not been contacted"
