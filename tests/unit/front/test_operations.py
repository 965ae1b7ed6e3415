"""Validation, page tokens and lookups of the operations."""

from __future__ import annotations

from base64 import urlsafe_b64encode

import pytest

from bridge.a2a.protocol.faults import A2AFault
from sidecar.relay.front.operations import cursor_of
from tests.unit.front.fake_tasks import FakeTasks
from tests.unit.front.serving import SEND, post, serving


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


async def test_a_read_looks_its_task_up_once() -> None:
    """Without a majority, each lookup waits for the missing voters."""
    lookups = []

    class CountingTasks(FakeTasks):
        async def locate(self, task_id, caller):
            lookups.append(task_id)
            return task_id

    async def complete(task, _call):
        await task.begin()
        await task.say("TASK_STATE_COMPLETED")

    async with serving(CountingTasks(complete)) as served:
        task = (await post(served, SEND)).json()["result"]["task"]["id"]
        read = await post(served, SEND | {"method": "GetTask", "params": {"id": task}})
    assert (read.json()["result"]["id"], lookups) == (task, [task])
