"""Recording, replay, effects and attribution at one sidecar, whose agent loses runs when a test says so."""

from __future__ import annotations

import asyncio
import json
import uuid

import pytest
import pytest_asyncio

from sidecar.ops import evidence, inspect, tasks
from tests.integration.support.puppet import Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.replay_world import World
from tests.integration.support.stage import staged, wait_for

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    options = {
        "record__masks": "uuid,Time,n{1,2}o\\d",
        "record__max_tokens": 100,
        "record__answer_bytes_max": 4096,
    }
    async with (
        staged(tmp_path_factory.mktemp("replay")) as stage,
        RawAgent(upstream := Upstream()) as server,
        puppet_behind_sidecar(stage, server.url, **options) as (puppet, sidecar),
    ):
        await stage.ready()
        yield World(stage, sidecar, puppet, upstream)
        await stage.verify()


@pytest.fixture
def world(shared):
    shared.upstream.calls.clear()
    shared.upstream.go.clear()
    shared.puppet.runs.clear()  # so that no test's zombie is the next one's
    return shared


async def test_a_rerun_gets_recorded_answers_in_order_and_then_goes_live(world):
    async def calls(run):
        first, second = await run.ask("same"), await run.ask("same")
        others = await asyncio.gather(
            run.ask("streamed", stream=True), run.call("/shop/stock?b=2&a=1", method="GET")
        )
        return [each.content for each in (first, second, *others, await run.call("/shop/pay", {"sum": 5}))]

    task, run = await world.begin()
    recorded = await calls(run)
    run = await world.again(run)
    assert await calls(run) == recorded
    assert len(set(recorded)) == len(world.upstream.calls) == 5
    assert (await run.call("/shop/pay", {"sum": 5})).content not in recorded  # a deliberate repeat
    assert len(set(world.upstream.idempotency_keys())) == 2
    await world.finish(task, run)
    assert "6 sent, 6 recorded, 5 replayed, 0 missed; tokens: 20 spent, 20 saved" in await world.printed(
        inspect.show, task
    )
    effects = json.loads(await world.printed(evidence.evidence, task))["calls"]["effects"]
    assert [(each["key"], each["status"]) for each in effects] == [
        (key, 200) for key in world.upstream.idempotency_keys()
    ]


async def test_no_credential_is_stored_and_erasure_removes_the_answers(world):
    async def calls(run, secret):
        headers = {"dhp-run": run.headers["dhp-run"], "authorization": f"Bearer {secret}", "x-api-key": secret}
        body = {"contents": [], "api_key": secret}
        model = await run.call(f"/llm/models/m:generateContent?key={secret}", body, headers=headers)
        return model, await run.call("/shop/bot12:PathS3cr3t/send?token=query-s3cr3t", {"pin": "body-s3cr3t"})

    task, run = await world.begin()
    first, paid = await calls(run, "sk-first-s3cr3t")
    assert first.json()["echo"] == "Bearer sk-first-s3cr3t"
    assert "dhp-run" not in world.upstream.calls[0].headers
    await run.call("/shop/login", method="GET", body={"reply": {"access_token": "issued-s3cr3t"}})
    run = await world.again(run)
    assert [each.content for each in await calls(run, "sk-other-s3cr3t")] == [first.content, paid.content]
    await world.finish(task, run)
    exported, answer = await world.printed(inspect.export, task), paid.json()["text"]
    assert answer in exported
    for secret in ("s3cr3t", "cookie-from-the-shop"):
        assert secret not in (exported + "".join(world.sidecar.lines())).lower()
    await world.order(task, "erase")
    assert answer not in await world.printed(inspect.export, task)
    assert "content erased" in await world.printed(inspect.show, task)


async def test_a_miss_names_its_paths_and_masks_cover_only_prompts(world):
    def prompt():
        return f"adk-{uuid.uuid4()} at 2026-12-26T10:{uuid.uuid4().int % 50 + 10}:07Z, no{uuid.uuid4().int % 10}"

    task, run = await world.begin()
    masked = await run.ask(prompt())
    await run.ask("rain")
    await run.call(f"/shop/users/{uuid.uuid4()}", method="GET")
    run = await world.again(run)
    assert (await run.ask(prompt())).content == masked.content
    await run.ask("sun", seed=1)
    await run.call(f"/shop/users/{uuid.uuid4()}", method="GET")
    await world.finish(task, run)
    misses = json.loads(await world.printed(inspect.show, task, json=True))["calls"]["misses"]
    assert [each["paths"] for each in misses] == [["$.messages[0].content", "$.seed"], ["(path)"]]
    assert "at $.messages[0].content, $.seed" in await world.printed(inspect.show, task)


@pytest.mark.parametrize("happened", [True, False])
async def test_an_effect_without_an_answer_waits_for_an_operator_before_a_rerun(world, happened):
    task, run = await world.begin()
    assert (await run.call("/shop/pay", {"do": ["drop"]})).status_code == 502
    run.crash()
    [effect] = (await world.reaches(task, "review")).review["effects"]
    step, [key] = effect["step"], world.upstream.idempotency_keys()
    listed = await world.printed(tasks.list_reviews)
    assert all(each in listed for each in ("Did it happen? (POST shop/pay)", key, f"{task} --no {step}"))
    await world.order(task, "resolve", **({"done": {step: {"receipt": 7}}} if happened else {"not_done": [step]}))
    run = await world.puppet.next_run()
    answer = (await run.call("/shop/pay", {"do": ["drop"]})).json()
    assert (answer == {"receipt": 7}) is happened
    assert world.upstream.idempotency_keys() == [key] * (1 if happened else 2)
    await world.finish(task, run)


@pytest.mark.parametrize("retried", [True, False])
async def test_an_effect_that_got_500_may_have_happened(world, retried):
    task, run = await world.begin()
    assert (await run.call("/shop/pay", {"do": [500]})).status_code == 500
    if retried:
        paid = await run.call("/shop/pay", {"do": [500]})
        run = await world.again(run)
        assert (await run.call("/shop/pay", {"do": [500]})).status_code == 500
        assert (await run.call("/shop/pay", {"do": [500]})).content == paid.content
        await world.finish(task, run)
    else:
        run.crash()
        assert (await world.reaches(task, "review")).review["reason"] == "unknown_effect"
        await world.order(task, "cancel")
    assert len(world.upstream.calls) == 1 + retried


async def test_the_answer_to_an_effect_is_recorded_although_its_agent_has_died(world):
    task, run = await world.begin()
    paying = asyncio.ensure_future(run.call("/shop/pay", {"do": ["hang"]}))
    await wait_for(lambda: world.upstream.calls)
    paying.cancel()
    run.crash()
    asyncio.get_running_loop().call_later(0.2, world.upstream.go.set)
    run = await world.puppet.next_run()
    assert "dhp-replayed" in (await run.call("/shop/pay", {"do": ["hang"]})).headers
    await world.finish(task, run)


async def test_a_handover_waits_for_the_effect_in_flight(world):
    task, run = await world.begin()
    paying = asyncio.ensure_future(run.call("/shop/pay", {"do": ["hang"]}))
    await wait_for(lambda: world.upstream.calls)
    asyncio.get_running_loop().call_later(0.3, world.upstream.go.set)
    await world.order(task, "release")
    run = await world.puppet.next_run()
    assert (await run.call("/shop/pay", {"do": ["hang"]})).content == (await paying).content
    await world.finish(task, run)


async def test_an_effect_whose_answer_is_too_large_passes_and_is_not_sent_again(world):
    task, run = await world.begin()
    body = {"reply": {"large": "x" * 100_000}}
    assert len((await run.call("/shop/pay", body)).json()["large"]) == 100_000
    run = await world.again(run)
    assert (await run.call("/shop/pay", body)).json()["error"]["code"] == "in_review"
    assert len(world.upstream.calls) == 1
    await world.order(task, "cancel")


async def test_calls_are_attributed_by_token_then_by_being_alone_then_by_message(world):
    trace = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-00"}
    one, first = await world.begin("the invoice number 1", **trace)
    await first.ask("alone", headers={})
    two, second = await world.begin("the invoice number 12", **trace)
    assert first.headers["traceparent"].endswith("-00")
    await second.ask("by trace")
    await first.ask(
        "by header", headers={"DHP-Run": second.headers["dhp-run"], "traceparent": first.headers["traceparent"]}
    )
    await second.ask("Pay the invoice number 12.", headers={"traceparent": f"00-{'3' * 32}-{'2' * 16}-00"})
    before = await world.stage.metric(world.sidecar, "calls_unattributed")
    for prompt, headers in (
        ("neither", {}),
        ("the invoice number 1, the invoice number 12", {}),
        ("x", {"dhp-run": "?"}),
    ):
        assert (await first.ask(prompt, headers=headers)).status_code == 200
    assert await world.stage.metric(world.sidecar, "calls_unattributed") == before + 3
    assert sum("forwarded unrecorded" in line for line in world.sidecar.lines()) == 1
    assert ((await world.finish(one, first)).recorded, (await world.finish(two, second)).recorded) == (1, 3)
    assert (await first.ask("a title for the finished task")).status_code == 200


async def test_only_one_run_keeps_a_clients_trace(world):
    trace = {"traceparent": f"00-{uuid.uuid4().hex}-{'2' * 16}-01", "tracestate": "a=1"}
    one, first = await world.begin(**trace)
    two, second = await world.begin(**trace)
    assert trace.items() <= first.headers.items()
    assert second.headers["dhp-run"] in second.headers["traceparent"]
    answers = [(await each.ask("same")).content for each in (first, second)]
    old, first, second = first, await world.again(first), await world.again(second)
    assert (await old.ask("same")).json()["error"]["code"] == "fenced"
    assert [(await each.ask("same")).content for each in (first, second)] == answers
    await world.finish(one, first)
    await world.finish(two, second)
    three, third = await world.begin(**trace)  # the first run may still make calls
    assert third.headers["dhp-run"] in third.headers["traceparent"]
    await world.finish(three, third)


async def test_an_old_attempt_is_refused_beside_its_rerun(world):
    task, old = await world.begin()
    run = await world.again(old)
    assert (await old.call("/shop/pay", {})).json()["error"]["code"] == "fenced"
    assert not world.upstream.calls
    assert await world.finish(task, run) is None
