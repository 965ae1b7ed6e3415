"""Libraries poll, retry and cache by their own clocks. A re-run does not serve their waits again."""

import json
from pathlib import Path

import pytest

from tests.frameworks.environments import node_modules, python_of
from tests.integration.local.conftest import AGENT, Local
from tests.integration.support.origin import Handler, origin
from tests.integration.support.stage import staged

pytestmark = pytest.mark.xdist_group("adk")

WAITED_S = 8
POLL = "vector_stores.files.poll('f', vector_store_id='v')"
PYTHON = {
    "sync": f"result = openai.OpenAI(base_url=URL, api_key='k').{POLL}.status",
    "async": f"result = (await openai.AsyncOpenAI(base_url=URL, api_key='k').{POLL}).status",
    "budget": """
        @tenacity.retry(
            retry=tenacity.retry_if_result(bool), wait=tenacity.wait_fixed(4), stop=tenacity.stop_after_delay(7.5),
            retry_error_callback=lambda state: "completed",
        )
        def ask(): return post(URL + "/job", {})
        result = ask()
    """,
    "cache": """
        @cachetools.cached(cachetools.TTLCache(1, 6))
        def price(): return post(URL + "/price", {})
        for _ in range(2):
            price()
            time.sleep(4)
        price()
        result = "completed"
    """,
}
NODE = """
    module.exports = async (URL, note, hold) => {
      const client = new (require(%r).OpenAI)({ baseURL: URL, apiKey: 'k' });
      const began = require('node:os').uptime();
      const { status } = await client.vectorStores.files.poll('v', 'f');
      note('node', require('node:os').uptime() - began);
      await (await fetch(`${URL}/pay`, { method: 'POST' })).text();
      await hold();
      return status;
    };
"""


class Provider(Handler):
    def answer(self):
        polls = [path for _, path, *_ in self.server.seen].count(self.path)
        body = json.dumps({"id": "f", "status": "completed" if polls > 2 else "in_progress"})
        self.respond(body.encode(), content_type="application/json", openai_poll_after_ms=4000)


@pytest.fixture
async def local(tmp_path):
    async with staged(tmp_path) as stage:
        made = Local(stage)
        made.freezes_sidecar = True
        yield made


async def kill_and_compare(local, provider, tasks):
    await local.kill_agent(*tasks.values())
    before = len(provider.seen)
    assert {(await local.result(each)).strip("'\"") for each in tasks.values()} == {"completed"}
    assert len(provider.seen) == before
    spent = {case: local.noted(case) for case in tasks}
    assert {case: each for case, each in spent.items() if not each[0] > WAITED_S - 0.1 > each[1]} == {}


async def test_python_libraries_do_not_wait_again(local):
    await local.start([python_of("adk"), AGENT[1]])
    with origin(Provider) as provider:
        head = "import cachetools, openai.resources, tenacity; began = os.times().elapsed"
        tail = "note(CASE, value=os.times().elapsed - began); post(URL + '/pay', {}); hold()"
        tasks = {
            case: local.send(f"CASE, URL = {case!r}, '{provider.url}/{case}'", head, code, tail)
            for case, code in PYTHON.items()
        }
        await kill_and_compare(local, provider, tasks)


async def test_a_node_library_does_not_wait_again(local):
    (file := local.stage.directory / "task.cjs").write_text(NODE % str(node_modules() / "openai"))
    await local.start(["node", Path(AGENT[1]).with_suffix(".cjs")])
    with origin(Provider) as provider:
        task = local.send(f"return await require({str(file)!r})({provider.url!r}, note, hold);")
        await kill_and_compare(local, provider, {"node": task})
