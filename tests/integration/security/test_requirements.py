"""A process that lacks its group's options serves nobody, and owners do not take its word."""

import asyncio

import httpx
import pytest

from tests.hosts.support.release import release_0_2, run_from  # noqa: F401 - a fixture
from tests.integration.security.test_agent_decides import NOT_FOUND, Client
from tests.integration.security.test_scoping import BY_HEADER, last_message, named
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED
from tests.integration.support.stage import message, wait_for
from tests.integration.support.tls import command
from tests.integration.support.users_agent import Users


def key_file(stage, letter):
    (file := stage.directory / f"key-{letter}").write_text(letter * 40)
    return file


async def refused_until_it_exits(stage, process, lacking):
    """Sends anonymous requests for as long as the process lives. None may be served."""
    process.rpc_path = "/rpc"
    while process.alive:
        for method, params in (("SendMessage", message("intruding", contextId="chat")), ("ListTasks", {})):
            try:
                response = await Client(stage, process).post(method, params)
                is_cut_by_exit = '"code":"draining"' in response.text
                assert response.status_code in (401, 503) or "requirement_unmet" in response.text or is_cut_by_exit
            except httpx.TransportError:
                await asyncio.sleep(0.02)
    assert await process.exited() == 2
    assert lacking in process.lines()[-2]
    assert "--auth-revision 1" in process.log.read_text()


async def test_a_process_without_the_groups_options_or_key_refuses_every_caller(stage):
    users, key = Users(None), {"secret_key_file": key_file(stage, "k")}
    async with RawAgent(users) as agent:
        early = stage.gateway(**key)
        await wait_for(lambda: stage.reasons(early))
        waiting = asyncio.create_task(refused_until_it_exits(stage, early, "auth.mode=header"))
        a = stage.sidecar(agent.url, **BY_HEADER, **key)
        await stage.ready(a)
        await named(stage, a, "alice").send("hello", contextId="chat")
        await waiting
        a.kill()
        await asyncio.gather(
            refused_until_it_exits(stage, stage.gateway(), "auth.mode=header"),
            refused_until_it_exits(stage, stage.gateway(**BY_HEADER), "secret_key_file"),
            refused_until_it_exits(stage, stage.sidecar(agent.url, **key), "auth.mode=header"),
        )
    assert [text for text, _ in users.messages()] == ["hello"]


async def test_a_revision_lifts_the_requirement_but_opens_no_callers_conversation(stage):
    users = Users(None)
    async with RawAgent(users) as agent:
        a = stage.sidecar(agent.url, **BY_HEADER)
        await stage.ready()
        task = await named(stage, a, "alice").send("hello", contextId="chat")
        b = stage.sidecar(agent.url, auth__revision=1)
        await stage.ready(b)
        gateway = stage.gateway()
        await stage.ready()
        anybody = Client(stage, gateway)
        assert (await anybody.send("hello", contextId="chat"))["status"]["state"] == COMPLETED
        assert last_message(users)["contextId"] != "chat"
        assert (await anybody.reads(task), await named(stage, a, "alice").reads(task)) == (NOT_FOUND, "ok")


@pytest.mark.matrix
async def test_an_owner_does_not_trust_an_older_gateway(stage, release_0_2, monkeypatch):  # noqa: F811
    run_from(release_0_2, "g", monkeypatch)
    users = Users(None)
    async with RawAgent(users) as agent:
        before, gateway = stage.sidecar(agent.url), stage.gateway("g", secret_key_file=key_file(stage, "x"))
        await stage.ready()
        waiting = await Client(stage, before).send("ask")
        before.kill()
        a, proper = stage.sidecar(agent.url, **BY_HEADER), stage.gateway(**BY_HEADER)
        await stage.ready()
        await named(stage, a, "alice").send("hello", contextId="chat")
        anybody = Client(stage, gateway)
        refused = await anybody.send("intruding", contextId="chat")  # its key differs, so it writes the dispatch
        assert refused["status"]["state"] == "TASK_STATE_FAILED"
        assert "did not prove" in refused["status"]["message"]["parts"][0]["text"]
        journal = (await stage.handoff(waiting["id"])).task_id
        for task in (waiting["id"], journal):  # that release knows neither the agent's id nor the task's format
            assert "error" in (await anybody.post("SendMessage", message("intruding", taskId=task))).json()
        done = await named(stage, proper, "bob").send("this one", taskId=waiting["id"])
        assert done["status"]["state"] == COMPLETED
    assert [text for text, _ in users.messages()] == ["ask", "hello", "this one"]
    await stage.verify()


async def test_operators_need_their_token_at_every_process_of_the_store(stage):
    async with RawAgent(Users(None)) as agent:
        stage.sidecar(agent.url, operator_token_file=key_file(stage, "t"))
        await stage.ready()
        gateway = stage.gateway()
        await stage.ready()
        assert (await Client(stage, gateway).send("hello"))["status"]["state"] == COMPLETED
        for method, path in (("GET", "/console"), ("GET", "/v1/handoffs"), ("POST", "/tasks")):
            refused = await stage.web.request(method, gateway.control + path)
            assert (refused.status_code, "requires operator_token_file" in refused.text) == (403, True)
        status, output = await command("console", "--store", stage.store_url, "--port", "0")
        assert (status, "requires operator_token_file" in output) == (2, True)
