"""The JSON-RPC front at byte level: envelope, stream frames, card, limits and disconnects."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import httpx

from sidecar.base.errors import StoreFull
from tests.unit.front.fake_tasks import FakeTasks, text_artifact
from tests.unit.front.serving import SEND, STREAM, V1, post, rpc, serving, until

Json = dict[str, Any]


def frames_of(text: str) -> list[tuple[int, Json]]:
    """(SSE id, JSON-RPC response) of every event of a stream."""
    found = []
    for block in text.split("\n\n")[:-1]:
        lines = [line for line in block.split("\n") if not line.startswith(":")]
        assert [line.split(":")[0] for line in lines] == ["id", "data"]
        found.append((int(lines[0][4:]), json.loads(lines[1][6:])))
    return found


async def test_last_event_id_gives_exactly_the_gap() -> None:
    async with serving() as served:
        task = served.tasks.add("t")
        await task.begin()  # 2
        await task.say("TASK_STATE_INPUT_REQUIRED")  # 3: ends what the first message led to, no subscription
        await task.say("TASK_STATE_WORKING")  # 4
        await task.emit(text_artifact("t", "one"))  # 5

        async def subscribed(cursor: str | None) -> list[int]:
            headers = {} if cursor is None else {"Last-Event-ID": cursor}
            answer = await post(served, rpc("SubscribeToTask", {"id": "t"}), **headers)
            frames = frames_of(answer.text)
            kinds = [next(iter(frame["result"])) for _, frame in frames]
            assert ("task" in kinds[:1]) == (frames[0][0] in (2, 5) and cursor != "4")
            return [seq for seq, _ in frames]

        readers = [
            asyncio.ensure_future(subscribed(cursor))
            for cursor in (None, "5", "4", "3", "2", "6", "999", "-1", "x", "")
        ]
        await until(lambda: served.tasks.followers == len(readers))
        await task.say("TASK_STATE_COMPLETED")  # 6
        seen = await asyncio.gather(*readers)
        gap = [[5, 6], [6], [5, 6], [4, 5, 6], [3, 4, 5, 6]]
        assert seen == gap + [[5, 6]] * 5


async def test_a_full_store_is_a_clear_error_and_the_response_is_not_taken_for_an_answer() -> None:
    """A store failure ends the request with an error; it does not hang."""
    tasks = FakeTasks()
    tasks.send_error = StoreFull("no space is left for the journal")
    async with serving(tasks) as served:
        for request in (SEND, STREAM):
            answer = await post(served, request)
            assert (answer.status_code, answer.headers["content-type"]) == (200, "application/json")
            error = answer.json()["error"]
            assert (error["code"], error["message"]) == (
                -32603,
                "Internal error: no space is left for the journal",
            )
            assert error["data"][0]["metadata"] == {"code": "store_full", "retryable": "true"}
        assert not served.tasks.answers


async def test_too_large_a_request_is_refused_unread() -> None:
    async with serving(request_bytes_max=1000) as served:
        answer = await post(served, b" " * 1001)
        assert answer.status_code == 413
        assert answer.json()["error"]["code"] == -32600

        async def chunks() -> Any:
            for _ in range(3):
                yield b" " * 400

        async with httpx.AsyncClient() as client:
            answer = await client.post(served.rpc, content=chunks(), headers=V1)
        assert answer.status_code == 413
        assert (await post(served, SEND)).json()["result"]["task"]["status"]["state"] == "TASK_STATE_COMPLETED"
