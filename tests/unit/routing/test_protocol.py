"""A gateway's request is accepted once, by one session, and only as it was sent."""

from __future__ import annotations

import pytest

from sidecar.base.records import SessionRow
from sidecar.relay.routing.protocol import WINDOW, BrokenSeal, TicketChecker, TicketIssuer, addresses_of

KEY, OLD = b"k" * 32, b"o" * 32


def test_a_ticket_is_accepted_once_in_any_order() -> None:
    issuer, checker = TicketIssuer("a"), TicketChecker("a")
    texts = [issuer.issue(OLD).text for _ in range(WINDOW + 1)]
    for text in (texts[5], texts[-1], texts[1]):
        assert checker.redeem(text, (KEY, OLD))
        assert not checker.redeem(text, (KEY, OLD))
    assert not checker.redeem(texts[5], (KEY, OLD))
    assert not checker.redeem(texts[0], (KEY, OLD))  # too old to tell


def test_a_ticket_for_another_session_or_key_is_refused() -> None:
    good = TicketIssuer("a").issue(KEY).text
    wrong = [TicketIssuer("b").issue(KEY).text, TicketIssuer("a").issue(OLD).text, good[:-2], "", "zz", good + "é"]
    assert [text for text in wrong if TicketChecker("a").redeem(text, (KEY,))] == []


def test_a_body_opens_only_with_its_ticket_and_direction() -> None:
    issuer = TicketIssuer("a")
    ticket = issuer.issue(KEY)
    sealed = ticket.seal(b"Bearer secret", reply=False)
    assert b"secret" not in sealed
    assert TicketChecker("a").redeem(ticket.text, (KEY,)).open(sealed, reply=False) == b"Bearer secret"
    for opener, data, reply in (
        (ticket, sealed, True),
        (ticket, sealed[1:], False),
        (issuer.issue(KEY), sealed, False),
    ):
        with pytest.raises(BrokenSeal):
            opener.open(data, reply=reply)


@pytest.mark.parametrize(
    ("url", "address", "expected"),
    [
        ("http://old:1", "http://peer:2", []),
        ("http://h:1#route=http://h:1", "beside:abc", ["http://h:1"]),
        ("https://lb/a/#route=http://h:1", "http://[::1]:2", ["http://h:1", "http://[::1]:1", "https://lb/a"]),
    ],
)
def test_an_owner_is_tried_where_it_listens_first(url: str, address: str, expected: list[str]) -> None:
    row = SessionRow("s", "a", 1, "g", "", url, address, True, False, 0, 0, True, False, False, False)
    assert addresses_of(row) == expected
