"""Failpoints are off unless enabled twice, and each one in the code is listed in the table."""

from __future__ import annotations

import pytest

from sidecar.base import failpoints
from sidecar.base.errors import ConfigError


def failpoint_env(text: str, consent: str = "1") -> dict[str, str]:
    return {"DHP_FAILPOINTS": text, "DHP_FAILPOINTS_OK": consent}


def test_nothing_is_armed_by_default_or_without_consent() -> None:
    failpoints.arm({})
    failpoints.arm(failpoint_env(""))
    for consent in ("", "0", "true"):
        with pytest.raises(ConfigError, match="kill itself"):
            failpoints.arm(failpoint_env("accept.before_commit=kill", consent))
    assert not failpoints.ARMED
    failpoints.reach("accept.before_commit")
