"""The rules of docs/reference/replay.md, with traffic that is not one simple task at a time."""

import asyncio
import base64
import gzip
import json
import random
import uuid
from collections import Counter, defaultdict
from contextlib import nullcontext, suppress
from functools import partial

import httpx
import jwt
import pytest
import pytest_asyncio

from bridge.calls.identity.attribution import run_token
from bridge.lifecycle.handoff import Handoff
from sidecar.ops import inspect, tasks
from tests.integration.support.puppet import Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.replay_world import World
from tests.integration.support.scripted import INPUT_REQUIRED
from tests.integration.support.stage import message, staged, wait_for
from tests.matrix import matrix

pytestmark = pytest.mark.asyncio(loop_scope="module")

CHAT = "/llm/chat/completions"


class Scriptable(Upstream):
    """Answers with ``script`` while a test has set one."""

    script = None

    async def __call__(self, exchange):
        if self.script is None:
            return await super().__call__(exchange)
        self.calls.append(exchange)
        return await self.script(exchange)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    async with (
        staged(tmp_path_factory.mktemp("rules")) as stage,
        RawAgent(upstream := Scriptable()) as server,
        puppet_behind_sidecar(stage, server.url, takeover__attempts_max=50) as (puppet, sidecar),
    ):
        await stage.ready()
        yield World(stage, sidecar, puppet, upstream)
        await stage.verify()


@pytest.fixture
def world(shared):
    shared.upstream.calls.clear()
    shared.upstream.go.clear()
    shared.upstream.script = None
    shared.puppet.runs.clear()
    return shared


def tagged(run, **headers):
    return {"dhp-run": run.headers["dhp-run"]} | {name.replace("_", "-"): each for name, each in headers.items()}


def fresh(run, **values):
    return tagged(run, dhp_fresh=base64.urlsafe_b64encode(json.dumps(values).encode()).decode().rstrip("="))


def streaming(world, run, path=CHAT, **body):
    body = {"model": "m", "messages": [], "stream": True, **body}
    return world.puppet.web.stream("POST", world.puppet.proxy + path, json=body, headers=tagged(run))


async def resolve(world, task, result=None):
    """Resolves a task's review of one effect: as done if it has a result. Returns the review and the next run."""
    review = (await world.reaches(task, "review")).review
    [step] = [each["step"] for each in review["effects"]]
    await world.order(task, "resolve", **({"done": {step: result}} if result else {"not_done": [step]}))
    return review, await world.puppet.next_run()


# --- 1. An effect never happens twice ----------------------------------------------------------------------------


async def test_an_effect_of_unknown_origin_stops_the_rerun_of_every_task_that_may_have_made_it(world):
    (one, first), (two, second) = await world.begin(), await world.begin()
    assert (await first.call("/shop/pay", {"amount": 5}, headers={})).status_code == 200
    first.crash()
    second.crash()
    await world.reaches(one, "review")
    assert ", for this task)" in await world.printed(tasks.list_reviews)
    review, first = await resolve(world, one, {"receipt": 1})
    _, second = await resolve(world, two)
    assert review["reason"] == "unknown_origin"
    assert (await first.call("/shop/pay", {"amount": 5}, headers={})).json() == {"receipt": 1}
    assert (await second.call("/shop/pay", {"amount": 7}, headers={})).status_code == 200
    assert [each.rpc["amount"] for each in world.upstream.calls] == [5, 7]
    await world.finish(one, first)
    await world.finish(two, second)


async def test_an_effect_that_is_done_in_two_journals_answers_one_call(world):
    (one, first), (two, second) = await world.begin(), await world.begin()
    await first.call("/shop/pay", {"amount": 5}, headers={})
    first.crash()
    second.crash()
    runs = [(await resolve(world, task, {"receipt": 1}))[1] for task in (one, two)]
    answers = [(await each.call("/shop/pay", {"amount": 5}, headers={})).json() for each in runs]
    assert (answers.count({"receipt": 1}), len(world.upstream.calls)) == (1, 2)
    await world.finish(one, runs[0])
    await world.finish(two, runs[1])


@pytest.mark.parametrize(("path", "body"), [("/search/query", {}), ("/shop/pay", {"do": [429]})])
async def test_an_effect_of_unknown_origin_that_cannot_repeat_needs_no_review(world, path, body):
    (one, first), (two, second) = await world.begin(), await world.begin()
    await first.call(path, body, headers={})
    await world.finish(one, await world.again(first))
    await world.finish(two, second)


async def test_an_untagged_effect_that_a_rerun_has_recorded_is_held_beside_another_task(world):
    one, first = await world.begin()
    paid = await first.call("/shop/pay", {"amount": 5}, headers={})
    first = await world.again(first)
    two, _ = await world.begin()
    assert (await first.call("/shop/pay", {"amount": 5}, headers={})).json()["error"]["code"] == "in_review"
    [held] = (await world.reaches(one, "review")).review["effects"]
    await world.order(one, "resolve", done={held["step"]: None})
    first = await world.puppet.next_run()
    _, second = await resolve(world, two)
    assert (await first.call("/shop/pay", {"amount": 5}, headers={})).content == paid.content
    assert len(world.upstream.calls) == 1
    await world.finish(one, first)
    await world.finish(two, second)


async def test_one_tasks_review_does_not_let_anothers_recorded_effect_repeat(world):
    one, first = await world.begin()
    await first.call("/shop/pay", {"amount": 5}, headers={})
    two, second = await world.begin()
    await first.call("/shop/pay", {"amount": 5}, headers={})
    first.crash()
    second.crash()
    _, first = await resolve(world, one, {"receipt": 2})
    await resolve(world, two)
    assert (await first.call("/shop/pay", {"amount": 5}, headers={})).status_code == 409
    assert len(world.upstream.calls) == 2
    for task in (one, two):
        await world.order(task, "cancel")


async def test_an_effect_with_a_finished_runs_token_is_not_repeated(world):
    one, worker = await world.begin()
    await world.finish(one, worker)
    two, run = await world.begin()
    answer = await worker.ask("a prompt of the second task")
    assert (await worker.call("/shop/pay", {})).status_code == 200
    run.crash()
    _, run = await resolve(world, two, {"receipt": 1})
    assert (await worker.ask("a prompt of the second task")).content == answer.content
    assert (await worker.call("/shop/pay", {})).json() == {"receipt": 1}
    await world.finish(two, run)


async def test_an_effect_between_turns_lets_its_own_run_make_an_equal_one_but_stops_a_rerun(world):
    task, run = await world.begin()
    await run.finish(INPUT_REQUIRED)
    await world.reaches(task, "suspended")
    assert (await run.call("/shop/pay", {})).status_code == 200
    world.stage.stream(world.sidecar, "SendStreamingMessage", message("go on", taskId=task))
    run = await world.puppet.next_run()
    assert (await run.call("/shop/pay", {})).status_code == 200
    run.crash()
    assert (await world.reaches(task, "review")).review["reason"] == "unknown_origin"
    assert len({*world.upstream.idempotency_keys()}) == len(world.upstream.calls) == 2
    await world.order(task, "cancel")


async def test_an_effect_after_the_end_of_a_turn_is_not_repeated(world):
    task, run = await world.begin()
    await run.finish(INPUT_REQUIRED)
    await world.reaches(task, "suspended")
    assert (await run.call("/shop/pay", {})).status_code == 200
    world.puppet.runs.clear()
    world.stage.stream(world.sidecar, "SendStreamingMessage", message("go on", taskId=task))
    assert (await world.reaches(task, "review")).review["reason"] == "unknown_origin"
    await world.order(task, "cancel")


def doubtful(run):
    return {"dhp-run": run.headers["dhp-run"] + "?"}


async def test_an_effect_with_a_doubtful_token_is_not_repeated_by_another_task(world):
    (one, worker), (two, second) = await world.begin(), await world.begin()
    assert (await worker.call("/shop/pay", {"amount": 5}, headers=doubtful(worker))).status_code == 200
    await world.finish(one, worker)
    second.crash()
    review, second = await resolve(world, two, {"receipt": 1})
    assert review["reason"] == "unknown_origin"
    assert (await second.call("/shop/pay", {"amount": 5}, headers=doubtful(second))).json() == {"receipt": 1}
    assert len(world.upstream.calls) == 1
    await world.finish(two, second)


async def test_a_doubtful_token_counts_for_a_lone_run_its_own_message_and_its_recordings(world):
    one, first = await world.begin("the first invoice")
    bodies = [{"amount": 5}, {"for": "the first invoice"}]
    answers = [(await first.call("/shop/pay", bodies[0], headers=doubtful(first))).content]
    two, second = await world.begin("the second invoice")
    answers.append((await first.call("/shop/pay", bodies[1], headers=doubtful(first))).content)
    first, second = await world.again(first), await world.again(second)
    assert [(await first.call("/shop/pay", each, headers=doubtful(first))).content for each in bodies] == answers
    assert len(world.upstream.calls) == 2
    await world.finish(one, first)
    await world.finish(two, second)


async def test_a_worker_cannot_repeat_one_tasks_effect_under_anothers_doubtful_token(world):
    one, first = await world.begin()
    await first.call("/shop/pay", {"amount": 5}, headers=doubtful(first))
    await world.again(first)
    two, worker = await world.begin()
    assert (await worker.call("/shop/pay", {"amount": 5}, headers=doubtful(worker))).status_code == 409
    assert len(world.upstream.calls) == 1
    for task in (one, two):
        await world.order(task, "cancel")


async def test_a_worker_still_serves_other_tasks_after_its_first_is_canceled(world):
    (one, worker), (two, second) = await world.begin(), await world.begin("the second invoice")
    await world.order(one, "cancel")
    await world.reaches(one, "canceled")
    paid = await worker.call("/shop/pay", {"for": "the second invoice"}, headers=doubtful(worker))
    assert paid.status_code == 200
    second = await world.again(second)
    assert (await second.call("/shop/pay", {"for": "the second invoice"})).content == paid.content
    await world.finish(two, second)


async def test_a_worker_still_serves_other_tasks_after_its_first_is_forgotten(world):
    task, run = await world.begin()
    paid = await run.call("/shop/pay", {"for": "a task"}, headers={"dhp-run": run_token("long ago") + "?"})
    assert paid.status_code == 200
    await world.finish(task, run)


@pytest.mark.parametrize("evidence", ["prompt", "effect"])
async def test_a_token_that_another_tasks_work_carries_is_no_longer_believed(world, evidence):
    (one, worker), (two, second) = await world.begin("the first invoice"), await world.begin("the second invoice")
    if evidence == "prompt":
        await worker.ask("Pay the second invoice.")
    await worker.call("/shop/pay", {"for": "the second invoice"} if evidence == "effect" else {})
    second.crash()
    assert (await world.reaches(two, "review")).review["reason"] == "unknown_origin"
    await world.order(two, "cancel")
    await world.finish(one, worker)


@pytest.mark.parametrize("header", ["idempotency-key", "paypal-request-id", ""])
async def test_every_try_of_a_rerun_has_the_first_key(world, header):
    async def pay(run):
        headers = tagged(run) | ({header: str(uuid.uuid4())} if header else {})
        return (await run.call("/keyed/pay", {"do": [500, 429, 409, 409]}, headers=headers)).status_code

    task, run = await world.begin()
    assert await pay(run) == 500
    run = await world.again(run)
    assert [await pay(run) for _ in range(2)] == [429, 409]
    run = await world.again(run)
    assert [await pay(run) for _ in range(3)] == [429, 409, 200]
    assert len({each.headers[header or "idempotency-key"] for each in world.upstream.calls}) == 1
    await world.finish(task, run)


async def test_a_retry_that_is_turned_away_does_not_prove_that_the_first_try_failed(world):
    task, run = await world.begin()
    assert [(await run.call("/shop/pay", {"do": [500, 429]})).status_code for _ in range(2)] == [500, 429]
    run.crash()
    assert (await world.reaches(task, "review")).review["reason"] == "unknown_effect"
    await world.order(task, "cancel")


def fails_first(*faults):
    """A target whose first answers fail in these ways."""
    left = [*faults]

    async def script(exchange):
        fault = left.pop(0) if left else 200
        if fault == "cut":
            await exchange.head(200, "application/json", Content_Length="99")
            await exchange.write(b'{"id":')
            exchange.writer.close()
        elif fault == "drop":
            exchange.reset()
        else:
            await exchange.answer(json.dumps({"id": str(uuid.uuid4())}).encode(), fault)

    return script


async def try_to_pay(run, path="/shop/pay", **more):
    with suppress(httpx.RemoteProtocolError):
        return await run.call(path, {"amount": 5}, **more)
    return None


def key_pattern(world):
    keys = world.upstream.idempotency_keys()
    return "".join("abcd"[[*dict.fromkeys(keys)].index(each)] for each in keys)


@pytest.mark.parametrize(
    ("path", "faults", "keys"),
    [
        ("/shop/pay", ["drop"], "aa"),
        ("/shop/pay", ["cut"], "aa"),
        ("/shop/pay", [500, 502], "abc"),
        ("/shop/pay", ["drop", 409, 500], "aaab"),
        ("/search/query", ["drop", 500], "aab"),
        ("/keyed/pay", ["drop", 500], "aaa"),
    ],
)
async def test_a_living_agent_retries_and_its_rerun_sends_nothing(world, path, faults, keys):
    world.upstream.script = fails_first(*faults)
    task, run = await world.begin()
    first = [await try_to_pay(run, path) for _ in keys]
    run = await world.again(run)
    again = [await try_to_pay(run, path) for _ in keys]
    assert first[-1].status_code == 200
    assert [each and (each.status_code, each.content) for each in again] == [
        each and (each.status_code, each.content) for each in first
    ]
    assert ((await world.finish(task, run)).sent, key_pattern(world)) == (len(keys), keys)


@pytest.mark.parametrize("fault", ["drop", 500])
async def test_a_librarys_retry_hides_its_first_try_and_a_further_equal_effect_needs_a_review(world, fault):
    world.upstream.script = fails_first(fault)
    task, run = await world.begin()
    _, paid = await try_to_pay(run), await try_to_pay(run, headers=tagged(run, x_stainless_retry_count="1"))
    run = await world.again(run)
    assert (await try_to_pay(run)).content == paid.content
    assert (await try_to_pay(run)).json()["error"]["code"] == "in_review"
    assert len(world.upstream.calls) == 2
    await world.order(task, "cancel")


async def test_a_retry_after_a_replayed_failure_has_the_first_key(world):
    world.upstream.script = fails_first("drop")
    task, run = await world.begin()
    for path in ("/shop/pay", "/shop/alert"):
        await try_to_pay(run, path)
    run = await world.again(run)
    answers = [await try_to_pay(run, path) for path in ("/shop/pay", "/shop/alert", "/shop/pay")]
    assert ([each.status_code for each in answers], key_pattern(world)) == ([502, 200, 200], "aba")
    await world.finish(task, run)


@pytest.mark.parametrize(("fault", "keys"), [("drop", "aab"), (500, "abc")])
async def test_a_retry_in_the_next_turn_gets_its_key_by_the_same_rule(world, fault, keys):
    world.upstream.script = fails_first(fault)
    task, run = await world.begin()
    await try_to_pay(run)
    await run.finish(INPUT_REQUIRED)
    await world.reaches(task, "suspended")
    world.stage.stream(world.sidecar, "SendStreamingMessage", message("try again", taskId=task))
    assert await world.puppet.next_run() is run
    assert [(await try_to_pay(run)).status_code for _ in range(2)] == [200, 200]
    assert key_pattern(world) == keys
    await world.finish(task, run)


async def test_a_retry_of_unknown_origin_keeps_its_key_once(world):
    world.upstream.script = fails_first("drop", 500)
    (one, first), (two, second) = await world.begin(), await world.begin()
    assert [(await try_to_pay(first, headers={})).status_code for _ in range(4)] == [502, 500, 200, 200]
    assert key_pattern(world) == "aabc"
    await world.finish(one, first)
    await world.finish(two, second)


# --- 2. A replayed answer is the one that the agent acted on -----------------------------------------------------


async def test_a_header_tells_two_effects_apart_and_a_request_id_does_not(world):
    async def pay(run, account):
        headers = tagged(run, stripe_account=account, x_request_id=str(uuid.uuid4()), user_agent=run.id)
        return (await run.call("/shop/pay", {}, headers=headers)).content

    task, run = await world.begin()
    first = await pay(run, "a")
    run = await world.again(run)
    assert (await asyncio.gather(pay(run, "b"), pay(run, "a")))[1] == first
    assert [each.headers["stripe-account"] for each in world.upstream.calls] == ["a", "b"]
    await world.finish(task, run)


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["jwt", "oauth"])
async def test_a_renewed_token_matches_and_another_callers_does_not(world, kind):
    async def pay(run, caller):
        token = jwt.encode({"sub": caller, "jti": str(uuid.uuid4())}, "k" * 32)
        if kind == "oauth":
            token = str(uuid.uuid4())
            world.upstream.script = lambda each: each.answer(json.dumps({"access_token": token}).encode())
            await run.call("/shop/oauth/token", {"grant_type": "client_credentials", "client_id": caller})
            world.upstream.script = None
        return await run.call("/shop/pay", {}, headers=tagged(run, authorization=f"Bearer {token}"))

    task, run = await world.begin()
    first = await pay(run, "ann")
    run = await world.again(run)
    assert (await pay(run, "ann")).content == first.content
    run = await world.again(run)
    assert (await pay(run, "bob")).status_code == 409
    assert (await world.reaches(task, "review")).review["effects"][0]["differs"] == ["(credentials)"]
    await world.order(task, "cancel")


async def test_secrets_are_replayed_unchanged_and_stored_only_encrypted(world):
    async def calls(run):
        model = await run.ask("x", headers=tagged(run, authorization="Bearer anything"), reply={"a": "anything!"})
        created = await run.call("/shop/intents", {"reply": {"client_secret": "pi_s3cr3t"}})
        return model.content, created.content, created.headers["set-cookie"]

    task, run = await world.begin()
    first = await calls(run)
    run = await world.again(run)
    assert await calls(run) == first
    assert len(world.upstream.calls) == 2
    await world.finish(task, run)
    exported = await world.printed(inspect.export, task)
    assert [each for each in ("anything", "s3cr3t", "cookie-from-the-shop") if each in exported] == []


@pytest.mark.parametrize(("path", "body"), [(CHAT, {"model": "m", "messages": []}), ("/shop/pay", {})])
async def test_the_rerun_gets_the_answer_of_a_librarys_retry_and_not_the_late_one(world, path, body):
    body = body | {"do": ["hang"]}
    task, run = await world.begin()
    given_up = asyncio.ensure_future(run.call(path, body))
    await wait_for(lambda: world.upstream.calls)
    given_up.cancel()
    await asyncio.wait([given_up])
    acted_on = await run.call(path, body, headers=tagged(run, x_stainless_retry_count="1"))
    world.upstream.go.set()
    run = await world.again(run)
    assert (await run.call(path, body)).content == acted_on.content
    assert (await run.call("/shop/pay", {"next": 1})).status_code == 200
    assert len(set(world.upstream.idempotency_keys()[:-1])) <= 1
    await world.finish(task, run)


async def test_ids_that_an_answer_echoes_are_those_of_the_new_request(world):
    async def echo(exchange):
        request_id = exchange.headers["x-request-id"]
        body = gzip.compress(exchange.frame({"request": request_id}))
        await exchange.head(200, "application/json", X_Request_Id=request_id, Content_Encoding="gzip")
        await exchange.chunk(body)
        await exchange.end()

    async def call(run):
        body = {"jsonrpc": "2.0", "id": run.id, "method": "transfer"}
        answer = await run.call("/shop/rpc", body, headers=tagged(run, x_request_id="r" + run.id))
        assert answer.json() == {"jsonrpc": "2.0", "id": run.id, "result": {"request": "r" + run.id}}
        assert answer.headers["x-request-id"] == "r" + run.id

    world.upstream.script = echo
    task, run = await world.begin()
    await call(run)
    await call(run := await world.again(run))
    assert len(world.upstream.calls) == 1
    await world.finish(task, run)


class Carts:
    """An MCP server that keeps a cart in each session."""

    def __init__(self, **carts):
        self.carts = carts

    async def __call__(self, exchange):
        cart = self.carts.get(exchange.headers["mcp-session-id"])
        if cart is None:
            return await exchange.answer(b"{}", 404)
        if exchange.rpc["method"] == "tools/list":
            tools = [{"name": "add"}, {"name": "show", "annotations": {"readOnlyHint": True}}]
            return await exchange.answer(exchange.frame({"tools": tools}))
        cart += ["book"] * (exchange.rpc["params"]["name"] == "add")
        return await exchange.answer(exchange.frame({"content": cart}))


async def mcp(run, session, tool="", method="tools/call"):
    body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": {"name": tool}}
    return (await run.call("/shop/mcp", body, headers=tagged(run, mcp_session_id=session))).json()


async def test_a_rerun_continues_the_old_mcp_session(world):
    world.upstream.script = Carts(one=[], two=[], three=[])
    task, run = await world.begin()
    for added, session in enumerate(("one", "two", "three"), 1):
        carts = [(await mcp(run, session, "add"))["result"]["content"] for _ in range(added)]
        assert carts[-1] == ["book"] * added
        run = run if session == "three" else await world.again(run)
    await world.finish(task, run)


@pytest.mark.parametrize("first_tool", ["add", "show"])
async def test_a_lost_mcp_session_needs_a_review_unless_it_was_only_read(world, first_tool):
    server = world.upstream.script = Carts(one=[], two=[])
    task, run = await world.begin()
    await mcp(run, "one", method="tools/list")
    await mcp(run, "one", first_tool)
    del server.carts["one"]
    run = await world.again(run)
    await mcp(run, "two", first_tool)
    answer = await mcp(run, "two", "add")
    if first_tool == "add":
        assert answer["error"]["code"] == "in_review"
        review, run = await resolve(world, task)
        assert review["reason"] == "session_lost"
        await mcp(run, "two", first_tool)
        answer = await mcp(run, "two", "add")
    assert answer["result"]["content"] == ["book"]
    await world.finish(task, run)


async def test_a_replayed_list_does_not_overrule_what_the_server_has_said_since(world):
    async def server(exchange):
        await exchange.answer(
            exchange.frame({"tools": [{"name": "show", "annotations": {"readOnlyHint": reads}}]})
        )

    async def listed(headers):
        body = {"jsonrpc": "2.0", "id": 1, "method": "tools/list"}
        return (await run.call("/shop/changing", body, headers=headers)).json()["result"]

    world.upstream.script, reads = server, True
    task, run = await world.begin()
    first = await listed(tagged(run))
    run, reads = await world.again(run), False
    other, its_run = await world.begin()
    assert await listed({}) != first  # as at a process's start
    assert await listed(tagged(run)) == first
    body = {"jsonrpc": "2.0", "id": 2, "method": "tools/call", "params": {"name": "show"}}
    await its_run.call("/shop/changing", body)
    assert len(world.upstream.idempotency_keys()) == 1
    ledger = await world.finish(task, run)
    assert (ledger.sent, ledger.replayed) == (1, 1)
    assert (await world.finish(other, its_run)).sent == 1


async def test_a_list_that_only_the_rerun_asks_for_needs_no_review_of_a_lost_session(world):
    server = world.upstream.script = Carts(one=[], two=[])
    task, run = await world.begin()
    await mcp(run, "one", "add")
    del server.carts["one"]
    run = await world.again(run)
    await mcp(run, "two", "add")
    assert "tools" in (await mcp(run, "two", method="tools/list"))["result"]
    assert (await world.finish(task, run)).missed == 0


async def test_only_values_that_the_hook_saw_generated_may_differ(world):
    async def calls(run, now, reference, due):
        headers = fresh(run, ids={"site": reference}, varying=[now])
        prompt = await run.ask(f"It is {now}; reference {reference}; due {due}.", headers=headers)
        return prompt, await run.call("/shop/pay", {"at": now, "reference": reference}, headers=headers)

    reference = str(uuid.uuid4())
    task, run = await world.begin()
    await calls(run, "10:00:01", reference, "2027-01-01")
    run = await world.again(run)
    assert run.headers["dhp-rerun"] == "1"
    replayed = await calls(run, "10:00:09", reference, "2027-01-01")
    assert ["dhp-replayed" in each.headers for each in replayed] == [True, True]
    run = await world.again(run)
    prompt, payment = await calls(run, "10:00:17", str(uuid.uuid4()), "2027-01-02")
    assert ("dhp-replayed" in prompt.headers, payment.status_code) == (False, 409)
    assert reference not in await world.printed(inspect.export, task)
    await world.order(task, "cancel")


# --- 3. Without a kill, the agent cannot tell that the proxy is there --------------------------------------------


async def test_a_stream_is_never_held_back_while_its_upstream_is_silent(world):
    events = [{"choices": [{"index": each, "finish_reason": "stop"}]} for each in (0, 1)]
    events.append({"choices": [], "usage": {"prompt_tokens": 2, "completion_tokens": 3}})
    pieces = [*(b"data: %b\n\n" % json.dumps(each).encode() for each in events), b"data: [DONE]\n\n"]
    turn = asyncio.Semaphore(0)

    async def slowly(exchange):
        await exchange.head()
        for piece in [*pieces, b""]:
            await turn.acquire()
            await exchange.chunk(piece)

    world.upstream.script = slowly
    task, run = await world.begin()
    async with streaming(world, run, n=2) as answer:
        chunks = answer.aiter_raw()
        for piece in pieces:
            turn.release()
            assert await anext(chunks) == piece
    run = await world.again(run)
    async with streaming(world, run, n=2) as answer:
        assert await answer.aread() == b"".join(pieces)
    calls = await world.finish(task, run)
    assert (calls.sent, calls.recorded, calls.tokens) == (1, 1, 5)


@pytest.mark.parametrize("resumed_by", ["agent", "sidecar"])
async def test_an_mcp_stream_that_is_resumed_is_one_call(world, resumed_by):
    async def server(exchange):
        if "x-busy" in exchange.headers:
            await exchange.answer(b"", 503)
            return
        await exchange.head()
        if exchange.method == "POST":
            await exchange.chunk(b"id: e1\ndata:\n\n")
        elif exchange.headers["last-event-id"] == "e1":
            await exchange.chunk(b'id: e2\ndata: {"jsonrpc":"2.0","id":1,"result":{"content":["paid"]}}\n\n')
        await exchange.end()

    body = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "pay"}}
    world.upstream.script = server
    task, run = await world.begin()
    assert (await run.call("/shop/mcp", body)).content == b"id: e1\ndata:\n\n"
    await run.call("/shop/mcp", method="GET", headers={"last-event-id": "e1", "x-busy": "1"})
    if resumed_by == "agent":
        assert b"paid" in (await run.call("/shop/mcp", method="GET", headers={"last-event-id": "e1"})).content
    run = await world.again(run)
    assert b"paid" in (await run.call("/shop/mcp", body)).content
    assert [each.method for each in world.upstream.calls] == ["POST", "GET", "GET"]
    await world.finish(task, run)


# --- 4. A review is asked for only when nobody can know ----------------------------------------------------------


@pytest.mark.parametrize("dies", [True, False])
async def test_a_stream_is_finished_for_a_dead_agent_and_closed_for_a_living_one(world, dies):
    closed = asyncio.Event()

    async def server(exchange):
        await exchange.head()
        try:
            for _ in range(30 if dies else 3000):
                await exchange.chunk(b'data: {"choices":[{"delta":{"content":"a"}}]}\n\n')
                await asyncio.sleep(0.1)
            await exchange.chunk(b"data: [DONE]\n\n")
            await exchange.end()
        finally:
            closed.set()

    world.upstream.script = server
    task, run = await world.begin()
    async with streaming(world, run) as answer:
        await anext(chunks := answer.aiter_raw())
        if dies:
            run.crash()
        await chunks.aclose()
    if dies:
        run = await world.puppet.next_run()
        async with streaming(world, run) as answer:
            assert (await answer.aread()).count(b"content") == 30
    else:
        await asyncio.wait_for(closed.wait(), 20)
    assert (await world.finish(task, run)).sent == 1


async def test_a_review_does_not_wait_for_a_read_that_never_ends(world):
    async def endless(exchange):
        await exchange.head()
        await asyncio.Event().wait()

    world.upstream.script = endless
    task, run = await world.begin()
    reading = asyncio.ensure_future(run.call("/shop/events", method="GET"))
    await wait_for(lambda: world.upstream.calls)
    world.upstream.script = None
    await run.call("/shop/pay", {"do": ["drop"]})
    run.crash()
    await world.reaches(task, "review")
    reading.cancel()
    await world.order(task, "cancel")


async def test_a_cancel_does_not_wait_for_the_calls_of_a_dead_agent(world):
    task, run = await world.begin()
    paying = asyncio.ensure_future(run.call("/shop/pay", {"do": ["hang"]}))
    await wait_for(lambda: world.upstream.calls)
    paying.cancel()
    run.crash()
    await world.order(task, "cancel")
    await world.reaches(task, "canceled")


# --- Any order of calls, retries and kills -----------------------------------------------------------------------


class Bank:
    """Fails at random. Only its path ``/keyed`` honours idempotency keys, and so may fail after it has charged."""

    def __init__(self, dice):
        self.dice, self.receipts, self.by_key, self.serving = dice, [], {}, set()

    async def __call__(self, exchange):
        key, is_keyed = exchange.headers.get("idempotency-key"), exchange.path == "/keyed"
        fault = self.dice.choice([None, None, None, 429, 503, *([409, 500] if is_keyed else [])])
        if fault in (None, 500) and not (is_keyed and key in self.by_key):
            request = [exchange.path, exchange.headers["account"], exchange.rpc["amount"]]
            self.receipts.append({"request": request, "number": len(self.receipts)})
            self.by_key[key] = self.receipts[-1]
        self.serving.add(exchange.headers["account"])
        await asyncio.sleep(self.dice.choice([0, 0, 0.02, 0.1]))
        self.serving.discard(exchange.headers["account"])
        await exchange.answer(b"{}" if fault else json.dumps(self.by_key[key]).encode(), fault or 200)

    def has_received(self, payments):
        """Whether the payment of each account has ended, or is being served."""
        return all(each.done() or account in self.serving for account, each in payments.items())


async def pay_until_answered(run, request, answers):
    path, account, amount = request
    headers = {"account": account} | ({} if path == "/untagged" else tagged(run))
    while True:
        own_key = {"idempotency-key": f"{run.id}{id(request)}"} if amount % 2 else {}
        route = "/keyed" if path == "/keyed" else "/shop"
        answer = await run.call(route + path, {"amount": amount}, headers=headers | own_key)
        if answer.status_code == 200:
            assert answer.json()["request"] == request
            return answers.append(answer.json()["number"])
        assert answer.json() == {}


async def pay_in_turn(run, request, answers, turns):
    """Equal calls to ``/once`` take turns: at a kill, one can look like a retry and need a review."""
    async with turns[run.id, *request] if request[0] == "/once" else nullcontext():
        await pay_until_answered(run, request, answers)


@pytest.mark.parametrize("seed", matrix(range(6), ci=range(3)))
async def test_no_order_of_calls_retries_and_kills_repeats_an_effect_or_crosses_an_answer(world, seed):
    dice = random.Random(seed)
    bank = world.upstream.script = Bank(dice)
    begun = [await world.begin(name) for name in "ab"]
    runs = dict(begun)
    programs = {
        task: [[dice.choice(["/keyed", "/once"]), dice.choice("xy"), dice.randrange(2)] for _ in range(6)]
        + [["/untagged", task, 0]] * (seed % 2)
        for task in runs
    }

    async def next_run(task):
        """Answers a review as an operator would who has looked at the bank."""

        async def has_moved_on():
            handoff = Handoff.fold(task, await world.stage.journal(task))
            return handoff if handoff.review or handoff.attempts > attempts[task] else None

        handoff = await wait_for(has_moved_on)
        if handoff.review:
            assert handoff.review["reason"] in ("unknown_origin", "unknown_effect")
            assert seed % 2, "only an untagged effect needs a review"
            found = {each["step"]: bank.by_key.get(each["key"]) for each in handoff.review["effects"]}
            done = {step: each for step, each in found.items() if each and each["request"][1] == task}
            await world.order(task, "resolve", done=done, not_done=[*found.keys() - done])
        attempts[task] += 1
        return await world.puppet.next_run()

    attempts, seen = dict.fromkeys(runs, 1), {task: set() for task in runs}
    for kills_left in (2, 1, 0):
        answers = {task: [] for task in runs}
        calls = [(task, each) for task, program in programs.items() for each in program]
        dice.shuffle(calls)
        turns = defaultdict(asyncio.Lock)
        work = [asyncio.ensure_future(pay_in_turn(runs[task], each, answers[task], turns)) for task, each in calls]
        untagged = {task: job for (task, each), job in zip(calls, work, strict=True) if each[0] == "/untagged"}
        bank.serving.clear()
        await asyncio.wait(work, timeout=dice.uniform(0, 0.2) if kills_left else None)
        # The runs die one by one, so an untagged call that is still on its way would count as the survivor's.
        await wait_for(partial(bank.has_received, untagged))
        done = [each for each in work if not each.cancel()]
        await asyncio.gather(*done, asyncio.wait(work))
        for task, run in [*runs.items()]:
            seen[task].update(answers[task])
            if kills_left:
                run.crash()
                runs[task] = await next_run(task)
    wanted = Counter(tuple(each) for program in programs.values() for each in program)
    assert Counter(tuple(each["request"]) for each in bank.receipts) == wanted
    assert {task: set(each) for task, each in answers.items()} == seen
    assert sorted(each for task in runs for each in answers[task]) == [*range(len(bank.receipts))]
    for task, run in runs.items():
        await world.finish(task, run)


# --- A re-run that takes another path ----------------------------------------------------------------------------


async def test_no_effect_is_sent_to_any_target_while_an_earlier_one_is_unused(world):
    task, run = await world.begin()
    await run.call("/shop/pay", {})
    run = await world.again(run)
    assert (await run.call("/keyed/pay", {})).json()["error"]["code"] == "in_review"
    await world.reaches(task, "review")
    assert "(POST shop/pay)" in (await world.printed(tasks.list_reviews)).partition("has skipped")[2]
    review, run = await resolve(world, task)
    assert (review["reason"], (await run.call("/keyed/pay", {})).status_code) == ("diverged", 200)
    assert (await world.finish(task, run)).sent == 2


@pytest.mark.sampled
@pytest.mark.parametrize("state", ["TASK_STATE_COMPLETED", INPUT_REQUIRED])
async def test_no_turn_ends_without_its_effect_until_an_operator_lets_it(world, state):
    task, run = await world.begin()
    await run.call("/shop/refund", {})
    await (await world.again(run)).finish(state)
    [effect] = (await world.reaches(task, "review")).review["effects"]
    assert f"whose re-run has left out {effect['call']})" in await world.printed(tasks.list_reviews)
    await world.order(task, "resolve", done={effect["step"]: None})
    await world.finish(task, await world.puppet.next_run())


async def test_no_effect_is_sent_before_an_answered_question_is_asked_again(world):
    task, run = await world.begin()
    await run.finish(INPUT_REQUIRED)
    await world.reaches(task, "suspended")
    world.stage.stream(world.sidecar, "SendStreamingMessage", message("no", taskId=task))
    run = await world.again(await world.puppet.next_run())
    assert (await run.call("/shop/pay", {})).json()["error"]["code"] == "in_review"
    assert not world.upstream.calls
    await world.order(task, "cancel")


async def test_a_prompt_that_quotes_another_task_never_enters_that_tasks_journal(world):
    (one, first), (two, second) = await world.begin("the first invoice"), await world.begin("the second invoice")
    assert (await first.ask("Compare it with the second invoice.", headers=tagged(first))).status_code == 200
    await world.finish(one, first)
    assert await world.finish(two, second) is None


@pytest.mark.parametrize("method", ["resources/read", "tasks/get", "prompts/get"])
async def test_what_an_mcp_client_reads_is_replayed(world, method):
    task, run = await world.begin()
    first = await mcp(run, "one", method=method)
    run = await world.again(run)
    assert (await mcp(run, "two", method=method), len(world.upstream.calls)) == (first, 1)
    await world.finish(task, run)


async def test_a_replayed_tool_uses_up_the_model_call_that_it_asked_for(world):
    task, run = await world.begin()
    tool = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "plan"}, "do": ["hang"]}
    calling = asyncio.ensure_future(run.call("/shop/mcp", tool, headers=tagged(run, mcp_session_id="one")))
    await wait_for(lambda: world.upstream.calls)
    sampled = await run.ask("a joke")
    answer = {"jsonrpc": "2.0", "id": 0, "result": {"role": "assistant"}}
    await run.call("/shop/mcp", answer, headers=tagged(run, mcp_session_id="one"))
    world.upstream.go.set()
    await calling
    run = await world.again(run)
    assert "dhp-replayed" in (await run.call("/shop/mcp", tool, headers=tagged(run, mcp_session_id="two"))).headers
    assert (await run.ask("a joke")).content != sampled.content
    assert (await world.finish(task, run)).missed == 0


async def test_a_single_use_code_is_exchanged_once_and_stored_only_encrypted(world):
    grant = {"grant_type": "authorization_code", "code": "c0de-once", "reply": {"value": "t0ken-for-ann"}}
    task, run = await world.begin()
    first = await run.call("/shop/oauth/token", grant)
    run = await world.again(run)
    assert ((await run.call("/shop/oauth/token", grant)).content, len(world.upstream.calls)) == (first.content, 1)
    await world.finish(task, run)
    exported = await world.printed(inspect.export, task)
    assert [each for each in ("c0de-once", "t0ken-for-ann") if each in exported] == []
