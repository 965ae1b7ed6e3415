"""Wire format of the session list that voters send to non-voters."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, NamedTuple

from msgspec import Meta

from sidecar.peers.packing import Codec, Packed, Whole
from sidecar.peers.shapes import CardPacked, card_of, card_packed
from sidecar.records import SessionCard, SessionRow

SESSIONS_MAX = 10_000
SILENT_MS = 60_000
"""Sessions that have been silent for this long are left out of the list."""


class Told(NamedTuple):
    """A session as reported by another host.

    Attributes:
        card: the session's card.
        age_ms: time since that host last heard from it.
        released: it has released its lease.
        refused: its address refuses connections, and that counts as proof of its end. Older versions omit this
            field.
    """

    card: SessionCard
    age_ms: int
    released: bool
    refused: bool = False


class _Told(Packed):
    card: CardPacked
    age_ms: Whole
    released: bool
    refused: bool = False


def told(rows: Sequence[SessionRow]) -> list[Told]:
    """Returns the list to send: at most ``SESSIONS_MAX`` sessions that were heard from recently."""
    heard = [row for row in rows if row.age_ms < SILENT_MS][:SESSIONS_MAX]
    return [Told(_card(row), row.age_ms, row.released, row.refused) for row in heard]


def _card(row: SessionRow) -> SessionCard:
    return SessionCard(
        row.name, row.session, row.boot, row.group, row.role, row.url, row.address, row.ready, row.draining,
        row.capacity,
    )  # fmt: skip


TOLD: Codec[list[Told]] = Codec(
    Annotated[list[_Told], Meta(max_length=SESSIONS_MAX)],
    lambda every: [(card_packed(each.card), each.age_ms, each.released, each.refused) for each in every],
    lambda packed: [Told(card_of(each.card), each.age_ms, each.released, each.refused) for each in packed],
)
