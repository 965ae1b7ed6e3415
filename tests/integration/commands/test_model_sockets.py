"""A model's WebSocket cannot be metered, so a cap refuses it."""

import shutil
import sys

import pytest

from tests.frameworks.environments import python_of
from tests.integration.support.puppet import command

AIOHTTP = """\
import aiohttp, asyncio, sys
async def main():
    async with aiohttp.ClientSession() as web:
        await web.ws_connect(sys.argv[1])
asyncio.run(main())
"""
NODE = """\
const headers = { Connection: 'Upgrade', Upgrade: 'websocket' };
require('http').get(process.argv[1], { headers }, (answer) => answer.resume()).on('error', console.error);
"""
WEBSOCKETS = """\
import asyncio, sys, websockets.%s.client as client
async def main():
    await client.connect(sys.argv[1].replace("http", "ws"))
asyncio.run(main())
"""


def clients():
    curl = ["curl", "-s", "-H", "Connection: Upgrade", "-H", "Upgrade: websocket"]
    return [
        each for each in ([sys.executable, "-c", AIOHTTP], ["node", "-e", NODE], curl) if shutil.which(each[0])
    ]


async def refusals(bench, programs):
    await bench.start("--max-usd", "100", workspace=False)
    await bench.send(*({"sh": [*each, f"{bench.url}/v1/realtime?model=m"]} for each in programs))
    return ["record.max_usd is set" in out + error for _, out, error in await bench.results()]


async def test_a_cap_refuses_a_models_websocket_and_no_other(bench):
    assert await refusals(bench, clients()) == [True] * len(clients())
    await bench.send({"sh": [*clients()[0], f"{bench.url}/chat"]})
    await bench.results()
    assert bench.calls == ["/chat"]


@pytest.mark.matrix
async def test_a_cap_refuses_the_library_that_providers_clients_use(bench):
    programs = [
        [str(python_of("model_clients")), "-c", WEBSOCKETS % each] for each in ("asyncio", "sync", "legacy")
    ]
    assert (await refusals(bench, programs), bench.calls) == ([True] * 3, [])


@pytest.mark.matrix
async def test_without_a_cap_it_passes_and_its_cost_is_unknown(bench):
    await bench.start(workspace=False)
    await bench.send({"sh": [*clients()[0], f"{bench.url}/v1/responses"]})
    await bench.results()
    assert (bench.calls, "unknown spent" in await command(bench.stage, "calls", bench.task)) == (
        ["/v1/responses"],
        True,
    )
