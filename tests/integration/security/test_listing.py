"""A list gives away task ids, so the sidecar lists tasks only for a caller for whom the agent would."""

import pytest

from tests.integration.security.test_agent_decides import ALICE, BOB, Client, tokens
from tests.integration.security.test_scoping import BY_HEADER, named
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.users_agent import Users

UNSUPPORTED, NO_METHOD = -32004, -32601


def not_listing(users, code, token=None):
    """Returns an agent that answers ListTasks with an error: for all callers, or for those with this token."""

    async def script(exchange):
        if exchange.rpc["method"] == "ListTasks" and token in (None, exchange.headers.get("authorization", "")):
            text = "Unauthorized" if code == 401 else "Not here"
            await exchange.answer(exchange.frame(error={"code": code, "message": text}))
        else:
            await users(exchange)

    return script


@pytest.mark.parametrize(("code", "outcome"), [(NO_METHOD, UNSUPPORTED), (UNSUPPORTED, UNSUPPORTED), (401, 401)])
async def test_an_agent_that_lists_nothing_has_nothing_listed(stage, code, outcome):
    async with RawAgent(not_listing(Users(None), code)) as agent:
        sidecar, gateway = stage.sidecar(agent.url), stage.gateway()
        await stage.ready()
        tasks = [await Client(stage, sidecar, token).send("my secret") for token in ("", "Bearer shared")]
        clients = [Client(stage, at, token) for at in (sidecar, gateway) for token in ("", "Bearer shared")]
        assert {await client.outcome("ListTasks", {}) for client in clients} <= {code, outcome}
        assert [await client.reads(task) for client, task in zip(clients, tasks, strict=False)] == ["ok"] * 2
    assert "ok" not in [await client.outcome("ListTasks", {}) for client in clients]


@pytest.mark.parametrize("has_listed", [False, True])
async def test_while_the_agent_is_down_its_last_answer_stands(stage, has_listed):
    async with RawAgent(Users(None)) as agent:
        client = Client(stage, sidecar := stage.sidecar(agent.url))
        await stage.ready()
        task = await client.send("hello")
        if has_listed:
            assert await client.listed() == {task["id"]}
    sidecar.kill()
    await sidecar.exited()
    sidecar.start()
    await client.until(task, "ok")
    assert (task["id"] in (await client.post("ListTasks", {})).text) == has_listed


async def test_credentials_do_not_open_the_list_that_anonymous_callers_are_refused(stage):
    async with RawAgent(not_listing(Users(tokens(), admits_anonymous=True), 401, token="")) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        await Client(stage, sidecar).send("my secret")
        own = await Client(stage, sidecar, ALICE).send("hello")
        assert await Client(stage, sidecar, ALICE).listed() == {own["id"]}
        assert await Client(stage, sidecar, BOB).listed() == set()
    assert await Client(stage, sidecar, ALICE).listed() == {own["id"]}


async def test_another_agent_on_the_store_does_not_list_them_either(stage):
    async with RawAgent(not_listing(Users(None), NO_METHOD)) as quiet, RawAgent(Users(None)) as other:
        first, second = stage.sidecar(quiet.url, group="quiet"), stage.sidecar(other.url, group="other")
        await stage.ready()
        await Client(stage, first).send("my secret")
        own = await Client(stage, second).send("hello")
        assert await Client(stage, second).listed() == {own["id"]}


async def test_a_sidecar_that_authenticates_lists_each_callers_own_tasks(stage):
    async with RawAgent(not_listing(Users(None), NO_METHOD)) as agent:
        sidecar = stage.sidecar(agent.url, **BY_HEADER)
        await stage.ready()
        task = await named(stage, sidecar, "alice").send("hello")
        assert [await named(stage, sidecar, name).listed() for name in ("alice", "bob")] == [{task["id"]}, set()]
