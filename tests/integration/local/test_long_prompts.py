"""Tasks whose prompts repeat each other share their text in the store, and still stand alone."""

import json

import pytest

from bridge.calls.stored.passages import is_passage
from bridge.journal import unloaded
from bridge.lifecycle.handoff import Handoff
from tests.contract.store.test_shared_bodies import sql
from tests.integration.support.raw_agent import RawAgent

ASK = """
    messages = [{"role": "user", "content": f"Sentence {at} of the talk. " * 40} for at in range(COUNT)]
    result = post(URL + "/v1/chat/completions", {"model": "m", "messages": messages})
"""


@pytest.fixture(params=["sqlite", "postgres"])
def stage(stage, request):
    if request.param == "postgres":
        stage.store_url = request.getfixturevalue("postgres_url")
    return stage


async def model(exchange):
    await exchange.answer(json.dumps({"choices": [{"message": {"content": "Noted."}}]}).encode())


async def test_erasing_a_task_leaves_the_next_prompt_whole_and_the_last_takes_the_text_along(local, stage):
    def shared_bytes():
        return sql(stage.store_url, "SELECT coalesce(sum(length(body)), 0) FROM shared_bodies")[0][0]

    async def ask(count):
        seen = local.send(f"URL, COUNT = {server.url!r}, {count}", ASK)
        assert "Noted" in await local.result(seen)
        return seen.task_id

    async def erase(task):
        await local.command("erase", task, "--yes", "--control-port", str(local.sidecar.control_port))

    async with RawAgent(model) as server:
        await local.start()
        first, size = await ask(200), shared_bytes()
        second = await ask(202)
    assert 0 < size <= shared_bytes() < 1.5 * size < 90_000
    entries = await stage.journal(second)
    own_id = (await stage.handoff(second)).task_id
    outputs = [Handoff.fold(own_id, journal).output for journal in (entries, [*map(unloaded, entries)])]
    assert outputs[0] == outputs[1] > 180_000  # a task's limit counts its passages
    await erase(first)
    step = next(entry.seq for entry in entries if is_passage(entry)) - 1
    request = json.loads(await local.command("calls", second, f"call-{step}", "--json"))["request"]
    assert all(f"Sentence {at} of" in json.dumps(request) for at in range(202))
    assert "passages of the request above" in await local.command("show", second)
    await stage.verify()
    await erase(second)
    assert shared_bytes() == 0
