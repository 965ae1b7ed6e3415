"""A parent's message starts one child, in whichever order its copies arrive."""

import uuid

import pytest

from bridge.calls.services.children import PARENT_HEADER, Parent
from tests.integration.support.large_agent import LargeAgent, large_message
from tests.integration.support.overload import rpc
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import stream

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


@pytest.mark.parametrize(
    ("reply_id", "keeps_headers"), [(str(uuid.UUID(int=7, version=4)), True), ("m-1", True), ("m-1", False)]
)
async def test_the_first_copy_of_a_reply_arrives_after_the_second_was_answered(stage, reply_id, keeps_headers):
    task, received = {"id": "t", "contextId": "c", "status": {"state": "TASK_STATE_INPUT_REQUIRED"}}, []

    async def ask(exchange):
        if message := exchange.rpc["params"].get("message"):
            received.append(message["parts"][0]["text"])
            question = {"messageId": f"q{len(received)}", "role": "ROLE_AGENT", "parts": [{"text": str(received)}]}
            task["status"] = {"state": "TASK_STATE_INPUT_REQUIRED", "message": question}
            working = task | {"status": {"state": "TASK_STATE_WORKING"}}
            asking = {"taskId": "t", "contextId": "c", "status": task["status"]}
            await stream({"task": working}, {"statusUpdate": asking})(exchange)
        else:
            await exchange.answer(exchange.frame(task))

    async with RawAgent(ask) as agent:
        sidecar = stage.sidecar(agent.url, agent__keep_credentials=keeps_headers)
        await stage.ready()

        async def send(message, parent):
            headers, body = V1 | {PARENT_HEADER: parent.header()}, rpc("SendMessage", {"message": message})
            response = await stage.web.post(sidecar.url + sidecar.rpc_path, content=body, headers=headers)
            return response.json().get("result", {}).get("task", {}).get("id")

        def saying(text):
            return {"messageId": str(uuid.uuid4()), "role": "ROLE_USER", "parts": [{"text": text}]}

        reply = saying("yes") | {"messageId": reply_id, "taskId": await send(saying("pay"), Parent("p", 12))}
        await send(reply, Parent("p", 15, is_resent=True))
        await send(reply, Parent("p", 15))
        assert received == ["pay", "yes"]
        if reply_id == "m-1" and keeps_headers:  # other calls may use the id again
            await send(reply, Parent("p", 18))
            await send(reply, Parent("p", 21, is_resent=True))
            await send(reply, Parent("p", 15))
            assert received == ["pay", "yes", "yes", "yes"]
