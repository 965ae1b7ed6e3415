"""The README's compose lines under Docker: conversations go through restarts of its daemon and of each service."""

import asyncio
import json
import random
import secrets
import signal
import time
from contextlib import closing, contextmanager, suppress

import httpx
import pytest

from bridge.a2a.protocol.extension import REVIEW, URI
from sidecar.testing.processes import free_port, wait_for
from tests.container.daemon import Daemon
from tests.container.engine import IMAGES, NoEngine, run_command
from tests.container.images import Agent
from tests.container.test_readme import compose_lines
from tests.container.world import running_world

pytestmark = pytest.mark.timeout(3600)

HEADERS = {"A2A-Version": "1.0", "A2A-Extensions": URI}  # so that a message may be repeated
TURN_S, STEP_S = 240, 2.0
SERVICES = ("pod", "sidecar", "agent", "")
KILLS = ("power cut", "daemon killed")


def report(*texts):
    print(*texts, sep="\n", flush=True)  # noqa: T201 - shown with -s, or after a failure


def as_in_0_5_0(text):
    text = text.replace("{pod: {condition: service_started, restart: true}}", "[pod]")
    return text.replace("stop_grace_period: 35s, ports", "ports")


@pytest.fixture(scope="module")
def daemon(engine):
    try:
        daemon = Daemon()
    except NoEngine as reason:
        pytest.skip(str(reason))
    with closing(daemon):
        daemon.start()
        daemon.load(engine, IMAGES["sidecar"])
        yield daemon


@pytest.fixture(scope="module")
def shop(engine, daemon, postgres_binaries, tmp_path_factory):
    """A world whose answers take time, and the image of an agent that uses it."""
    directory = tmp_path_factory.mktemp("shop")
    with (
        running_world(directory, daemon.host) as world,
        closing(Agent("python", directory, world.authority.pair.cert)) as agent,
    ):
        world.pause = lambda: time.sleep(random.uniform(0, STEP_S))
        daemon.load(engine, agent.image(engine))
        yield world, agent.image(engine)


class Project:
    """Those lines, in the daemon."""

    def __init__(self, daemon, file, port):
        self._daemon, self._file, self.url = daemon, file, f"http://{daemon.address}:{port}"

    def compose(self, *words):
        return run_command("docker-compose", "-f", str(self._file), *words, timeout_s=180, **self._daemon.env)

    def sidecar(self, *words):
        return self.compose("exec", "-T", "sidecar", "dhp-sidecar", *words)

    def strike(self, fault):
        daemon = self._daemon
        if fault in SERVICES:
            self.compose("restart", *fault.split())
            return
        if fault == "power cut":
            daemon.cut_power()
        else:
            daemon.stop(signal.SIGKILL if fault == "daemon killed" else signal.SIGTERM)
        if fault == "daemon killed":
            time.sleep(2 * STEP_S)  # the containers work on without its name server
        daemon.start()
        errors = daemon.docker("inspect", "--format={{.State.Error}}", *self.compose("ps", "-aq").split()).strip()
        if "cannot join network" in errors:  # moby#50326, and the manual's remedy
            report(errors, self.compose("up", "-d"))

    async def call(self, method, **params):
        """Repeats a request until it is answered, as a client does whose connection breaks."""
        request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}

        async def answer():
            async with httpx.AsyncClient(trust_env=False, timeout=20, headers=HEADERS) as web:
                with suppress(httpx.TransportError, ValueError):
                    if result := (await web.post(f"{self.url}/a2a", json=request)).json().get("result"):
                        return result
            await asyncio.sleep(1)
            return None

        return await wait_for(answer, TURN_S, f"{method} {params}")

    async def send(self, text, context):
        message = {"messageId": text, "contextId": context, "role": "ROLE_USER", "parts": [{"text": text}]}
        return (await self.call("SendMessage", message=message, configuration={"returnImmediately": True}))["task"]

    async def outcome(self, task):
        """Returns the task when it has ended or waits for a review."""
        async with asyncio.timeout(TURN_S):
            while is_working(found := await self.call("GetTask", id=task["id"])):
                await asyncio.sleep(0.5)
        return found


def is_working(task):
    is_open = task["status"]["state"] in ("TASK_STATE_SUBMITTED", "TASK_STATE_WORKING")
    return is_open and not task.get("metadata", {}).get(REVIEW, {}).get("waiting")


def text_of(task):
    return "".join(part["text"] for each in task.get("artifacts", ()) for part in each["parts"])


@contextmanager
def project_of(daemon, directory, image, env, change=str):
    port = free_port()
    text = change(compose_lines("README.md")).replace("127.0.0.1:8470", f"{daemon.address}:{port}")
    text = text.replace("image: dhp-sidecar", f"image: {IMAGES['sidecar']}")
    (directory / "agent.env").write_text("".join(f"{name}='{value}'\n" for name, value in env.items()))
    (directory / "compose.yml").write_text(text.replace("my-agent", f"{image}\n    env_file: agent.env"))
    project = Project(daemon, directory / "compose.yml", port)
    try:
        project.compose("up", "-d")
        yield project
    finally:
        (directory / "compose.log").write_text(project.compose("logs", "-t"))
        report(project.compose("ps", "-a"), project.compose("logs", "--tail=30"), daemon.log.read_text()[-2000:])
        project.compose("down", "-v", "-t", "0")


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


async def go_through(project, world, faults, conversations):
    """Each conversation takes one turn for each fault. Returns the reviews, as pairs of a fault and a step."""
    contexts = {secrets.token_hex(4): [] for _ in range(conversations)}
    reviews, chance = [], random.Random(7)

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
        orders = [f"{each}-{number}" for each in contexts]
        await wait_for(lambda: sum(bool(world.answers["plan", each]) for each in orders) > len(orders) / 2, TURN_S)
        await asyncio.sleep(chance.uniform(0, 2 * STEP_S))
        await asyncio.to_thread(project.strike, fault)
        struck.set()

    for number, fault in enumerate(faults):
        struck, began = asyncio.Event(), time.monotonic()
        await asyncio.gather(
            strike(number, fault, struck), *(turn(each, number, fault, struck) for each in contexts)
        )
        report(f"{fault or 'all'}: {time.monotonic() - began:.0f} s, {len(reviews)} reviews so far")
    return reviews


@pytest.mark.parametrize(
    ("lines", "faults", "conversations"),
    [
        pytest.param(str, ["daemon", "pod", "power cut"], 3, id="few"),
        pytest.param(as_in_0_5_0, ["daemon", *SERVICES, *KILLS], 5, id="0.5.0", marks=pytest.mark.matrix),
        pytest.param(str, [*["daemon", *KILLS, "daemon"] * 5, *SERVICES], 10, id="many", marks=pytest.mark.matrix),
    ],
)
async def test_no_task_fails_and_only_a_power_cut_needs_reviews(
    daemon, shop, tmp_path, lines, faults, conversations
):
    world, image = shop
    with project_of(daemon, tmp_path, image, world.env | {"PORT": free_port()}, lines) as project:
        reviews = await go_through(project, world, faults, conversations)
    report(reviews)
    assert {fault for fault, _ in reviews} <= {"power cut"}


@pytest.mark.matrix
async def test_a_model_in_the_same_file_stops_too_and_the_task_completes(engine, daemon, tmp_path):
    daemon.load(engine, IMAGES["agent"], IMAGES["examples"])
    provider = {
        "image": IMAGES["examples"], "command": "python -m examples.provider --host 0.0.0.0 --pace 0.2",
        "init": True, "restart": "always",
    }  # fmt: skip
    env = {"OPENAI_BASE_URL": "http://provider:9190/v1", "BILLING_URL": "http://provider:9190"}

    def with_provider(text):
        return text.replace("services:\n", f"services:\n  provider: {json.dumps(provider)}\n")

    with project_of(daemon, tmp_path, IMAGES["agent"], env, with_provider) as project:
        for fault in ("daemon", "daemon killed"):
            task = await project.send(f"Check the open orders, {fault}.", secrets.token_hex(4))

            async def has_begun(task=task):
                return "(1)" in text_of(await project.call("GetTask", id=task["id"]))

            await wait_for(has_begun, TURN_S)
            await asyncio.to_thread(project.strike, fault)
            task = await project.outcome(task)
            assert (task["status"]["state"], "(6)" in text_of(task)) == ("TASK_STATE_COMPLETED", True), task
