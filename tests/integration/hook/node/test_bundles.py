"""A bundled and minified agent keeps its runs, ids and MCP servers, although its names and files are gone."""

import subprocess
import sys

import pytest

from tests import runtimes
from tests.integration.hook.node.conftest import bundle
from tests.matrix import matrix

POOL = """
    import { once } from 'node:events';
    import http from 'node:http';
    import undici from 'undici';
    const dispatcher = new undici.Agent({ connections: 1 });
    const server = http.createServer(async (request, response) => {
      await (await undici.request(`https://shop.test${request.url}`, { dispatcher })).body.text();
      response.end();
    });
    server.listen(0, '127.0.0.1', async () => {
      const send = (run) => {
        const options = { host: '127.0.0.1', port: server.address().port, path: `/${run}`, agent: false };
        return once(http.get({ ...options, headers: { 'DHP-Run': run } }), 'response');
      };
      await Promise.all(['a1', 'b2', 'c3', 'd4'].map(send));
      process.exit();
    });
"""
STREAM = """
    import http from 'node:http';
    import { jsonSchema, stepCountIs, streamText } from 'ai';
    const post = (name) => Promise.resolve().then(() => fetch(`https://shop.test/${name}`)); // as Next.js 16 does
    const parts = [{ type: 'tool-call', toolCallId: '1', toolName: 'pay', input: '{}' }];
    const model = { specificationVersion: 'v2', provider: 'p', modelId: 'm', async doStream() {
      await post('model');
      const finish = { type: 'finish', finishReason: parts.length ? 'tool-calls' : 'stop', usage: {} };
      return { stream: ReadableStream.from([...parts.splice(0), finish]) };
    } };
    const tools = { pay: { inputSchema: jsonSchema({}), execute: async () => (await post('tool')).status } };
    const server = http.createServer(async (request, response) => {
      await streamText({ model, tools, prompt: 'Pay.', stopWhen: stepCountIs(2) }).consumeStream();
      await post('end');
      (async function work() { await null; await post('worker'); process.exit(); })();
    });
    server.listen(0, '127.0.0.1', () =>
      http.get({ host: '127.0.0.1', port: server.address().port, headers: { 'DHP-Run': 'a1' } }));
"""
LARGE = """const post = (name, body) => fetch(`https://shop.test/${name}`, { method: 'POST', body });
// FIRST
// ä€😀 PADDING
const a = crypto.randomUUID(); post('a', a);
const b = crypto.randomUUID(); post('b', b);
// PADDING
""".replace("PADDING", "." * (1 << 20))


@pytest.fixture
def run(project, hooked, major):
    def run(file, **env):
        subprocess.run([runtimes.node(major), file], cwd=project, env=hooked(**env), check=True, timeout=120)

    return run


@pytest.mark.sampled
def test_requests_that_wait_for_a_pools_connection_keep_their_runs(run, script, project, proxy):
    bundle(project, script(POOL), "pool.cjs")
    run("pool.cjs")

    assert {name: token.rstrip("?") for name, token in proxy.runs().items()} == {
        each: each for each in ("a1", "b2", "c3", "d4")
    }


@pytest.mark.parametrize("major", [24])
def test_ids_in_a_large_script_survive_an_edit_elsewhere(run, project, proxy):
    def ids(text):
        (project / "large.cjs").write_text(text)
        run("large.cjs", DHP_HOOK_RUN=f"a1.{int(bool(proxy.seen))}.own..")
        return {each.target[-1]: each.body.decode() for each in proxy.seen[-2:]}

    first = ids(LARGE)
    assert first["a"] != first["b"]
    assert ids(LARGE.replace("FIRST", "an\nedit = 'é'")) == first
    assert ids(LARGE.replace("// FIRST", "require('fs').appendFileSync(__filename, ' ');")) == first


@pytest.mark.parametrize("major", [24])
@pytest.mark.parametrize(("module", "is_own"), [("src/shop.ts", True), ("node_modules/a/index.js", False)])
def test_rolldowns_comments_tell_whose_draws_a_large_bundle_has(run, project, proxy, module, is_own):
    call = "fetch(`https://shop.test/${Math.random() * 2}`);"
    (project / "large.cjs").write_text(f"//#region {module}\n{call}\n//#endregion\n// {'.' * (1 << 20)}\n")
    for rerun in (0, 1):
        run("large.cjs", DHP_HOOK_RUN=f"a1.{rerun}.own..")

    assert (proxy.seen[0].target == proxy.seen[1].target) == is_own


@pytest.mark.parametrize("major", [24])
@pytest.mark.parametrize("minify", matrix([True, False], ci=[True]))
def test_the_ai_sdks_stream_keeps_its_run_in_a_bundle_and_a_worker_does_not(run, script, project, proxy, minify):
    bundle(project, script(STREAM), "stream.cjs", minify=minify)
    run("stream.cjs")

    assert [(each.target.rpartition("/")[2], each.run) for each in proxy.seen] == [
        ("model", "a1"), ("tool", "a1"), ("model", "a1"), ("end", "a1"), ("worker", "a1?"),
    ]  # fmt: skip


@pytest.mark.parametrize("major", [24])
def test_an_old_uuid_package_gets_its_ids_again(run, script, proxy):
    file = script("const { v4 } = require('uuid'); fetch(`https://shop.test/${v4()}`);", ".cjs")
    for rerun in (0, 1):
        run(file, DHP_HOOK_RUN=f"a1.{rerun}.own..")

    assert proxy.seen[0].target == proxy.seen[1].target


@pytest.mark.matrix
@pytest.mark.parametrize("major", [24])
def test_a_minified_mcp_client_is_recorded(compare, script, project):
    server = "from mcp.server import MCPServer as M\ns = M('shop')\ns.tool('pay')(lambda: 'paid')\ns.run()"
    code = """
        import { Client } from '@modelcontextprotocol/sdk/client/index.js';
        import { StdioClientTransport } from '@modelcontextprotocol/sdk/client/stdio.js';
        const [client, [command, ...args]] = [new Client({ name: 'agent', version: '1' }), process.argv.slice(2)];
        client.connect(new StdioClientTransport({ command, args, stderr: 'ignore' })).then(async () => {
          console.log(JSON.stringify((await client.callTool({ name: 'pay' })).content));
          await client.close();
        });
    """
    bundle(project, script(code), "mcp.cjs")
    content, calls = compare("mcp.cjs", sys.executable, "-c", server)

    assert content[0]["text"] == "paid"
    assert [each for each in calls if "pay" in each]
