"""A client gets through the sidecar what it gets directly, from generated agents that bend the protocol."""

import asyncio
import os

import pytest

from tests.integration.support.off_spec import (
    Behaviour,
    OffSpecAgent,
    all_text,
    call,
    card_for,
    find,
    request,
    summary,
)
from tests.integration.support.raw_agent import RawAgent
from tests.matrix import matrix

SEEDS = int(os.environ.get("OFF_SPEC_SEEDS", "120"))
AT_ONCE = 20


def carried(events):
    """The words of a stream in order of first appearance, without the client's own message and stored history."""
    words = [word for event in events for word in find({**event.get("task", event), "history": []}, "text")]
    return list(dict.fromkeys(words))


@pytest.mark.parametrize("seeds", matrix([range(SEEDS // 3), range(SEEDS // 3, SEEDS)]), ids=["first", "further"])
@pytest.mark.parametrize("version", ["1.0", "0.3"])
@pytest.mark.sampled
async def test_direct_and_proxied_answers_agree(stage, version, seeds):
    script = OffSpecAgent(version)
    async with RawAgent(script, **card_for(version)) as agent:
        # A sidecar that has seen its agent keep one result does not accept the loss of another.
        sidecar, storeless = stage.sidecar(agent.url), stage.sidecar(agent.url, group="storeless")
        await stage.ready()

        async def compare(seed):
            behaviour = Behaviour(seed, version, {})
            urls = (
                agent.url + "/rpc",
                (storeless if "no task store" in behaviour.quirks else sidecar).url + "/rpc",
            )
            direct, proxied = [
                await call(stage.web, url, version, "stream", request(version, str(seed))) for url in urls
            ]
            assert [word for word in carried(proxied) if word != "only stored"] == carried(direct), behaviour
            assert all_text(find(proxied, "artifact")).count(behaviour.words[0]) <= 1, behaviour
            if behaviour.order not in ("messages only", "no terminal status"):
                assert "completed" in find(proxied, "state")[-1].lower(), behaviour

            direct, proxied = [
                summary(*await call(stage.web, url, version, "send", request(version, str(seed)))) for url in urls
            ]
            assert proxied == direct, behaviour
            assert script.runs.count(seed) == 4, behaviour

        for first in range(0, len(seeds), AT_ONCE):
            await asyncio.gather(*map(compare, seeds[first : first + AT_ONCE]))
        for each in (sidecar, storeless):
            assert await stage.metric(each, "owner_failures") == 0
            assert await stage.metric(each, "events_dropped") == 0
    await stage.verify()
