"""With default settings, nobody can do or learn through the sidecar what the agent would refuse them."""

from __future__ import annotations

import asyncio
from uuid import uuid4

import jwt
import pytest

from sidecar.runtime.requests.access import VERDICT_S
from tests.integration.support.agents import free_port
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import CANCELED, COMPLETED, WORKING
from tests.integration.support.stage import V1, message, wait_for
from tests.integration.support.users_agent import CHALLENGE, Users

NOT_FOUND, INTERNAL = -32001, -32603
ALICE, RENEWED, BOB = "Bearer alice", "Bearer alice-2", "Bearer bob"
PUSH = {"capabilities": {"streaming": True, "pushNotifications": True}}
HOOKS = {"push__allow": "127.0.0.1"}
NOW = {"configuration": {"returnImmediately": True}}


def tokens():
    return {ALICE: "alice", RENEWED: "alice", BOB: "bob"}


class Client:
    """Calls one sidecar with one token. Its trace id changes with every call."""

    def __init__(self, stage, at, token="", header="Authorization", **more):
        self.stage, self.at, self.headers = stage, at, {**V1, **({header: token} if token else {}), **more}

    async def post(self, method, params):
        asked = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        headers = {**self.headers, "X-Request-Id": str(uuid4())}
        return await self.stage.web.post(self.at.url + "/rpc", json=asked, headers=headers, timeout=20)

    async def outcome(self, method, params):
        """The HTTP status if it is not 200, else the error's code, else "ok"."""
        response = await self.post(method, params)
        if response.status_code != 200:
            return response.status_code
        return response.json().get("error", {}).get("code", "ok")

    async def result(self, method, params):
        answer = (await self.post(method, params)).json()
        assert "result" in answer, answer
        return answer["result"]

    async def send(self, text, more=None, **fields):
        return (await self.result("SendMessage", message(text, **fields) | (more or {})))["task"]

    async def get(self, task):
        return await self.result("GetTask", {"id": task["id"]})

    async def reads(self, task):
        return await self.outcome("GetTask", {"id": task["id"]})

    async def listed(self, **query):
        page = await self.result("ListTasks", query)
        assert page["totalSize"] == len(page["tasks"])
        return {task["id"] for task in page["tasks"]}

    async def until(self, task, outcome):
        async def reached():
            return await self.reads(task) == outcome

        await wait_for(reached, what=f"GetTask gives {outcome}")

    async def hooks(self, task):
        page = await self.result("ListTaskPushNotificationConfigs", {"taskId": task["id"]})
        return [each["url"] for each in page.get("configs", ())]


def hook(name):
    return f"http://127.0.0.1:{free_port()}/{name}"


def operations(task_id):
    return [
        ("GetTask", {"id": task_id}),
        ("SubscribeToTask", {"id": task_id}),
        ("CancelTask", {"id": task_id}),
        ("SendMessage", message("intruding", taskId=task_id)),
        ("CreateTaskPushNotificationConfig", {"taskId": task_id, "url": hook("intruder")}),
        ("GetTaskPushNotificationConfig", {"taskId": task_id, "id": task_id}),
        ("ListTaskPushNotificationConfigs", {"taskId": task_id}),
        ("DeleteTaskPushNotificationConfig", {"taskId": task_id, "id": task_id}),
    ]


async def test_unauthorized_callers_get_the_agents_response_and_leave_no_trace(stage):
    users = Users(tokens())
    async with RawAgent(users, **PUSH) as agent:
        a, gateway = stage.sidecar(agent.url, **HOOKS), stage.gateway(**HOOKS)
        await stage.ready()
        alice = Client(stage, a, ALICE)
        task, url = await alice.send("ask"), hook("alice")
        await alice.result("CreateTaskPushNotificationConfig", {"taskId": task["id"], "url": url})
        own = await Client(stage, a, BOB).send("hello", contextId=task["contextId"])
        for at in (a, gateway):
            nobody, bob = Client(stage, at), Client(stage, at, BOB)
            unknown = str(uuid4())
            for (method, params), (_, made_up) in zip(operations(task["id"]), operations(unknown), strict=True):
                for asked in (params, made_up, params | {"tenant": "another"}):
                    response = await nobody.post(method, asked)
                    assert (response.status_code, response.headers["www-authenticate"]) == (401, CHALLENGE)
                hidden, absent = await bob.post(method, params), await bob.post(method, made_up)
                assert hidden.json()["error"]["code"] == absent.json()["error"]["code"] == NOT_FOUND
            assert await nobody.outcome("ListTasks", {}) == 401
            assert await bob.listed() == await bob.listed(contextId=task["contextId"]) == {own["id"]}
            assert await Client(stage, at, RENEWED).listed() == {task["id"]}
        made_up = [("intruding", BOB)] * 2  # the agent judges an id that no task has
        assert [each for each in users.messages() if each[1]] == [("ask", ALICE), ("hello", BOB), *made_up]
        assert users.tasks[task["id"]][1]["status"] == task["status"]
        assert (await alice.get(task), await alice.hooks(task)) == (task, [url])
        assert "input" not in await stage.kinds(task["id"])

        renewed = Client(stage, gateway, RENEWED)
        assert (await renewed.send("this one", taskId=task["id"]))["status"]["state"] == COMPLETED
        del users.tokens[ALICE]
        await Client(stage, gateway, ALICE).until(task, 401)
        await alice.until(task, 401)
        assert await alice.outcome("ListTasks", {}) == 401
    await asyncio.sleep(VERDICT_S)
    assert await alice.reads(task) == 401, "a refusal outlasts the agent"
    assert await Client(stage, a, RENEWED).reads(task) == "ok"
    await stage.verify()


@pytest.mark.parametrize("keep", ["true", "false"])
async def test_the_journal_decides_while_the_agent_is_down_or_has_forgotten(stage, keep):
    port, header = free_port(), "X-Acme-Customer"
    first, second = (Users(tokens(), header.lower()) for _ in range(2))
    async with RawAgent(first, port=port) as agent:
        a = stage.sidecar(agent.url, agent__keep_credentials=keep)
        await stage.ready()
        alice, bob, nobody = (Client(stage, a, each, header) for each in (ALICE, BOB, ""))
        task = await alice.send("ask")
        assert await alice.listed() == {task["id"]}
    assert await alice.get(task) == task
    assert await alice.listed() == {task["id"]}
    for stranger in (bob, nobody):
        assert await stranger.outcome("SendMessage", message("intruding", taskId=task["id"])) in (INTERNAL, 401)
        assert await stranger.reads(task) in (INTERNAL, 401)
    assert await bob.outcome("GetTask", {"id": task["id"], "tenant": "another"}) == INTERNAL
    assert await bob.listed() == set()
    async with RawAgent(second, port=port):
        await bob.until(task, NOT_FOUND)
        assert await bob.outcome("SendMessage", message("intruding", taskId=task["id"])) == NOT_FOUND
        assert await alice.get(task) == task
        assert second.messages() == []
        if keep == "true":
            assert (await alice.send("this one", taskId=task["id"]))["status"]["state"] == COMPLETED
            assert second.messages()[1:] == [("ask", ALICE), ("this one", ALICE)]
    await stage.verify()


async def test_refused_input_leaves_no_trace_where_others_may_read(stage):
    first, second = Users(tokens(), separates={"SendStreamingMessage"}, may_cancel={"alice"}), Users(tokens())
    async with RawAgent(second, **PUSH) as other:
        async with RawAgent(first, **PUSH) as agent:
            a, b = stage.sidecar(agent.url, **HOOKS), stage.sidecar(other.url, **HOOKS)
            await stage.ready()
            alice, bob = Client(stage, a, ALICE), Client(stage, a, BOB)
            waiting, running = await alice.send("ask"), await alice.send("work", NOW)
            with_hook = {"configuration": {"taskPushNotificationConfig": {"url": hook("bob")}}}
            for task in (waiting, running):
                before = await Client(stage, b, BOB).get(task)
                intruding = message("intruding", taskId=task["id"]) | with_hook
                assert await bob.outcome("SendMessage", intruding) == NOT_FOUND
                assert await alice.outcome("SendMessage", message("bad", taskId=task["id"])) == -32602
                assert await bob.outcome("CancelTask", {"id": task["id"]}) == 403
                assert await alice.get(task) == before == await Client(stage, b, ALICE).get(task)

                async def no_hooks(task=task):
                    return not await alice.hooks(task)

                await wait_for(no_hooks)
            assert [each for each in first.messages() if each[0] == "ask"] == [("ask", ALICE)]
        await wait_for(second.messages)
        assert await Client(stage, a, RENEWED).outcome("CancelTask", {"id": running["id"]}) == "ok"
        assert second.messages() == [("work", ALICE)]
        assert (await alice.get(running))["status"]["state"] == CANCELED
    await stage.verify()


async def test_a_rerun_uses_a_refreshed_token_once_the_old_one_is_refused(stage):
    first, second = Users(tokens()), Users({RENEWED: "alice"})
    async with RawAgent(second) as other:
        async with RawAgent(first) as agent:
            a, b = stage.sidecar(agent.url), stage.sidecar(other.url)
            await stage.ready()
            task = await Client(stage, a, ALICE).send("work", NOW)
            assert await Client(stage, a, RENEWED).reads(task) == "ok"
        await wait_for(second.messages)
        assert second.messages() == [("work", RENEWED)]
        assert (await Client(stage, b, RENEWED).get(task))["status"]["state"] == WORKING
    await stage.verify()


async def test_a_jwt_with_the_owners_subject_opens_a_forgotten_task_if_the_agent_verifies_it(stage):
    def token(subject, n, key="k" * 32):
        return "Bearer " + jwt.encode({"iss": "idp", "sub": subject, "n": n}, key)

    users = Users({token("alice", 1): "alice", token("alice", 2): "alice", token("bob", 1): "bob"})
    async with RawAgent(users) as agent:
        a = stage.sidecar(agent.url)
        await stage.ready()
        task = await Client(stage, a, token("alice", 1)).send("ask")
        users.tasks.clear()
        del users.tokens[token("alice", 1)]
        assert await Client(stage, a, token("bob", 1)).reads(task) == NOT_FOUND
        assert await Client(stage, a, token("alice", 3, "x" * 32)).reads(task) == 401
        renewed = Client(stage, a, token("alice", 2))
        assert (await renewed.send("this one", taskId=task["id"]))["status"]["state"] == COMPLETED
        task = await renewed.send("ask")
        users.tasks.clear()
        users.tokens = None  # it now accepts any signature
        assert await Client(stage, a, token("alice", 3, "x" * 32)).reads(task) == NOT_FOUND
