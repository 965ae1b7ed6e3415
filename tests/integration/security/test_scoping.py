"""Contexts, references, bypass and older tasks stay with their callers."""

from __future__ import annotations

import pytest

from bridge.a2a.protocol.extension import URI
from tests.integration.security.test_agent_decides import ALICE, BOB, NOT_FOUND, Client, tokens
from tests.integration.store.test_bypass import disk, past_it  # noqa: F401 - a fixture
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED
from tests.integration.support.stage import message, wait_for
from tests.integration.support.users_agent import ANONYMOUS, Users

BY_HEADER = {"auth__mode": "header", "auth__trusted_proxies": "127.0.0.1"}


def named(stage, at, name, **more):
    return Client(stage, at, name, "X-Forwarded-User", **more)


def last_message(users):
    return [said for _, _, said in users.heard if said][-1]


async def test_authenticated_callers_share_nothing_at_an_agent_that_sees_one_client(stage):
    users = Users(None)
    users.tasks["old"] = ANONYMOUS, {"id": "old", "contextId": "before", "status": {"state": COMPLETED}}
    async with RawAgent(users) as agent:
        a = stage.sidecar(agent.url, **BY_HEADER)
        await stage.ready()
        alice, bob = (named(stage, a, each, **{"A2A-Extensions": URI}) for each in ("alice", "bob"))
        generated, chosen = await alice.send("hello", messageId="1"), await alice.send("hello", contextId="chat")
        assert await alice.send("changed", messageId="1") == generated != await bob.send("hello", messageId="1")
        assert [await each.reads({"id": "old"}) for each in (alice, bob)] == [NOT_FOUND] * 2
        for context in (generated["contextId"], chosen["contextId"]):
            at_agent = []
            for client in (bob, bob, alice):
                assert (await client.send("hello", contextId=context))["contextId"] == context
                at_agent.append(last_message(users)["contextId"])
            assert at_agent[0] == at_agent[1] != at_agent[2] == context
            assert len(await bob.listed(contextId=context)) == 2
        for client, passed in ((alice, True), (bob, False)):
            task = await client.send("hello", referenceTaskIds=[chosen["id"], "elsewhere"])
            sent = last_message(users)["referenceTaskIds"]
            assert [each in users.tasks for each in sent] == [passed, False]
            assert task["history"][0]["referenceTaskIds"] == [chosen["id"], "elsewhere"]
        alices_run = next(id_ for id_, (_, task) in users.tasks.items() if task["contextId"] == "chat")
        assert await bob.reads({"id": alices_run}) == NOT_FOUND
    await stage.verify()


async def test_older_tasks_stay_with_their_makers_once_the_sidecar_authenticates(stage):
    users = Users(tokens(), admits_anonymous=True)
    async with RawAgent(users) as agent:
        before = stage.sidecar(agent.url, auth__mode="none")
        await stage.ready()
        alices, nobodys = await Client(stage, before, ALICE).send("hello"), await Client(stage, before).send("ask")
        assert await Client(stage, before).reads(alices) == "ok"
        after = stage.sidecar(agent.url, **BY_HEADER)
        await stage.ready(after)
        alice, bob = (
            named(stage, after, "alice", Authorization=ALICE),
            named(stage, after, "bob", Authorization=BOB),
        )
        new = await alice.send("hello")
        assert [await each.reads(alices) for each in (alice, bob)] == ["ok", NOT_FOUND]
        assert (await alice.listed(), await bob.listed()) == ({alices["id"], new["id"]}, set())
        assert (await bob.send("this one", taskId=nobodys["id"]))["status"]["state"] == COMPLETED
        await wait_for(lambda: stage.reasons(before))
        assert await Client(stage, before).reads(alices) == 503
    await stage.verify()


@pytest.mark.parametrize("disk", ["full"], indirect=True)
async def test_bypass_keeps_callers_apart(stage, disk):  # noqa: F811
    users, shared = Users(tokens()), Users(None)
    async with RawAgent(users) as agent, RawAgent(shared) as other:
        a = stage.sidecar(agent.url, store__on_failure="bypass", group="a")
        b = stage.sidecar(other.url, store__on_failure="bypass", group="b", **BY_HEADER)
        await stage.ready()
        disk.fail()
        for each in (a, b):
            await wait_for(lambda each=each: past_it(stage, each))

        task = await Client(stage, a, ALICE).send("ask")
        for method in ("GetTask", "CancelTask"):
            outcomes = [
                await Client(stage, a, each).outcome(method, {"id": task["id"]}) for each in ("", BOB, ALICE)
            ]
            assert outcomes == [401, NOT_FOUND, "ok"]

        alice, bob = named(stage, b, "alice"), named(stage, b, "bob")
        task = await alice.send("ask")
        assert [await each.reads(task) for each in (alice, bob)] == ["ok", NOT_FOUND]
        assert await bob.outcome("SendMessage", message("intruding", taskId=task["id"])) == NOT_FOUND
        assert await bob.outcome("SendMessage", message("intruding", contextId=task["contextId"])) == -32602
        disk.mend()

        async def journals():
            return not await past_it(stage, b)

        await wait_for(journals)
        assert [await each.reads(task) for each in (bob, alice)] == [NOT_FOUND, "ok"]
        assert [text for text, _ in shared.messages()] == ["ask"]


async def test_the_log_says_why_the_agent_refuses_an_authenticated_caller(stage):
    async with RawAgent(Users(tokens())) as agent:
        a = stage.sidecar(agent.url, **BY_HEADER)
        await stage.ready()
        for _ in range(2):
            assert await named(stage, a, "alice").outcome("SendMessage", message("hello")) == 401
        assert a.log.read_text().count("give --agent-authorization-file") == 1
