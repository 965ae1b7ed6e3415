"""The kind of a step, as it is stored and as it is derived for older entries."""

import pytest

from bridge.step_kinds import kind_of_entry


@pytest.mark.parametrize(
    ("body", "kind"),
    [
        ({"label": "RUN sql:x", "target": "@commands"}, "command"),
        ({"call": "POST @recorded#pay"}, "function"),
        ({"call": "POST stdio:shop#pay"}, "stdio"),
        ({"call": "POST shop#pay"}, "mcp"),
        ({"call": "SMTP mail:25#mail"}, "mail"),
        ({"label": "RUN shop/", "kind": "http"}, "http"),
        ({}, "http"),
    ],
)
def test_a_kind_is_derived_only_if_none_is_stored(body, kind):
    assert kind_of_entry(body) == kind
