"""Both hooks report the same facts, so one table gives the gate's answers for Python and for Node."""

import pytest

from bridge.a2a.protocol.extension import UNRECORDED
from tests.integration.commands.conftest import observed
from tests.matrix import matrix

AT_START = {
    "python": """
        import contextvars, subprocess, tempfile
        HOME, save, mkdir = os.environ["HOME"], acme.save, os.mkdir
        kept = {name: open(name, "ab", 0) for name in ("orders.csv", "app.log")}
        def write(path, mode="w"):
            with open(path, mode) as file: file.write("x")
        def ensure(path): os.makedirs(path, exist_ok=True)
        def touch(path, mode): open(path, mode).close()
        def write_kept(name): kept[name].write(b"x\\n")
        def temporary(parent=None): return tempfile.mkdtemp(dir=parent)
        def start(*words): subprocess.run(words)
        def connect(port):
            with socket.create_connection(("127.0.0.1", port)) as server: server.send(b"x")
        def without_run(*call): contextvars.Context().run(*call)
    """,
    "node": """
        const [{ HOME }, { save }, { mkdirSync: mkdir, openSync }] = [process.env, require('acme'), require('fs')];
        const kept = { 'orders.csv': openSync('orders.csv', 'a'), 'app.log': openSync('app.log', 'a') };
        const write = (path, flag) => fs.writeFileSync(path, 'x', { flag });
        const ensure = (path) => mkdir(path, { recursive: true });
        const touch = (path, flag) => fs.closeSync(openSync(path, flag));
        const write_kept = (name) => fs.writeSync(kept[name], 'x\\n');
        const temporary = (parent) => fs.mkdtempSync(`${parent ?? require('os').tmpdir()}/made`);
        const start = (program, ...words) => require('child_process').execFileSync(program, words);
        const connect = (port) =>
            new Promise((sent) => require('net').connect(port, '127.0.0.1').resume().end('x', sent));
        const without_run = require('async_hooks').AsyncLocalStorage.snapshot();
    """,
}
PROTECTED, EXCEPT = "protected", "protected_except"
NOT_RECORDED = EXCEPT, {"unrecorded"}
CASES = {
    "1": (PROTECTED, set()),
    "write('data.json')": NOT_RECORDED,
    "write('ledger.log', 'a')": NOT_RECORDED,
    "write_kept('orders.csv')": NOT_RECORDED,
    "write_kept('app.log')": (PROTECTED, {"log"}),
    "save('acme.log', 'a')": (PROTECTED, {"log"}),
    "mkdir('logs')": (PROTECTED, {"log"}),
    "write('/dev/zero')": (PROTECTED, {"device"}),
    "write(temporary() + '/a')": (PROTECTED, {"temporary"}),
    "write(temporary('.') + '/a')": (PROTECTED, {"scratch"}),
    "touch('job.lock', 'a')": (PROTECTED, {"lock"}),
    "touch('marker.lock', 'w')": NOT_RECORDED,
    "write('declared.txt')": (PROTECTED, {"declared"}),
    "save(HOME + '/.cache/acme/a')": (PROTECTED, {"cache"}),
    "write(HOME + '/.cache/acme/b')": (PROTECTED, {"own-cache"}),
    "save(HOME + '/.acme/a')": (EXCEPT, {"settings"}),
    "save(HOME + '/.notes/a')": (EXCEPT, {"settings"}),
    "write(HOME + '/.notes/b')": NOT_RECORDED,
    "mkdir('reports')": (EXCEPT, {"directory"}),
    "ensure('out/today')": (PROTECTED, {"ensured-directory"}),
    "connect(PORT)": NOT_RECORDED,
    "start('sh', '-c', 'echo >> once')": (PROTECTED, {"command-file"}),
    "without_run(write, 'lost.json')": NOT_RECORDED,
    "without_run(connect, PORT)": NOT_RECORDED,
    "without_run(start, 'true')": NOT_RECORDED,
    "without_run(start, 'sh', '-c', 'true')": NOT_RECORDED,
    "without_run(save, HOME + '/.acme/b')": (PROTECTED, {"housekeeping"}),
    "2": (PROTECTED, set()),
}
UNDER_REVIEW = {"write(temporary('.') + '/a')": NOT_RECORDED, "save(HOME + '/.notes/a')": NOT_RECORDED}
UNDER_REVIEW["start('sh', '-c', 'echo >> once')"] = PROTECTED, set()


@observed
@pytest.mark.parametrize("language", AT_START)
@pytest.mark.parametrize("option", matrix(["rerun", "review"], ["rerun"]))
async def test_each_use_gets_the_same_answer_in_both_hooks(gated, counter, language, option):
    options = "--unrecorded", option, "--record-repeatable", gated.files / "declared.txt"
    await gated.start(gated.agent(language, AT_START[language]), *options)
    port, waits = str(counter().port), "await " * (language == "node")

    found = {code: await gated.judged(waits + code.replace("PORT", port)) for code in CASES}

    assert found == CASES | (UNDER_REVIEW if option == "review" else {})


async def test_show_names_an_assumption_that_was_false(gated):
    await gated.start(gated.agent(at_start=AT_START["python"]))
    await gated.kill_agent(seen := gated.send("save('payments.log', 'a')", "hold()"))
    await gated.result(seen)

    shown = await gated.command("show", seen.task_id)
    assert (gated.files / "payments.log").read_text() == "xx"
    assert f"assumed harmless (log): the agent appended to {gated.files}/payments.log" in shown
    assert "system check: partial" in shown


async def test_a_commit_that_has_lost_its_run_is_unrecorded(gated):
    table = "db = __import__('sqlite3').connect('shop.db', isolation_level=None, check_same_thread=False)"
    await gated.start(gated.agent(at_start=f"import contextvars; {table}; db.execute('create table t (a)')"))

    assert await gated.judged("db.execute('insert into t values (1)')") == (PROTECTED, set())
    assert await gated.judged("contextvars.Context().run(db.execute, 'select * from t')") == (PROTECTED, set())
    assert await gated.judged("contextvars.Context().run(db.execute, 'insert into t values (2)')") == NOT_RECORDED


async def test_calls_that_have_lost_their_run_show_in_the_verdict(gated, bench):
    await gated.start(gated.agent(at_start="import contextvars"))
    await gated.holding(gated.send("hold()"))

    for url, cost in ((bench.model, "sends it again"), (f"{bench.url}/pay", "needs a review")):
        await gated.result(
            seen := gated.send(f"contextvars.Context().run(post, '{url}', dict(model='m', messages=[]))")
        )
        found = await gated.protection(seen)
        assert (found.verdict, [cost in each for _, each in found.costs]) == (EXCEPT, [True])


@observed
@pytest.mark.parametrize("name", matrix(["a2a-server.mjs", "codex.js", "gemini"], ["codex.js"]))
async def test_an_agent_with_a_coding_agents_name_runs_its_command_once(gated, name):
    require = "import { createRequire } from 'module'; const require = createRequire(import.meta.url);"
    await gated.start(gated.agent("node", require * name.endswith(".mjs"), name))
    await gated.kill_agent(seen := gated.send("require('child_process').execSync('echo >> ran'); await hold()"))
    await gated.result(seen)

    assert ((gated.files / "ran").read_text(), (await gated.protection(seen)).verdict) == ("\n", PROTECTED)


async def test_a_program_with_only_a_coding_agents_name_is_unrecorded(gated):
    (script := gated.files / "qwen").write_text("#!/bin/sh\necho >> ran\n")
    script.chmod(0o755)
    await gated.start(gated.agent(at_start="import subprocess"))
    await gated.kill_agent(seen := gated.send("subprocess.run('./qwen'); hold()"))
    await gated.allow_repeat(seen)
    await gated.result(seen)

    assert (await gated.protection(seen)).uses[0] == ("started", "qwen")
    assert UNRECORDED in (await gated.stage.task(gated.sidecar, seen.task_id))["metadata"]


async def test_the_files_of_code_without_a_run_do_not_fill_the_journal(gated):
    await gated.start(gated.agent(at_start=AT_START["python"]))
    await gated.result(seen := gated.send("for number in range(100): without_run(write, f'row{number}')"))

    uses = (await gated.protection(seen)).uses
    assert (len(uses), ("wrote", "further files") in uses) == (33, True)


@observed
async def test_a_tracer_around_subprocess_hides_no_probe_and_changes_no_command(gated):
    await gated.start(gated.agent(at_start="import platform, subprocess, tracer"))
    assert await gated.judged("platform.processor()") == (PROTECTED, {"system-probe"})

    await gated.kill_agent(seen := gated.send("subprocess.run(['sh', '-c', 'echo >> once'])", "hold()"))
    await gated.result(seen)
    assert (gated.files / "once").read_text() == "\n"
