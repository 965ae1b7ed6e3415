"""An agent's own ids, methods and one-time credentials work through the sidecar, before and after a kill."""

import asyncio
import hmac
import json
import signal
from itertools import count
from uuid import uuid4

import pytest

from tests.integration.ops.test_admin_commands import order
from tests.integration.support.raw_agent import Exchange, RawAgent
from tests.integration.support.scripted import CANCELED, COMPLETED, INPUT_REQUIRED, NOT_FOUND, WORKING, stream
from tests.integration.support.stage import V1, Stage, message, wait_for
from tests.integration.takeover.test_sidecar_crash import BRIEF

SENDS = ["SendMessage", "SendStreamingMessage"]
AUTH_REQUIRED = "TASK_STATE_AUTH_REQUIRED"


class Shop(RawAgent):
    """Keeps tasks, and has a receipt for each. A message with ``hold`` waits for ``go``; one with ``ask`` asks.

    Attributes:
        admits: returns the status with which a request is refused, or 0.
        worked: the path and the text of each message that it has worked on.
    """

    def __init__(self, ids=None):
        super().__init__(self._answer)
        self.tasks, self.worked, self.go = {}, [], asyncio.Event()
        self.ids, self.admits, self._runs = ids, lambda _: 0, set()

    async def crash(self, stage, sidecar):
        """Stays down until the runs have noticed. Otherwise one would poll, with the message's signature."""

        async def is_noticed():
            states = [(await stage.handoff(task)).state for task in await stage.task_ids()]
            return await stage.reasons(sidecar) and "running" not in states

        async with self.down():
            await wait_for(is_noticed)
            for run in self._runs:
                run.cancel()
            self.tasks.clear()

    async def _answer(self, exchange: Exchange):
        if status := self.admits(exchange):
            return await exchange.answer(b'{"detail":"refused"}', status)
        if exchange.method == "GET":
            task = self.tasks.get(exchange.path.removeprefix("/receipts/"))
            return await exchange.answer(json.dumps({"of": task and task["id"]}).encode(), 200 if task else 404)
        method, params = exchange.rpc["method"], exchange.rpc["params"]
        if method in SENDS:
            return await self._send(exchange, params["message"])
        if method == "ListTasks":
            return await exchange.answer(exchange.frame({"tasks": [*self.tasks.values()]}))
        if (task := self.tasks.get(params.get("id") or params["taskId"])) is None:
            return await exchange.answer(exchange.frame(error=NOT_FOUND))
        if method == "CancelTask":
            task["status"] = {"state": CANCELED}
        if method == "SubscribeToTask":
            return await self._stream(exchange, task)
        return await exchange.answer(exchange.frame(task if method.endswith("Task") else {"of": task["id"]}))

    async def _send(self, exchange, said):
        id_ = said.get("taskId") or str(next(self.ids) if self.ids else uuid4())
        task = self.tasks.setdefault(id_, {"id": id_, "contextId": said.get("contextId", "c"), "history": []})
        task["history"].append(said)
        task["status"] = {"state": WORKING}
        self.worked.append((exchange.path, text := said["parts"][0]["text"]))
        self._runs.add(run := asyncio.ensure_future(self._work(task, text)))
        if exchange.rpc["method"] == "SendStreamingMessage":
            return await self._stream(exchange, task)
        await asyncio.shield(run)
        body = exchange.frame({"task": task})
        await exchange.head(200, "application/json", Content_Length=str(len(body)), X_Receipt=id_)
        await exchange.write(body)
        exchange.whole = True
        return None

    async def _work(self, task, text):
        if "hold" in text:
            await self.go.wait()
        task["artifacts"] = [{"artifactId": "a", "parts": [{"text": f"did {text}"}]}]
        task["status"] = {"state": INPUT_REQUIRED if "ask" in text else COMPLETED}

    async def _stream(self, exchange, task):
        await exchange.head()
        await exchange.event({"task": task | {"status": {"state": WORKING}, "artifacts": []}})
        await wait_for(lambda: task["status"]["state"] != WORKING)
        ids = {"taskId": task["id"], "contextId": task["contextId"]}
        await exchange.event({"artifactUpdate": ids | {"artifact": task["artifacts"][0], "lastChunk": True}})
        await exchange.event({"statusUpdate": ids | {"status": task["status"]}})
        await exchange.end()


def paywall():
    spent = set()

    def admits(exchange):
        payment = exchange.headers.get("x-payment")
        is_new = payment and payment not in spent
        spent.add(payment)
        return 0 if is_new else 402

    return admits


def signature(body):
    return f"HMAC {hmac.new(b'key', body, 'sha256').hexdigest()}"


def checks_signature(exchange):
    return 0 if exchange.headers.get("authorization") == signature(exchange.body) else 401


def paid(_body):
    return {"X-Payment": str(uuid4())}


def signed(body):
    return {"Authorization": signature(body)}


async def started(stage, agent, **options):
    sidecar = stage.sidecar(agent.url, **options)
    await stage.ready()
    return sidecar


async def call(stage, at, method, params, prove=lambda _: {}, path="/rpc"):
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}, indent=1).encode()
    headers = V1 | {"Content-Type": "application/json"} | prove(body)
    return await stage.web.post(at.url + path, content=body, headers=headers)


def last_of(response):
    """The task's id and state in a response's last event."""
    assert response.status_code == 200, response.text
    (body,) = json.loads(response.text.rpartition("data:")[2])["result"].values()
    return body.get("id") or body["taskId"], body["status"]["state"]


@pytest.mark.parametrize("method", SENDS)
@pytest.mark.parametrize(("guard", "prove"), [(paywall, paid), (lambda: checks_signature, signed)])
async def test_a_proof_that_is_good_once_reaches_the_agent_only_with_its_request(stage, method, guard, prove):
    async with Shop() as shop:
        shop.admits, sidecar = guard(), await started(stage, shop)
        task, state = last_of(await call(stage, sidecar, method, message("ask", contextId="c"), prove))
        assert state == INPUT_REQUIRED
        assert last_of(await call(stage, sidecar, method, message("yes", taskId=task), prove)) == (task, COMPLETED)
        assert last_of(await call(stage, sidecar, method, message("more", contextId="c"), prove))[1] == COMPLETED
        assert (await call(stage, sidecar, "GetTask", {"id": task}, prove)).json()["result"] == shop.tasks[task]
        proven = [request for request in shop.requests if {"x-payment", "authorization"} & request.headers.keys()]
        assert [request.rpc["method"] for request in proven] == [*[method] * 3, "GetTask"]
    await stage.verify()


async def test_a_sender_whose_proof_is_refused_sees_nothing_of_the_task(stage: Stage):
    async with Shop() as shop:
        shop.admits, sidecar = checks_signature, await started(stage, shop)
        task, _ = last_of(await call(stage, sidecar, "SendMessage", message("ask secret"), signed))
        for method in SENDS:
            refused = await call(stage, sidecar, method, message("no", taskId=task), lambda _: signed(b"forged"))
            assert (refused.status_code, refused.text) == (401, '{"detail":"refused"}')
        answered = await call(stage, sidecar, "SendMessage", message("yes", taskId=task), signed)
        assert (last_of(answered), len(shop.worked)) == ((task, COMPLETED), 2)


@pytest.mark.parametrize("method", SENDS)
async def test_a_recovery_sends_the_signed_request_again(stage: Stage, method):
    async with Shop() as shop:
        shop.admits, sidecar = checks_signature, await started(stage, shop)
        sent = asyncio.ensure_future(call(stage, sidecar, method, message("hold"), signed))
        await wait_for(lambda: shop.worked)
        await shop.crash(stage, sidecar)
        shop.go.set()
        assert last_of(await sent)[1] == COMPLETED
        assert len({request.body for request in shop.messages}) == 1
    await stage.verify()


@pytest.mark.parametrize("method", SENDS)
async def test_a_task_whose_payment_is_spent_waits_for_its_client(stage: Stage, method):
    async with Shop() as shop:
        shop.admits, sidecar = paywall(), await started(stage, shop)
        sent = asyncio.ensure_future(call(stage, sidecar, method, message("hold"), paid))
        await wait_for(lambda: shop.worked)
        await shop.crash(stage, sidecar)
        shop.go.set()

        async def waiting():
            tasks = await stage.task_ids()
            return tasks and (await stage.handoff(tasks[0])).state == "suspended" and tasks[0]

        task = await wait_for(waiting)
        if method == "SendMessage":
            assert last_of(await sent) == (task, AUTH_REQUIRED)
        sent.cancel()
    await stage.verify()


async def test_an_answer_to_a_task_that_the_agent_has_lost_gets_the_reruns_result(stage: Stage):
    asked = []

    async def forgets(exchange):
        """Its re-run ends with a single event, which the client's handler reads together with the turn's end."""
        said = exchange.rpc["params"].get("message")
        await exchange.head()
        if said is None or said.get("taskId") in asked[:1]:
            await exchange.event(error=NOT_FOUND)
        elif "taskId" in said:
            done = {"taskId": said["taskId"], "contextId": "c", "status": {"state": COMPLETED}}
            await exchange.event({"statusUpdate": done})
        else:
            asked.append(str(uuid4()))
            await exchange.event(
                {"task": {"id": asked[-1], "contextId": "c", "status": {"state": INPUT_REQUIRED}}}
            )
        await exchange.end()

    async with RawAgent(forgets) as agent:
        sidecar = await started(stage, agent)
        task, _ = last_of(await call(stage, sidecar, "SendStreamingMessage", message("ask")))
        answered = await call(stage, sidecar, "SendStreamingMessage", message("yes", taskId=task))
        assert ("error" in answered.text, last_of(answered)) == (False, (task, COMPLETED))


async def test_a_header_of_a_late_response_reaches_the_client(stage: Stage):
    async with Shop() as shop:
        sidecar = await started(stage, shop, front__keep_alive_s=2)
        asyncio.get_running_loop().call_later(5, shop.go.set)
        response = await call(stage, sidecar, "SendMessage", message("hold"))
        assert (response.headers["x-receipt"], response.text[0]) == (*shop.tasks, "{")


async def test_a_redirect_of_a_message_leads_to_the_sidecar(stage: Stage):
    async def redirects(exchange):
        await exchange.head(307, Location=f"{agent.url}/rpc/", Content_Length="0")

    async with RawAgent(redirects) as agent:
        response = await call(stage, sidecar := await started(stage, agent), "SendMessage", message("go"))
        assert (response.status_code, response.next_request.url) == (307, f"{sidecar.url}/rpc/")


async def test_a_second_agent_of_the_server_is_protected_at_its_own_path(stage: Stage):
    async with Shop() as shop:
        sidecar = await started(stage, shop)
        sent = asyncio.ensure_future(call(stage, sidecar, "SendStreamingMessage", message("hold"), path="/two"))
        await wait_for(lambda: shop.worked)
        await shop.crash(stage, sidecar)
        shop.go.set()
        assert (last_of(await sent)[1], shop.worked) == (COMPLETED, [("/two", "hold")] * 2)


@pytest.mark.parametrize("is_killed", [False, True])
async def test_the_agents_own_methods_take_the_id_of_the_first_run(stage: Stage, is_killed):
    async with Shop() as shop:
        sidecar = await started(stage, shop)
        seen = stage.stream(sidecar, "SendStreamingMessage", message("hold"))
        assert await wait_for(lambda: seen.task_id) in shop.tasks
        if is_killed:
            await shop.crash(stage, sidecar)
        shop.go.set()
        await seen.ended()
        assert (seen.completed, seen.task_id in shop.tasks) == (True, not is_killed)
        assert await stage.rpc(sidecar, "shop/receipt", {"taskId": seen.task_id}) == {"of": seen.task_id}
        assert (await stage.web.get(f"{sidecar.url}/receipts/{seen.task_id}")).json() == {"of": seen.task_id}


async def test_an_id_that_an_agent_gives_twice_is_replaced(stage: Stage):
    async with Shop(count(1)) as shop:
        sidecar = await started(stage, shop)
        first = (await stage.rpc(sidecar, "SendMessage", message("one")))["task"]
        await shop.crash(stage, sidecar)
        shop.ids = count(1)
        await stage.ready()
        second = (await stage.rpc(sidecar, "SendMessage", message("two")))["task"]
        assert first["id"] == "1" != second["id"]
        for task in (first, second):
            assert (await stage.task(sidecar, task["id"]))["artifacts"] == task["artifacts"]


async def test_a_message_to_an_ended_task_is_the_agents_to_take_and_is_protected(stage: Stage):
    async with Shop() as shop:
        sidecar = await started(stage, shop)
        task = (await stage.rpc(sidecar, "SendMessage", message("one")))["task"]["id"]
        assert (await stage.rpc(sidecar, "SendMessage", message("two", taskId=task)))["task"] == shop.tasks[task]
        seen = stage.stream(sidecar, "SendStreamingMessage", message("hold", taskId=task))
        await wait_for(lambda: seen.frames)
        await shop.crash(stage, sidecar)
        shop.go.set()
        await seen.ended()
        assert (seen.task_id, seen.completed, seen.text) == (task, True, "did hold")
    await stage.verify()


async def test_the_agent_answers_for_a_task_without_a_journal(stage: Stage):
    async with Shop() as shop:
        task = (await call(stage, shop, "SendMessage", message("ask"))).json()["result"]["task"]
        sidecar = await started(stage, shop)
        assert await stage.task(sidecar, task["id"]) == task
        assert (await stage.rpc(sidecar, "ListTasks", {})) == {"tasks": [task]}
        answered = await call(stage, sidecar, "SendMessage", message("yes", taskId=task["id"]))
        assert last_of(answered) == (task["id"], COMPLETED)


async def test_a_request_about_an_unknown_task_waits_for_a_restarting_agent(stage: Stage):
    async with Shop() as shop:
        sidecar = await started(stage, shop, agent__absent_timeout_s=60)
        async with shop.down():
            await wait_for(lambda: stage.reasons(sidecar))
            asked = asyncio.ensure_future(stage.task(sidecar, "unknown"))
            await wait_for(lambda: stage.metric(sidecar, "front_requests"))
        assert (await asked)["error"]["code"] == NOT_FOUND["code"]


async def test_a_restarted_sidecar_finds_the_run_of_a_blocking_call(stage: Stage):
    async with Shop() as shop:
        sidecar, said = await started(stage, shop), message("hold")
        lost = asyncio.ensure_future(stage.rpc(sidecar, "SendMessage", said))
        await wait_for(lambda: shop.worked)
        sidecar.kill()
        await asyncio.gather(lost, return_exceptions=True)
        await stage.restart(sidecar)
        await wait_for(lambda: any(b"SubscribeToTask" in request.body for request in shop.requests))
        again = asyncio.ensure_future(stage.rpc(sidecar, "SendMessage", said))
        shop.go.set()
        done = (await again)["task"]
        assert (done["id"], done["status"]["state"], len(shop.worked)) == (*shop.tasks, COMPLETED, 1)
    await stage.verify()


async def test_a_replaced_owner_spares_the_run_of_a_blocking_call_that_its_successor_has_found(stage: Stage):
    async with Shop() as shop:
        paused, other = (stage.sidecar(shop.url, name, **BRIEF) for name in "ab")
        await stage.ready()
        sent = asyncio.ensure_future(stage.rpc(paused, "SendMessage", message("hold")))
        await wait_for(lambda: shop.worked)
        stage.stop_between_commits(paused)
        await wait_for(lambda: any(b"SubscribeToTask" in request.body for request in shop.requests))
        paused.signal(signal.SIGCONT)

        async def has_left_the_task():
            return not await stage.metric(paused, "tasks_running")

        await wait_for(has_left_the_task)
        for sidecar in (paused, other) * 5:  # more round trips to the agent than a search and a cancel take
            assert (await stage.task(sidecar, *shop.tasks))["status"]["state"] == WORKING
        shop.go.set()
        assert ((await sent)["task"]["status"]["state"], len(shop.worked)) == (COMPLETED, 1)
    await stage.verify()


async def test_an_operators_cancel_reaches_the_run_of_a_blocking_call(stage: Stage):
    async with Shop() as shop:
        sidecar = await started(stage, shop)
        sent = asyncio.ensure_future(stage.rpc(sidecar, "SendMessage", message("hold")))
        await wait_for(lambda: shop.worked)
        assert (await order(stage, sidecar, "cancel", *await stage.task_ids()))[0] == 0
        states = [task["status"]["state"] for task in ((await sent)["task"], *shop.tasks.values())]
        assert states == [CANCELED] * 2


async def test_an_authenticated_caller_reaches_no_other_callers_task_by_any_route(stage: Stage):
    async with Shop() as shop:
        sidecar = await started(stage, shop, auth__mode="header", auth__trusted_proxies="127.0.0.1")

        def user(name):
            return lambda _: {"X-Forwarded-User": name}

        task, _ = last_of(await call(stage, sidecar, "SendMessage", message("ask"), user("ada")))
        for name, is_shown in (("eve", False), ("ada", True)):
            responses = [
                await call(stage, sidecar, "GetTask", {"id": task}, user(name)),
                await call(stage, sidecar, "shop/receipt", {"taskId": task}, user(name)),
                await call(stage, sidecar, "ListTasks", {}, user(name)),
                await stage.web.get(f"{sidecar.url}/receipts/{task}", headers={"X-Forwarded-User": name}),
                await call(stage, sidecar, "SendMessage", message("yes", taskId=task), user(name)),
            ]
            shown = [each.is_success and task in each.text and "error" not in each.json() for each in responses]
            assert shown == [is_shown] * 5
        assert len(shop.worked) == 2


async def test_a_frame_that_is_not_json_is_passed_on_and_noted(stage: Stage):
    async def garbles(exchange):
        async def event(result, original=exchange.event):
            await original(result)
            if "task" in result:
                await exchange.chunk(b'data: {"statusUpdate": oops}\n\n')

        exchange.event = event
        task = {"id": "t1", "contextId": "c", "status": {"state": WORKING}}
        await stream({"task": task}, {"task": task | {"status": {"state": COMPLETED}}})(exchange)

    async with RawAgent(garbles) as agent:
        sidecar = await started(stage, agent, agent__streams_everything=True)
        response = await call(stage, sidecar, "SendStreamingMessage", message("go"))
        assert "oops" in response.text
        assert (await stage.handoff("t1")).bound["unparsed"]
