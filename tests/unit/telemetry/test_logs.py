"""Log lines carry their fields, omit credentials and never raise into the caller."""

from __future__ import annotations

import io
import json
import logging
from collections.abc import Iterator
from typing import Any

import pytest

from sidecar.base.config import LogOptions
from sidecar.base.telemetry.logs import configure

log = logging.getLogger("sidecar.test")


@pytest.fixture(autouse=True)
def restored() -> Iterator[None]:
    root = logging.getLogger()
    before, level, raising = root.handlers[:], root.level, logging.raiseExceptions
    yield
    root.handlers[:] = before
    root.setLevel(level)
    logging.raiseExceptions = raising


@pytest.fixture
def lines() -> Any:
    out = io.StringIO()
    configure(LogOptions(), out, session="boot1", sidecar="left")
    return lambda: [json.loads(line) for line in out.getvalue().splitlines()]


def test_json_where_there_is_no_terminal(lines: Any) -> None:
    log.info("claimed", extra={"reason": "orphaned"})
    (line,) = lines()
    assert line["message"] == "claimed"
    assert line["level"] == "info"
    assert line["logger"] == "sidecar.test"
    assert line["reason"] == "orphaned"
    assert (line["session"], line["sidecar"]) == ("boot1", "left")
    assert line["at"].endswith("Z")
    assert "T" in line["at"]


def test_credentials_do_not_reach_the_log(lines: Any) -> None:
    log.info(
        "calling http://ada:pw1@agent/ with Bearer abc.def-123 and api_key=k9k9k9",
        extra={
            "Authorization": "secret-1",
            "headers": {"Cookie": "secret-2", "A2A-Version": "1.0", "X-A2A-Notification-Token": "secret-3"},
            "urls": ["http://u:secret-4@h/"],
            "tokens": 12,
        },
    )
    (line,) = lines()
    text = json.dumps(line)
    assert not any(
        word in text for word in ("pw1", "abc.def", "k9k9", "secret-1", "secret-2", "secret-3", "secret-4")
    )
    assert line["headers"]["A2A-Version"] == "1.0"
    assert line["tokens"] == 12


def test_a_malformed_record_does_not_stop_its_caller(lines: Any) -> None:
    message = "%d of %d"
    log.info(message, "many")
    log.info("odd", extra={"big": 1 << 70, "lone": "\ud800", "what": object()})
    first, second = lines()
    assert "cannot be formatted" in first["message"]
    assert second["message"] == "'odd'" or second["message"] == "odd"
    assert "1180591620717411303424" in str(second["big"])


def test_an_agents_text_cannot_forge_lines() -> None:
    out = io.StringIO()
    configure(LogOptions(format="text"), out)
    log.info("agent said %s", "x\n12:00:00 error   forged \x1b[31m", extra={"detail": "a\nb"})
    assert out.getvalue().count("\n") == 1
    assert "\x1b" not in out.getvalue()
