"""How a stock client handles a silent response, and errors that follow the silence."""

from __future__ import annotations

import asyncio

import pytest
from a2a.types import a2a_pb2 as pb
from a2a.utils import errors as sdk_errors

from sidecar.base.errors import RpcError
from sidecar.base.records import SendCall
from tests.integration.support.front_clients import ClientOf, message
from tests.matrix import matrix
from tests.unit.front.fake_tasks import FakeTask, FakeTasks, text_artifact
from tests.unit.front.serving import serving

COMPLETED = pb.TASK_STATE_COMPLETED


async def silent(task: FakeTask, call: SendCall) -> None:
    await task.begin()
    await task.say("TASK_STATE_WORKING")
    await asyncio.sleep(SILENCE_S)
    await task.emit(text_artifact(task.id, "late"))
    await task.say("TASK_STATE_COMPLETED")


#: A stock client gives up after 5 s, keep-alives come every 2 s, and 12 s were silent: all divided by this.
FACTOR = 5
TIMEOUT_S = 5.0 / FACTOR
KEEP_ALIVE_S = 2.0 / FACTOR
SILENCE_S = 12.0 / FACTOR


@pytest.mark.parametrize("streaming", matrix([True, False]))
@pytest.mark.sampled
async def test_a_stock_client_survives_a_silent_stream(client_of: ClientOf, streaming: bool) -> None:
    async with (
        serving(FakeTasks(silent), keep_alive_s=KEEP_ALIVE_S) as served,
        client_of(served, streaming=streaming, timeout_s=TIMEOUT_S) as client,
    ):
        events = [event async for event in client.send_message(message())]
        assert len(events) == (4 if streaming else 1)
        last = events[-1].status_update if streaming else events[-1].task
        assert last.status.state == COMPLETED


@pytest.mark.parametrize("streaming", [True, False])
async def test_an_outcome_that_is_unknown_is_not_taken_for_an_answer(client_of: ClientOf, streaming: bool) -> None:
    """The client is to ask again with the same messageId, and must then attach."""

    async def failing(task: FakeTask, call: SendCall) -> None:
        await task.fail(RpcError(-32603, "The journal cannot be written"))

    async with serving(FakeTasks(failing)) as served, client_of(served, streaming=streaming) as client:
        with pytest.raises(sdk_errors.InternalError):
            [event async for event in client.send_message(message())]
        await served.front.close()
        assert not served.tasks.answers
