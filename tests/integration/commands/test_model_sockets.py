"""A model's WebSocket cannot be metered, so a cap refuses it."""

import shutil
import sys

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
