"""Each client can choose its keep-alive interval."""

from __future__ import annotations

import asyncio
from math import inf

import pytest

from sidecar.base.records import Caller, SendCall
from sidecar.relay.front.operations import Call
from sidecar.relay.front.request import KEEP_ALIVE_MAX_S, keep_alive
from tests.unit.front.fake_tasks import FakeTask, FakeTasks
from tests.unit.front.serving import SEND, STREAM, Json, post, serving


@pytest.mark.parametrize(
    ("preferences", "seconds"),
    [
        ("dhp-keep-alive=15", 15),
        ("respond-async, DHP-Keep-Alive = 15; x=1", 15),
        ('wait=3,dhp-keep-alive="15"', 15),
        ("dhp-keep-alive=15, dhp-keep-alive=0", 15),  # the first one counts
        ("dhp-keep-alive=0", 0),
        ("dhp-keep-alive=999999999", KEEP_ALIVE_MAX_S),
        *((text, None) for text in ("", "wait=3", "dhp-keep-alive", "dhp-keep-alive=", "dhp-keep-alive=-1")),
        *(
            (text, None)
            for text in ("dhp-keep-alive=1.5", "x-dhp-keep-alive=1", "dhp-keep-alive=0x", "a;dhp-keep-alive=1")
        ),
    ],
)
def test_a_client_may_choose_the_keep_alive_interval(preferences: str, seconds: int | None) -> None:
    applied = [] if seconds is None else [(b"preference-applied", b"dhp-keep-alive=%d" % seconds)]
    found = keep_alive(Call({}, Caller(), {"prefer": preferences}), 2.0)
    assert found == (2.0 if seconds is None else seconds or inf, applied)


@pytest.mark.parametrize("request_", [SEND, STREAM], ids=["blocking", "stream"])
async def test_a_client_without_keep_alives_gets_the_answer_alone(request_: Json) -> None:
    async def slow(task: FakeTask, call: SendCall) -> None:
        await task.begin()
        await asyncio.sleep(0.1)
        await task.say("TASK_STATE_COMPLETED")

    async with serving(FakeTasks(slow), keep_alive_s=0.01) as served:
        usual = await post(served, request_)
        without = await post(served, request_, Prefer="dhp-keep-alive=0")
    silence = b" " if request_ is SEND else b"\n: keep-alive"
    assert silence * 2 in usual.content
    assert "preference-applied" not in usual.headers
    assert without.headers["preference-applied"] == "dhp-keep-alive=0"
    assert silence * 2 not in without.content
