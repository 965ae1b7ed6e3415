"""``Mirror``: keeps a copy of an owned handoff's journal on another host, which can then take the handoff over.

Most entries are shipped after their commit, and wait in the store while the other host is unreachable. A result is
shipped before its commit, so that the other host's log decides which host completes.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator, Sequence
from copy import deepcopy
from functools import partial
from typing import Final

from bridge.entries import parse_entry
from bridge.journal import Entry
from bridge.lifecycle.work import Work
from bridge.transport.envelope import envelope_of
from bridge.transport.records import Header, Journaled, entry_record, header
from sidecar.base.errors import Fenced, SidecarError
from sidecar.worker.shipping.shipper import Envelope, NetShipper
from sidecar.worker.storage.voter import Voter

log = logging.getLogger(__name__)

PAUSE_FACTOR: Final = 4
"""After a failure, a write does not reconnect for this many times as long as it took, so that work goes on."""


def shippable(work: Work, voter: Voter, attach: Callable[[Mirror], None]) -> Envelope:
    """Returns a handoff's envelope. Shipping it calls ``attach`` with a mirror."""
    envelope = Envelope(deepcopy(envelope_of(work)))
    envelope.follow = lambda shipper: attach(Mirror(shipper, voter, header(envelope)))
    return envelope


class Mirror:
    """Ships one handoff's journal. Its owner's lock serializes the calls.

    Attributes:
        peer: the other host's address.
    """

    def __init__(self, shipper: NetShipper, voter: Voter, envelope: Header) -> None:
        self.peer, self._task = shipper.address, envelope.identity.dispatched["task"]
        self._read = partial(voter.read, self._task)
        handoff, journal = envelope.identity.dispatched["handoff"], partial(_records, voter, self._task)
        self._ship = partial(shipper.ship_journal, handoff, envelope, journal)
        self._offered: list[Entry] = []
        self._paused_until = 0.0

    def confirm(self, seq: int = 1) -> None:
        """Returns when the other host has the journal, which has at least ``seq`` entries.

        Raises:
            Fenced, TransportError: see ``NetShipper.ship_checkpoint``.
        """
        self._send(self._read(seq - 1)[-1:])

    def follow(self, entries: Sequence[Entry]) -> None:
        """Ships committed entries, unless the other host is unreachable. Raises only ``Fenced``."""
        began = time.monotonic()
        try:
            self._send(entries, connect=began >= self._paused_until)
        except Fenced:
            raise
        except SidecarError as error:
            self._paused_until = began + (time.monotonic() - began) * (1 + PAUSE_FACTOR)
            log.warning("%s", error, extra={"task": self._task})

    def offer(self, entries: list[Entry]) -> list[Entry]:
        """Ships the entries that complete the handoff, and returns those to commit. Raises as ``confirm``.

        If an earlier offer of this result got no answer, the other host may have it, so that one is repeated.
        """
        if not self._offered or _outcome(self._offered) != _outcome(entries):
            self._offered = entries
        self._send(self._offered)
        return self._offered

    def _send(self, entries: Sequence[Entry], *, connect: bool = True) -> None:
        self._ship([entry_record(self._task, entry) for entry in entries], connect=connect)


def _records(voter: Voter, task: str, after: int) -> Iterator[Journaled]:
    return (entry_record(task, entry) for entry in voter.read(task, after))


def _outcome(entries: Sequence[Entry]) -> tuple[str, object]:
    return entries[0].prev, parse_entry(entries[-1]).get("result")
