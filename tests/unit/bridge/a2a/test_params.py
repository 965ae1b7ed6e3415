"""Parameter validation rejects what the SDK's server rejects, and names the field."""

from __future__ import annotations

from typing import Any

import pytest

from bridge.a2a.protocol import params as check
from bridge.a2a.protocol.faults import A2AFault


@pytest.mark.parametrize(
    ("params", "path", "merged"),
    [
        ({"id": "u", "metadata": {}}, {"id": "t"}, {"id": "t", "metadata": {}}),
        ({"tenant": "x"}, {"id": "t"}, {"tenant": "x", "id": "t"}),
        ({"tenant": ""}, {"tenant": "x"}, {"tenant": "x"}),
        ({"tenant": "x"}, {"tenant": "x"}, {"tenant": "x"}),
    ],
)
def test_path_parameters_win_and_the_tenant_may_be_in_both(
    params: dict[str, Any], path: dict[str, str], merged: dict[str, Any]
) -> None:
    assert check.with_path(params, path) == merged


def test_two_tenants_in_one_request_are_refused() -> None:
    with pytest.raises(A2AFault, match="tenant: the path names 'x', the request 'y'") as refused:
        check.with_path({"tenant": "y"}, {"tenant": "x"})
    assert refused.value.name == "InvalidParams"
