"""The rules of docs/reference/replay.md, with traffic that is not one simple task at a time."""

import asyncio
import json
import random
import uuid
from collections import Counter, defaultdict
from contextlib import nullcontext
from functools import partial

import jwt
import pytest
import pytest_asyncio

from bridge.calls.identity.attribution import run_token
from sidecar.ops import inspect, tasks
from tests.integration.support.puppet import Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.replay_world import World
from tests.integration.support.scripted import INPUT_REQUIRED
from tests.integration.support.stage import message, staged, wait_for
from tests.matrix import matrix

pytestmark = pytest.mark.asyncio(loop_scope="module")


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


async def test_a_worker_still_serves_other_tasks_after_its_first_is_forgotten(world):
    task, run = await world.begin()
    paid = await run.call("/shop/pay", {"for": "a task"}, headers={"dhp-run": run_token("long ago") + "?"})
    assert paid.status_code == 200
    await world.finish(task, run)


# --- 2. A replayed answer is the one that the agent acted on -----------------------------------------------------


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


# --- 3. Without a kill, the agent cannot tell that the proxy is there --------------------------------------------


# --- 4. A review is asked for only when nobody can know ----------------------------------------------------------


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
            handoff = await world.stage.handoff(task)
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


async def test_a_prompt_that_quotes_another_task_never_enters_that_tasks_journal(world):
    (one, first), (two, second) = await world.begin("the first invoice"), await world.begin("the second invoice")
    assert (await first.ask("Compare it with the second invoice.", headers=tagged(first))).status_code == 200
    await world.finish(one, first)
    assert await world.finish(two, second) is None


async def test_a_single_use_code_is_exchanged_once_and_stored_only_encrypted(world):
    grant = {"grant_type": "authorization_code", "code": "c0de-once", "reply": {"value": "t0ken-for-ann"}}
    task, run = await world.begin()
    first = await run.call("/shop/oauth/token", grant)
    run = await world.again(run)
    assert ((await run.call("/shop/oauth/token", grant)).content, len(world.upstream.calls)) == (first.content, 1)
    await world.finish(task, run)
    exported = await world.printed(inspect.export, task)
    assert [each for each in ("c0de-once", "t0ken-for-ann") if each in exported] == []
