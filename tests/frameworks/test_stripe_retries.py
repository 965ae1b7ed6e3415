"""Stripe's SDK loses the answer to a payment and retries: alone, under ``run --``, and killed around its tries."""

import json
import os
import signal
from pathlib import Path

import pytest

from sidecar.testing.processes import wait_for
from tests.frameworks.environments import python_of
from tests.integration.launch.conftest import AGENT, launch  # noqa: F401 - a fixture
from tests.integration.support.puppet import command
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import message, staged

pytestmark = pytest.mark.xdist_group("model_clients")

SCRIPT = Path(__file__).parent / "model_clients" / "stripe_payment.py"


class Stripe:
    """Charges once for each key, and drops its first connection after that."""

    def __init__(self):
        self.keys, self.charges = [], {}

    async def __call__(self, exchange):
        self.keys.append(key := exchange.headers["idempotency-key"])
        charge = self.charges.setdefault(key, {"id": f"pi_{len(self.charges) + 1}", "object": "payment_intent"})
        if len(self.keys) == 1:
            exchange.reset()
        else:
            await exchange.answer(json.dumps(charge).encode())


@pytest.fixture
async def stage(tmp_path):
    async with staged(tmp_path) as stage:
        yield stage


@pytest.fixture
def agent(tmp_path):
    return [str(python_of("model_clients")), AGENT[-1], "--log", str(tmp_path / "notes.log")]


async def test_alone_the_sdk_tries_twice_and_pays_once(stage, agent):
    async with RawAgent(stripe := Stripe()) as api:
        alone = stage.start_agent([*agent, "--port", "{port}"], rpc_path="/rpc")
        await stage.ready()
        seen = stage.stream(alone, "SendStreamingMessage", message(f"script:{SCRIPT} api={api.url} stop=never"))
        await seen.ended()
        assert (seen.completed, len(stripe.keys), len(stripe.charges)) == (True, 2, 1)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("stop", "declared"),
    [("never", False), ("before", False), ("between", False), ("between", True), ("after", False)],
)
async def test_the_sdk_tries_twice_and_pays_once_wherever_it_is_killed(stage, launch, agent, stop, declared):  # noqa: F811
    async with RawAgent(stripe := Stripe()) as api:
        sidecar = launch(agent, *["--record-idempotent", api.url.removeprefix("http://")] * declared)
        await stage.ready()
        seen = stage.send(sidecar, f"script:{SCRIPT} api={api.url} stop={stop}")
        if stop != "never":
            os.kill((await sidecar.noted("stopped"))["pid"], signal.SIGKILL)
            stage.go()
        if needs_review := stop == "between" and not declared:
            await wait_for(lambda: sidecar.logged("needs review: unknown_effect"))
            assert len(stripe.keys) == 1
            [step] = [each.seq for each in await stage.journal(seen.task_id) if b'"phase":"intent"' in each.body]
            order = ["review", "resolve", seen.task_id, "--not-done", f"call-{step}"]
            await command(stage, *order, "--control-port", str(sidecar.control_port))
        await seen.ended()
        assert (seen.completed, (await sidecar.noted("result"))["value"]) == (True, "pi_1")
        assert (len(stripe.keys), len(stripe.charges), bool(sidecar.logged("needs review"))) == (
            2,
            1,
            needs_review,
        )
        assert sum(b'"phase":"intent"' in each.body for each in await stage.journal(seen.task_id)) == 2
    await stage.verify()
