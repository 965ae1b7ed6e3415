"""Without ``--workspace``, a re-run of a run that wrote files or started programs is flagged."""

import shutil
import sys
from pathlib import Path

import pytest

from bridge.a2a.protocol.extension import UNPROTECTED_FILES
from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import AGENT, SLOW_S
from tests.matrix import both_loops

MCP_SERVER = [sys.executable, "-S", str(Path(__file__).parents[1] / "proxy/stdio/server.py")]
PYTHON = {
    "(DIRECTORY / 'a').write_text('x')": "wrote {}/a",
    "os.close(os.open(DIRECTORY / 'b', os.O_RDWR | os.O_CREAT))": "wrote {}/b",
    "import tempfile; os.replace(tempfile.mkstemp(dir=DIRECTORY)[1], DIRECTORY / 'c')": "wrote {}/c",
    "await asyncio.to_thread((DIRECTORY / 'd').unlink, True)": "wrote {}/d",
    "import subprocess; subprocess.run(['touch', 'secret'], cwd=DIRECTORY)": "started touch",
    "import subprocess; subprocess.run('touch f', shell=True, cwd=DIRECTORY)": "started sh",
    "await (await asyncio.create_subprocess_exec('mkdir', '-p', 'g', cwd=DIRECTORY)).wait()": "started mkdir",
    "(DIRECTORY / 'uv.lock').write_text('x')": "wrote {}/uv.lock",
    "(lock := DIRECTORY / 'taken.lock').exists() or lock.touch(exist_ok=False)": "wrote {}/taken.lock",
    "(DIRECTORY / 'index.lock').unlink(True)": "wrote {}/index.lock",
    "import sidecar.worker; sidecar.worker.recorded(lambda: (DIRECTORY / 'e').touch())()": "wrote {}/e",
    f"""
    import logging, platform, tempfile, py_compile
    Path(os.devnull).write_text(Path(sys.executable).read_bytes()[:4].hex())
    DIRECTORY.mkdir(exist_ok=True)
    sys.dont_write_bytecode = False
    sys.path.append(str(DIRECTORY))
    import helper
    assert [*DIRECTORY.glob("__pycache__/helper*")]
    logging.FileHandler(DIRECTORY / "log").close()
    platform.platform()
    open(DIRECTORY / "held.lock", "a").close()
    os.close(os.open(DIRECTORY / "held.lock", os.O_RDWR | os.O_CREAT | os.O_TRUNC))
    os.remove(DIRECTORY / "held.lock")
    with tempfile.TemporaryDirectory() as scratch, tempfile.NamedTemporaryFile():
        Path(scratch, "a").touch()
    from mcp import Client, StdioServerParameters
    server = StdioServerParameters(command={MCP_SERVER[0]!r}, args={MCP_SERVER[1:]}, cwd=DIRECTORY)
    async with Client(server) as client:
        await client.list_tools()
    """: "",
}
NODE = {
    "fs.appendFileSync(`${DIRECTORY}/a`, 'x')": "wrote {}/a",
    "await (await import('node:fs/promises')).writeFile(`${DIRECTORY}/b`, 'x')": "wrote {}/b",
    "await new Promise((done) => fs.createWriteStream(`${DIRECTORY}/c`).end('x', done))": "wrote {}/c",
    "fs.openSync(`${DIRECTORY}/yarn.lock`, 'w')": "wrote {}/yarn.lock",
    "try { fs.openSync(`${DIRECTORY}/taken.lock`, 'ax') } catch {}": "wrote {}/taken.lock",
    "await new Promise((done) => require('node:child_process').exec(':>d', {cwd: DIRECTORY}, done))": "started sh",
    "(await import('node:child_process')).execFileSync('touch', ['secret'], {cwd: DIRECTORY})": "started touch",
    f"""
    fs.writeFileSync('/dev/null', fs.readFileSync(process.argv[1]));
    fs.mkdirSync(DIRECTORY, {{ recursive: true }});
    const scratch = await fs.promises.mkdtemp(`${{DIRECTORY}}/scratch`);
    fs.writeFileSync(`${{scratch}}/a`, 'x');
    fs.rmSync(scratch, {{ recursive: true }});
    fs.closeSync(fs.openSync(`${{DIRECTORY}}/held.lock`, 'a'));
    fs.unlinkSync(`${{DIRECTORY}}/held.lock`);
    class StdioClientTransport {{
      start() {{
        return require('node:child_process').spawn({MCP_SERVER[0]!r}, {MCP_SERVER[1:]}, {{ cwd: DIRECTORY }});
      }}
    }}
    new StdioClientTransport().start().stdin.end();
    """: "",
}


@pytest.mark.parametrize("language", ["python", "node"])
@pytest.mark.sampled
@both_loops()
async def test_a_rerun_on_changed_files_is_flagged_and_no_other(local, tmp_path, language):
    if language == "node" and not shutil.which("node"):
        pytest.skip("Node.js is not installed")
    is_python = language == "python"
    (tmp_path / "helper.py").touch()
    agent = AGENT if is_python else ["node", Path(__file__).with_name("agent.cjs")]
    await local.start(agent, "--unrecorded=rerun")
    cases = PYTHON if is_python else NODE
    unharmed = local.send(next(iter(cases)))
    await local.result(unharmed)
    tasks = {code: local.send(code, "hold()" if is_python else ";await hold()") for code in cases}
    await local.holding(*tasks.values())

    async def changes():
        handoffs = [await local.stage.handoff(each.task_id) for each in tasks.values()]
        return [each.calls.local_change if each.calls else "" for each in handoffs]

    async def are_committed():  # Node does not wait for that
        return all((await changes())[:-1])

    await wait_for(are_committed, SLOW_S, "the changes are committed")
    [hint] = await wait_for(lambda: local.sidecar.logged("--workspace DIR"))  # once, and before any kill
    assert unharmed.task_id in hint["message"]
    await local.kill_agent(*tasks.values())
    assert [await local.result(each) for each in tasks.values()] == ["None"] * len(tasks)
    assert await changes() == [each.format(tmp_path) for each in cases.values()]

    *flagged, clean = tasks.values()
    for seen in (*flagged, clean, unharmed):
        notice = (await local.stage.task(local.sidecar, seen.task_id)).get("metadata", {}).get(UNPROTECTED_FILES)
        logged = local.sidecar.logged(f"task {seen.task_id}: files not protected")
        if seen in flagged:
            assert notice["attempt"] == 2
            assert ["--workspace" in each["message"] for each in (notice, *logged)] == [True, True]
        else:
            assert (notice, logged) == (None, [])
    if is_python:
        shown = await local.command("show", flagged[0].task_id)
        assert f"the agent wrote {tmp_path}/a" in shown
        assert "use --workspace" in shown


async def test_a_command_that_has_changed_no_file_gets_no_warning(local):
    await local.start(AGENT)
    reads, scratch = "os.system('ls /')", "os.system('f=$(mktemp); echo x > $f; rm $f')"
    tasks = [local.send(reads, "hold()"), local.send(scratch, reads, "hold()")]
    await local.kill_agent(*tasks)
    for each in tasks:
        await local.result(each)
        assert UNPROTECTED_FILES not in (await local.stage.task(local.sidecar, each.task_id)).get("metadata", {})
    assert not local.sidecar.logged("--workspace DIR")


@pytest.mark.matrix
@pytest.mark.parametrize("language", ["python", "node"])
async def test_removing_a_commands_new_temporary_file_is_no_use_but_removing_an_older_one_is(
    local, tmp_path, monkeypatch, language
):
    if language == "node" and not shutil.which("node"):
        pytest.skip("Node.js is not installed")
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    (tmp_path / "older").touch()
    code = {
        "python": "import subprocess; subprocess.run('echo >> {0}', shell=True); os.remove('{0}')",
        "node": "require('node:child_process').execSync('echo >> {0}'); fs.unlinkSync('{0}')",
    }[language]
    await local.start(AGENT if language == "python" else ["node", Path(__file__).with_name("agent.cjs")])
    for name, uses in (("new", {}), ("older", {("wrote", f"{tmp_path}/older"): True})):
        await local.result(seen := local.send(code.format(tmp_path / name)))
        assert (await local.stage.handoff(seen.task_id)).calls.outside == uses
