"""The README's compose lines under Docker and podman: conversations go through restarts of the engine."""

import asyncio
import json
import random
import secrets
import time
from pathlib import Path

import pytest

from sidecar.testing.processes import free_port, wait_for
from tests.container.engine import IMAGES
from tests.container.recipe import STEP_S, TURN_S, compose_lines, project_of, report, text_of, with_settings

pytestmark = pytest.mark.timeout(3600)

SERVICES = ("sidecar", "agent", "")
KILLS = ("power cut", "daemon killed")
BOTH_ORDERS = (("agent", "sidecar"), ("sidecar", "agent"))


def answer_review(project, world, task, order):
    """Answers as an operator who has looked the effect up. Returns its step."""
    reviews = map(json.loads, project.sidecar("review", "list", "--json").splitlines())
    [review] = (each for each in reviews if each["task"] == task)
    [effect] = review["effects"]
    step = {"POST": "payment", "RUN": "command", "SMTP": "mail", "SQL": "insert"}[effect["call"].split()[0]]
    if not world.counts(order)[step]:
        answer = ["--not-done", effect["step"]]
    elif step == "payment":
        answer = ["--done", f"{effect['step']}={json.dumps({'receipt': world.answers[step, order][0]})}"]
    else:
        answer = ["--done", effect["step"]]
    project.sidecar("review", "resolve", task, "--review", str(review["number"]), *answer)
    return step


async def go_through(project, world, faults, conversations, orders):
    """Each conversation takes one turn for each fault. Returns the reviews, as pairs of a fault and a step."""
    contexts = {secrets.token_hex(4): [] for _ in range(conversations)}
    reviews, chance = [], random.Random(7)
    world.pause = lambda: time.sleep(random.uniform(0, STEP_S))

    async def turn(context, number, fault, struck):
        order = f"{context}-{number}"
        await asyncio.sleep(chance.uniform(0, STEP_S))
        task = await project.send(order, context)
        await struck.wait()
        while (task := await project.outcome(task))["status"]["state"] == "TASK_STATE_WORKING":
            reviews.append((fault, await asyncio.to_thread(answer_review, project, world, task["id"], order)))
        assert task["status"]["state"] == "TASK_STATE_COMPLETED", (fault, task)
        plan, receipt, summary = world.last_answers(order, "plan", "payment", "summary")
        assert (text_of(task), world.prompts[order]) == (plan + receipt + summary, [*contexts[context], plan])
        contexts[context] += [plan, summary]
        counts = world.counts(order)
        paid_again = [step for step in ("plan", "summary") if counts.pop(step) > 1]
        assert (set(counts.values()), fault in KILLS or not paid_again) == ({1}, True), (fault, order, counts)

    async def strike(number, fault, struck):
        turns = [f"{each}-{number}" for each in contexts]
        await wait_for(lambda: sum(bool(world.answers["plan", each]) for each in turns) > len(turns) / 2, TURN_S)
        await asyncio.sleep(chance.uniform(0, 2 * STEP_S))
        await asyncio.to_thread(project.strike, fault, orders[number % len(orders)])
        struck.set()

    for number, fault in enumerate(faults):
        struck, began = asyncio.Event(), time.monotonic()
        await asyncio.gather(
            strike(number, fault, struck), *(turn(each, number, fault, struck) for each in contexts)
        )
        report(f"{fault or 'all'}: {time.monotonic() - began:.0f} s, {len(reviews)} reviews so far")
    return reviews


@pytest.mark.parametrize(
    ("host", "faults", "conversations"),
    [
        pytest.param("docker", ["daemon", "daemon", "power cut"], 3, id="few"),
        pytest.param("docker", [*KILLS, *reversed(KILLS), *SERVICES], 10, id="kills", marks=pytest.mark.matrix),
        pytest.param("docker", ["daemon"] * 20, 10, id="docker", marks=pytest.mark.matrix),
        pytest.param("podman", ["daemon"] * 20, 10, id="podman", marks=pytest.mark.matrix),
    ],
    indirect=["host"],
)
async def test_no_task_fails_and_only_a_power_cut_needs_reviews(host, shop, tmp_path, faults, conversations):
    world, image = shop
    lines, first = compose_lines(), ()
    if host.cli == "podman":  # with this line, it would never start the agent first
        lines, first = lines.replace("    depends_on: [sidecar]\n", ""), ["sidecar"]
    with project_of(host, tmp_path, image, world.env | {"PORT": free_port()}, lines, first) as project:
        reviews = await go_through(project, world, faults, conversations, BOTH_ORDERS)
    report(reviews)
    assert {fault for fault, _ in reviews} <= {"power cut"}


@pytest.mark.matrix
@pytest.mark.parametrize("host", ["docker"], indirect=True)
async def test_the_lines_of_0_6_0_keep_working(host, shop, tmp_path):
    world, image = shop
    lines = Path(__file__).with_name("compose_0_6_0.yml").read_text()
    with project_of(host, tmp_path, image, world.env | {"PORT": free_port()}, lines) as project:
        assert await go_through(project, world, ["pod", *SERVICES], 3, [()]) == []


@pytest.mark.matrix
@pytest.mark.parametrize("host", ["docker"], indirect=True)
async def test_a_model_in_the_same_file_stops_too_and_the_task_completes(engine, host, tmp_path):
    host.load(engine, IMAGES["agent"], IMAGES["examples"])
    provider = {
        "image": IMAGES["examples"], "command": "python -m examples.provider --host 0.0.0.0 --pace 0.2",
        "init": True, "restart": "always",
    }  # fmt: skip
    env = {"OPENAI_BASE_URL": "http://provider:9190/v1", "BILLING_URL": "http://provider:9190"}
    lines = with_settings(compose_lines(), "provider", **provider)
    with project_of(host, tmp_path, IMAGES["agent"], env, lines) as project:
        for fault in ("daemon", "daemon killed"):
            task = await project.send(f"Check the open orders, {fault}.", secrets.token_hex(4))

            async def has_begun(task=task):
                return "(1)" in text_of(await project.call("GetTask", id=task["id"]))

            await wait_for(has_begun, TURN_S)
            await asyncio.to_thread(project.strike, fault)
            task = await project.outcome(task)
            assert (task["status"]["state"], "(6)" in text_of(task)) == ("TASK_STATE_COMPLETED", True), task
