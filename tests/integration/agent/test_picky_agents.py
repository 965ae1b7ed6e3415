"""An agent that clients can use directly works through the sidecar, also if they choose its task ids."""

import asyncio

import pytest

from tests.integration.support.auth_modes import by_token
from tests.integration.support.commands import command
from tests.integration.support.picky_client import NOT_FOUND, Client, acted, code, new_id, picky
from tests.integration.support.stage import message, wait_for
from tests.matrix import matrix

HABITS = {
    "polled": (),
    "streams": ("--streams",),
    "right card": ("--says", "0.3.0"),
    "right card, streams, -32602": ("--says", "0.3.0", "--streams", "--code", "-32602"),
    "-32600": ("--code", "-32600"),
    "-32602": ("--code", "-32602"),
}


async def behind_sidecar(stage, *arguments, **options):
    sidecar = stage.sidecar(agent := picky(stage, *arguments), **options)
    await stage.ready()
    return agent, sidecar, Client(stage, sidecar)


@pytest.mark.parametrize("habits", matrix([*HABITS], ci=["polled", "right card, streams, -32602"]))
async def test_a_client_gets_what_it_gets_alone(stage, habits):
    async def session(client):
        first, asking, held, corrected = ids = [new_id() for _ in range(4)]
        data = {"kind": "data", "data": {"n": 1}, "text": "not standard, but required"}
        seen = [(await client.send(first, "hello", data))["id"] == first, await client.until(first)]
        await client.send(asking, "ask")
        await client.until(asking, "input-required")
        await client.send(asking, "yes")
        seen.append(await client.until(asking))
        await client.send(held, "hold")
        seen.append((await client.call("tasks/cancel", {"taskId": held}))["status"]["state"])
        seen += [code(await client.send("no-uuid", "hello")), code(await client.get(new_id()))]
        seen.append(code(await client.call("message/send", {"message": client.params(corrected, "x")["message"]})))
        seen += [code(await client.send(corrected, "busy")), code(await client.get(corrected))]
        await client.send(corrected, "ask again")
        await client.until(corrected, "input-required")
        await client.send(corrected, "no")
        seen.append(await client.until(corrected))
        return seen, [(ids.index(task), text) for task, text in acted(stage) if task in ids]

    agent, _, client = await behind_sidecar(stage, *HABITS[habits])
    through, alone = await session(client), await session(Client(stage, agent))
    assert through == alone
    assert alone[0][:4] == [True, "hello", "ask + yes", "canceled"]
    await stage.verify()


@pytest.mark.parametrize("says", matrix(["1.0.0", "0.3.0"], ci=["1.0.0"]))
async def test_an_agent_that_has_no_method_for_probes(stage, says):
    _, _, client = await behind_sidecar(stage, "--only-sends", "--says", says)
    assert (await client.send(task := new_id(), "hello"))["status"]["state"] == "completed"
    assert acted(stage) == [(task, "hello")]


async def test_a_parse_error_after_the_work_is_no_reason_to_send_again(stage):
    _, _, client = await behind_sidecar(stage)
    assert code(await client.send(task := new_id(), "garble")) == -32700
    assert acted(stage) == [(task, "garble")]


@pytest.mark.parametrize("stores", [False, True], ids=["forgets", "stores"])
async def test_a_standby_runs_the_task_again(stage, stores):
    arguments = ("--store", str(stage.directory / "tasks.json")) * stores
    agent, sidecar, client = await behind_sidecar(stage, *arguments)
    await client.send(task := new_id(), "hold")
    sidecar.kill()
    agent.kill()
    _, _, client = await behind_sidecar(stage, *arguments)
    await wait_for(lambda: len(acted(stage)) == 2)
    stage.go()
    assert await client.until(task) == "hold"
    first, second = (each for each, _ in acted(stage))
    assert (first, second == task) == (task, not stores)
    await stage.verify()


@pytest.mark.parametrize("habits", matrix(["right card", "streams"], ci=["streams"]))
async def test_a_new_sidecar_follows_and_cancels_runs_that_it_did_not_begin(stage, habits):
    _, sidecar, client = await behind_sidecar(stage, *HABITS[habits])
    for task in (ids := [new_id(), new_id()]):
        await client.send(task, "hold", contextId=new_id())
    sidecar.kill()
    await stage.restart(sidecar)
    assert (await client.call("tasks/cancel", {"taskId": ids[0]}))["status"]["state"] == "canceled"
    stage.go()
    assert await client.until(ids[1]) == "hold"
    assert acted(stage) == [(each, "hold") for each in ids]


async def test_an_answer_does_not_begin_a_new_task_at_a_restarted_agent(stage):
    agent, _, client = await behind_sidecar(stage)
    await client.send(task := new_id(), "ask")
    await client.until(task, "input-required")
    agent.kill()
    await stage.restart(agent)
    await stage.ready()
    await client.send(task, "yes")
    assert await client.until(task) == "ask + yes"


async def test_a_repeated_first_message_is_not_a_second_one(stage):
    sidecar = stage.sidecar(picky(stage, "--only-sends"))
    await stage.ready()
    client = Client(stage, sidecar)
    params = client.params(task := new_id(), "hold") | {"configuration": {"acceptedOutputModes": []}}
    calls = [asyncio.ensure_future(client.call("message/send", params)) for _ in range(2)]
    await wait_for(lambda: acted(stage))
    calls.append(asyncio.ensure_future(client.call("message/send", params)))

    async def has_three():
        page = (await stage.web.get(f"{sidecar.control}/metrics")).text
        return 'front_requests_total{method="SendMessage"} 3' in page

    await wait_for(has_three)
    await client.get(task)
    stage.go()
    results = await asyncio.gather(*calls)
    assert [each.get("status", {}).get("state") for each in results] == ["completed"] * 3, results
    assert acted(stage) == [(task, "hold")]


async def test_one_caller_wins_an_id_and_the_other_learns_nothing(stage):
    mode = by_token(stage.directory)
    agent, first, _ = await behind_sidecar(stage, auth__mode="token", **mode.options)
    second = stage.sidecar(agent, auth__mode="token", **mode.options)
    await stage.ready()
    clients = [Client(stage, at, mode.credentials[n].headers) for at, n in ((first, 0), (second, 2))]
    for task in (ids := [new_id() for _ in range(5)]):
        answers = await asyncio.gather(*(each.send(task, f"ask {n}") for n, each in enumerate(clients)))
        winner, loser = clients if code(answers[1]) else clients[::-1]
        assert {*map(code, answers)} == {None, NOT_FOUND}
        await winner.until(task, "input-required")
        for spelling in (task, task.upper()):
            assert [code(await loser.get(spelling)), code(await loser.send(spelling, "yes"))] == [NOT_FOUND] * 2
    assert [task for task, _ in acted(stage)] == ids
    await stage.verify()


async def test_the_ids_of_an_erased_task_are_not_new(stage):
    store = stage.directory / "tasks.json"
    agent, sidecar, client = await behind_sidecar(stage, "--store", str(store))
    task = new_id()
    await client.send(task, "busy")  # the operator's order must reach the task, not this refusal
    await client.send(task, "hold")
    agent.kill()
    await stage.restart(agent)
    await wait_for(lambda: len(acted(stage)) == 2)
    stage.go()
    await client.until(task)
    at_agent = acted(stage)[1][0]
    assert code(await client.send(at_agent, "mine")) == NOT_FOUND
    port = sidecar.control.rpartition(":")[2]
    erased = await command("erase", task, "--yes", "--store", stage.store_url, "--control-port", port)
    assert erased.status == 0, erased
    for each in (agent, sidecar):
        each.kill()
    store.unlink()
    for each in (agent, sidecar):
        await stage.restart(each)
    assert [code(await client.send(each, "mine")) for each in (task, at_agent)] == [NOT_FOUND] * 2
    assert code(await client.get(task)) == NOT_FOUND
    assert len(acted(stage)) == 2


async def test_odd_ids_are_kept_as_they_are(stage):
    _, _, client = await behind_sidecar(stage, "--any-id")
    derived = "00000000-0000-8000-8000-000000000000"
    ids = ["1", "a", "A", "../../a", "a\0b", "ü\n?", "members", "_a.try1", "%2F", derived, "x" * 200]
    for task in ids:
        assert (await client.send(task, "ask"))["id"] == task
        await client.until(task, "input-required")
        await client.send(task, "yes")
        assert await client.until(task) == "ask + yes"
    assert code(await client.send("x" * 100_000, "hello")) == NOT_FOUND
    assert [task for task, text in acted(stage) if text == "ask"] == ids
    await stage.verify()


async def test_a_gateway_passes_an_answer_to_an_older_task_of_the_agent(stage):
    agent, _, _ = await behind_sidecar(stage)
    client = Client(stage, stage.gateway())
    await stage.ready()
    await Client(stage, agent).send(older := new_id(), "ask")
    await client.send(older, "yes")
    assert await client.until(older) == "ask + yes"
    assert acted(stage) == [(older, "ask"), (older, "yes")]


async def test_a_queued_task_keeps_its_id(stage):
    _, _, client = await behind_sidecar(stage, max_running=1)
    await client.send(first := new_id(), "hold")
    queued = await client.send(second := new_id(), "hello")
    assert (queued["id"], queued["status"]["state"]) == (second, "submitted")
    stage.go()
    assert await client.until(second) == "hello"
    assert acted(stage) == [(first, "hold"), (second, "hello")]


@pytest.mark.parametrize("is_queued", [False, True], ids=["at once", "queued"])
async def test_the_sdk_still_refuses_an_unknown_id(stage, is_queued):
    sidecar = stage.sidecar(agent := stage.agent("long"), max_running=1)
    await stage.ready()
    task, known = new_id(), []
    if is_queued:
        held = stage.send(sidecar, "steps=2 hold=1")
        await wait_for(lambda: held.task_id)
        known.append(held.task_id)
        waiting = asyncio.ensure_future(stage.rpc(sidecar, "SendMessage", message("steps=1", taskId=task)))

        async def is_shown():
            return "id" in await stage.task(sidecar, task)

        await wait_for(is_shown)
        stage.go()
        assert code(await waiting) == NOT_FOUND
    for at in (agent, sidecar, sidecar):
        refusal = await stage.rpc(at, "SendMessage", message("steps=1", taskId=task))
        assert code(refusal) == code(await stage.task(at, task)) == NOT_FOUND
    assert [each["id"] for each in (await stage.rpc(sidecar, "ListTasks", {}))["tasks"]] == known
    await stage.verify()
