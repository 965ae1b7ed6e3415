"""Validation and page tokens of the operations, without a transport."""

from __future__ import annotations

from base64 import urlsafe_b64encode

import pytest

from bridge.a2a.protocol.faults import A2AFault
from sidecar.relay.front.operations import cursor_of


def forged(text: str) -> str:
    return urlsafe_b64encode(text.encode()).decode().rstrip("=")


@pytest.mark.parametrize(
    "token",
    [
        "x",
        "====",
        "é",
        "a b",
        forged("1"),
        forged("x t"),
        forged("1 "),
        forged("01 t"),
        forged(f"{2**63} t"),
        "\n",
    ],
)
def test_a_forged_page_token_is_refused(token: str) -> None:
    with pytest.raises(A2AFault, match="pageToken") as raised:
        cursor_of(token)
    assert raised.value.row.jsonrpc == -32602
