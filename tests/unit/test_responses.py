"""``Retry-After``, and the cookies of a task."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from email.utils import format_datetime

import pytest

from sidecar.base.responses import COOKIES_MAX, RETRY_AFTER_MAX_S, AgentResponse, CookieJar, TaskHeaders


def waits(text):
    return AgentResponse(429, (("retry-after", text),)).retry_after_s


def test_retry_after_is_seconds_or_a_date_and_is_bounded():
    assert [waits(each) for each in ("30", "0.5", "", "soon", "-1", "nan")] == [30, 0.5, 0, 0, 0, 0]
    assert waits("9" * 400) == RETRY_AFTER_MAX_S
    assert waits(format_datetime(datetime.now(UTC) + timedelta(seconds=40), usegmt=True)) == pytest.approx(
        40, abs=10
    )
    assert waits("Thu, 01 Jan 1970 00:00:00 GMT") == 0


def test_headers_follow_cookies_that_are_set_renewed_and_deleted():
    headers = TaskHeaders({"cookie": "own=1; a=stale"})

    def after(*lines):
        headers.received(AgentResponse(200, tuple(("set-cookie", each) for each in lines)), to_message=False)
        return headers["cookie"]

    assert after("a=1; Path=/; HttpOnly", "b=x=y", "nonsense") == "own=1; a=1; b=x=y"
    assert after("a=2; Max-Age=5; Expires=Thu, 01 Jan 1970 00:00:00 GMT", "b=; Max-Age=0") == "own=1; a=2"
    assert after("c=1", "c=; expires=Thu, 01-Jan-1970 00:00:01 GMT") == "own=1; a=2"
    assert after(*(f"n{number}=1" for number in range(200))).count(";") == COOKIES_MAX


@pytest.mark.parametrize(
    ("changed", "same"),
    [
        ({"traceparent": "other", "user-agent": "other", "idempotency-key": "other"}, True),
        ({"cookie": "sid=renewed"}, True),
        ({"cookie": ""}, False),
        ({"cookie": "sid=bob"}, False),
        ({"x-api-key": "bob"}, False),
        ({"dhp-query": "key=bob"}, False),
    ],
)
def test_cookies_belong_to_the_credentials_that_they_were_set_for(changed, same):
    jar, request = CookieJar(), {"x-api-key": "ada", "cookie": "sid=ada"}
    jar.apply_response(["sid=renewed"], request)
    assert jar.belongs_to(request | changed) is same
