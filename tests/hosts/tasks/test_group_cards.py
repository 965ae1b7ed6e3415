"""A gateway fetches each card of its group once, from any peer that has it."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Mapping
from dataclasses import replace
from hashlib import sha256

import pytest

from sidecar.cluster.cards import GroupCards
from sidecar.cluster.connections import GuestLinks
from sidecar.cluster.rpc.methods import CARD_BYTES_MAX
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.cluster.transport.handshake import Peer
from sidecar.errors import PeerUnavailable
from sidecar.records import SessionRow
from sidecar.telemetry.metrics import Metrics
from tests.hosts.support.rpc_endpoint import End, RecordingHandler, identity, link, port, side, until

CARD = b'{"name":"census","version":"1"}'
NEWER = b'{"name":"census","version":"2"}'


class FakeKeyValue:
    """A store's small values, in memory."""

    def __init__(self) -> None:
        self.values: dict[str, str] = {}

    async def put_value(self, name: str, value: str) -> None:
        self.values[name] = value

    async def get_value(self, name: str) -> str | None:
        return self.values.get(name)


class Sessions:
    def __init__(self, *rows: SessionRow) -> None:
        self.rows = rows

    async def list(self) -> tuple[SessionRow, ...]:
        return self.rows


class HasCard(RecordingHandler):
    """A peer that answers as ``PeerService`` does."""

    def __init__(self, cards: Mapping[str, bytes]) -> None:
        super().__init__()
        self.cards = dict(cards)
        self.sent: list[int] = []

    async def card(self, peer: Peer, group: str, digest: bytes) -> bytes | None:
        card = self.cards.get(group, b"")
        answer = None if card and sha256(card).digest() == digest else card
        self.sent.append(len(answer or b""))
        return answer


def session(name: str, group: str = "census", *, ready: bool = True, role: str = "sidecar") -> SessionRow:
    return SessionRow(
        identity(name).session, name, 1, group, role, "", "", ready, False, 0, 0, True, False, False, False
    )


def lines(*to: PeerLink, rows: Iterable[SessionRow] = ()) -> GuestLinks:
    return GuestLinks(
        [*to], lambda: rows, "", lambda url: PeerLink(url, lambda: side("north"), Metrics(strict=True))
    )


def has(end: End, **cards: bytes) -> HasCard:
    handler = HasCard(cards)
    end.handler = handler
    return handler


async def test_a_card_travels_once_and_again_only_when_it_is_another_one() -> None:
    kept = FakeKeyValue()
    async with port() as end:
        south = has(end)
        async with link(end.url) as to:
            cards = GroupCards(lines(to), Sessions(session("south")), kept)
            assert not await cards.refresh()
            assert kept.values == {}
            south.cards["census"] = CARD
            for _ in range(3):
                assert await cards.refresh()
                assert kept.values == {"group census": CARD.decode()}
            south.cards["census"] = NEWER
            assert await cards.refresh()
    assert kept.values == {"group census": NEWER.decode()}
    assert south.sent == [0, len(CARD), 0, 0, len(NEWER)]


async def test_of_two_different_cards_the_first_ready_sidecars_is_served() -> None:
    kept = FakeKeyValue()
    async with port("east") as first, port("south") as second:
        east, south = has(first, census=CARD), has(second, census=NEWER)
        async with link(first.url) as to_east, link(second.url) as to_south:
            rows = session("east", ready=False), session("south")
            cards = GroupCards(lines(to_east, to_south), Sessions(*rows), kept)
            for _ in range(3):
                assert await cards.refresh()
                assert kept.values == {"group census": NEWER.decode()}
    assert (east.sent, len(south.sent)) == ([], 3)


async def test_a_peer_that_does_not_support_the_request_is_skipped(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    kept = FakeKeyValue()
    async with port("east") as old, port("south") as new:
        has(old, census=CARD)
        south = has(new)
        async with link(old.url) as to_east, link(new.url) as to_south:
            cards = GroupCards(lines(to_east, to_south), Sessions(session("east"), session("south")), kept)
            for end in (old, new):
                monkeypatch.delitem(end.handlers.calls, "card")
            for _ in range(3):
                assert not await cards.refresh()
            with pytest.raises(PeerUnavailable, match="unsupported"):
                await to_south.card("census", b"")
            (of_east, _) = [each for each in caplog.messages if "could not get the card" in each]
            assert "unsupported" in of_east
            monkeypatch.undo()
            has(old)
            south.cards["census"] = CARD
            assert await cards.refresh()
    assert kept.values == {"group census": CARD.decode()}


async def test_gateways_and_groups_without_a_name_are_not_asked() -> None:
    kept = FakeKeyValue()
    async with port() as end:
        south = has(end, census=CARD)
        for row in (session("south", role="gateway"), session("south", ""), session("somebody")):
            async with link(end.url) as to:
                assert not await GroupCards(lines(to), Sessions(row), kept).refresh()
    assert (kept.values, south.sent) == ({}, [])


@pytest.mark.parametrize("card", [b"{", b"[]", b'"text"', b"\xff", b'{"capabilities":' + b"[" * 2000])
async def test_an_unusable_card_is_not_stored_and_is_logged_once(
    card: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING, "sidecar.cluster.cards")
    kept = FakeKeyValue()
    kept.values["group census"] = CARD.decode()
    async with port() as end:
        has(end, census=card)
        async with link(end.url) as to:
            cards = GroupCards(lines(to), Sessions(session("south")), kept)
            for _ in range(2):
                assert await cards.refresh()  # there is one that can be
    assert kept.values == {"group census": CARD.decode()}
    (told,) = caplog.messages
    assert "cannot be served" in told


async def test_a_card_above_the_bound_is_no_answer() -> None:
    kept = FakeKeyValue()
    async with port() as end:
        has(end, census=b'{"name":"' + b"x" * CARD_BYTES_MAX + b'"}')
        async with link(end.url) as to:
            assert not await GroupCards(lines(to), Sessions(session("south")), kept).refresh()
            with pytest.raises(PeerUnavailable, match="malformed"):
                await to.card("census", b"")
    assert kept.values == {}


async def test_of_a_group_to_which_no_line_leads_one_is_dialled() -> None:
    kept = FakeKeyValue()
    async with port("east") as first, port("south") as second:
        has(first, census=CARD), has(second, census=CARD)
        rows = [replace(session(name), address=end.url) for name, end in (("east", first), ("south", second))]
        guests = lines(rows=rows)
        guests.keeps = lambda _: False
        cards = GroupCards(guests, Sessions(*rows), kept)
        running = asyncio.create_task(guests.run_forever())
        try:
            assert not await cards.refresh()
            await until(lambda: any(each.connected for each in guests.all_links))
            for _ in range(3):
                assert await cards.refresh()
            assert len(guests.links) == 1
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
    assert kept.values == {"group census": CARD.decode()}
