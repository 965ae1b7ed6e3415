"""The protocol tables equal the SDK's, and accessors and version negotiation follow §3.6 and §5."""

from __future__ import annotations

import pytest
from a2a.utils import errors

from bridge.a2a.protocol import dialect
from bridge.a2a.protocol.dialect import ERRORS


def sdk_error(name: str) -> type[errors.A2AError]:
    cls = getattr(errors, f"{'JSONParse' if name == 'JsonParse' else name}Error")
    assert issubclass(cls, errors.A2AError)
    return cls


def test_error_codes_equal_the_sdks() -> None:
    assert {sdk_error(name): row.jsonrpc for name, row in ERRORS.items()} == errors.JSON_RPC_ERROR_CODE_MAP


def test_error_statuses_and_reasons_equal_the_sdks() -> None:
    # The SDK has no row for text that is no JSON; its HTTP+JSON binding answers it as this row does.
    ours = {
        sdk_error(name): (row.http, row.grpc, row.reason) for name, row in ERRORS.items() if name != "JsonParse"
    }
    assert ours == {cls: tuple(row) for cls, row in errors.A2A_ERROR_MAPPING.items()}


@pytest.mark.parametrize(
    ("header", "query", "version"),
    [
        ("1.0", None, "1.0"),
        ("1.0.7", None, "1.0"),
        (" 1.0 ", None, "1.0"),
        (None, "1.0", "1.0"),
        ("", "1.0", "1.0"),
        ("0.3", "1.0", "0.3"),
        ("", "", "0.3"),
        (None, None, "0.3"),
        ("0.3.0", None, "0.3"),
    ],
)
def test_the_version_is_header_then_query_then_old(header: str | None, query: str | None, version: str) -> None:
    assert dialect.effective_version(header, query) == version
