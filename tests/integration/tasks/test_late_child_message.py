"""A parent's message starts one child, in whichever order its copies arrive."""

import uuid

import pytest

from bridge.calls.children import PARENT_HEADER, Parent
from tests.integration.support.large_agent import LargeAgent, large_message
from tests.integration.support.overload import rpc
from tests.integration.support.raw_agent import RawAgent

V1 = {"A2A-Version": "1.0", "content-type": "application/json"}


@pytest.mark.parametrize("message_id", [str(uuid.UUID(int=7, version=4)), "m-1"])
async def test_the_first_copy_arrives_after_the_second_was_answered(stage, message_id):
    params = large_message()
    params["message"]["messageId"] = message_id
    async with RawAgent(LargeAgent()) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()

        async def child_of(parent):
            headers, body = V1 | {PARENT_HEADER: parent.header()}, rpc("SendMessage", params)
            response = await stage.web.post(sidecar.url + sidecar.rpc_path, content=body, headers=headers)
            return response.json()["result"]["task"]["id"]

        child = await child_of(Parent("p", 12, is_resent=True))
        assert await child_of(Parent("p", 12)) == child
        assert await child_of(Parent("p", 13)) != child
