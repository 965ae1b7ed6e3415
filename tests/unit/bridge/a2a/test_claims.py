"""The table of claims that a token must have."""

import pytest

from bridge.a2a.auth.claims import matches, names_client, normalised


def test_only_a_claim_for_the_client_names_it():
    assert [names_client(normalised({name: "a"})) for name in ("client_id", "tid")] == [True, False]


@pytest.mark.parametrize(
    ("table", "claims", "expected"),
    [
        ({"scope": "pay"}, {"scope": "read pay"}, True),
        ({"tid": "pay"}, {"tid": "read pay"}, False),
        ({"realm": {"roles": "a"}}, {"realm": {"roles": ["b", "a"]}}, True),
        ({"realm": {"roles": "a"}}, {"realm": "a"}, False),
        ({"client_id": "a"}, {"client_id": ["a"]}, False),
        ({"admin": True}, {"admin": 1}, False),
    ],
)
def test_a_claim_matches_by_its_value_and_type(table, claims, expected):
    assert matches(normalised(table), claims) is expected
