"""A coding agent that the agent starts is part of it: its death loses the run, and its server is the agent's."""

import json
import shutil
import signal
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from sidecar.testing.processes import wait_for
from tests.integration.commands.conftest import NODE, PYTHON
from tests.integration.launch.conftest import running

matrix = pytest.mark.matrix
SERVER = """\
import http.server, subprocess, sys, urllib.request
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        urllib.request.urlopen(self.rfile.read(int(self.headers["Content-Length"])).decode(), b"x").read()
        self.send_response(204)
        self.end_headers()
with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
    print(server.server_port, flush=True)
    server.serve_forever()
"""
# The kernel frees a killed process's memory, and with it its variables, before it closes its sockets.
SLOW_TO_DIE = """\
import http.client, mmap, sys, threading, urllib.request
for _ in range({threads}):
    threading.Thread(target=threading.Event().wait, daemon=True).start()
memory = mmap.mmap(-1, {megabytes} * 2**20, mmap.MAP_SHARED | mmap.MAP_POPULATE)
getresponse = http.client.HTTPConnection.getresponse
http.client.HTTPConnection.getresponse = lambda connection: print("sent") or getresponse(connection)
urllib.request.urlopen(sys.argv[1], b"x")
"""


def program(bench, name, text):
    (path := bench.stage.directory / name).write_text(text)
    path.chmod(0o755)
    return str(path)


def waiting_cli(bench, end="echo whole"):
    """Returns a CLI that writes its process id and that of a child, and waits until the task may go on."""
    wait = f"until [ -e {bench.stage.directory}/go ]; do sleep 0.01; done"
    start = f"sleep 600 >/dev/null 2>&1 & echo half; echo $$ $! >> {bench.outside}/pids"
    return program(bench, "codex", f"#!/bin/sh\n{start}\n{wait}\nkill $!\n{end}\n")


async def processes_of_cli(bench):
    await wait_for(lambda: bench.count("pids"))
    return [psutil.Process(int(each)) for each in (bench.outside / "pids").read_text().split()]


async def reasons(bench, task=None):
    entries = await bench.stage.journal(task or bench.task)
    return [json.loads(each.body)["reason"] for each in entries if each.kind == "orphaned"]


@pytest.mark.parametrize(
    ("agent", "how", "number"),
    [
        (NODE, "spawn", signal.SIGKILL),
        (PYTHON, "unwaited", signal.SIGKILL),
        pytest.param(PYTHON, "run", signal.SIGTERM, marks=matrix),
        pytest.param(PYTHON, "with_loop", signal.SIGKILL, marks=matrix),
        pytest.param(PYTHON, "with_uvloop", signal.SIGKILL, marks=matrix),
        pytest.param(NODE, "spawnSync", signal.SIGHUP, marks=matrix),
    ],
)
async def test_a_run_whose_cli_is_killed_runs_again_in_the_same_process(bench, agent, how, number):
    if not shutil.which(agent[0]) or (how == "unwaited" and sys.platform != "linux"):
        pytest.skip("needs Node, or /proc")
    await bench.start(f"--record-repeatable={bench.outside}/pids,codex", agent=agent)
    await bench.send({"sh": [waiting_cli(bench)], "how": how})
    cli, child = await processes_of_cli(bench)

    cli.send_signal(number)
    await wait_for(lambda: bench.count("pids") == 2)

    assert (await bench.results())[0][1] == "half\nwhole\n"
    assert (await reasons(bench), len(bench.sidecar.notes("start")), running([child])) == (["cli_killed"], 1, [])


async def test_the_next_sidecar_watches_a_cli_that_has_outlived_the_last_one(bench):
    wait = f"until [ -e {bench.stage.directory}/go ]; do sleep 0.01; done"
    turn = f"curl -so /dev/null $url; echo $$ >> {bench.outside}/pids; {wait}; echo whole"
    cli = program(bench, "codex", f"#!/bin/sh\nwhile read url; do {turn}; done\n")
    await bench.start(f"--record-repeatable={bench.outside}/pids", attached=True, workspace=False)
    await bench.send({"sh": cli, "how": "kept", "line": f"{bench.url}/first"})
    await bench.end()
    [process] = await processes_of_cli(bench)
    bench.sidecar.signal(signal.SIGTERM)
    await bench.sidecar.exited()
    await bench.restart()
    await bench.send({"sh": cli, "how": "kept", "line": f"{bench.url}/second"})
    await wait_for(lambda: bench.count("pids") == 2)

    process.kill()

    assert await bench.results() == [["whole\n"]]
    assert await reasons(bench) == ["cli_killed"]


async def test_the_command_of_a_killed_cli_is_finished_for_the_rerun(bench):
    await bench.start()
    wait = f"until [ -e {bench.stage.directory}/go ]; do sleep 0.01; done"
    script = f"echo x >> {bench.outside}/log; {wait}; echo y >> {bench.outside}/log; echo done"
    await bench.send({"sh": script, "model": bench.model, "how": "native"})
    await wait_for(lambda: bench.count("log"))
    cli = next(each for each in running(bench.sidecar.family()) if each.name() == "claude")

    cli.kill()
    await wait_for(lambda: not running([cli]))

    assert (await bench.results())[0][:2] == [0, "done\n"]
    assert (await reasons(bench), bench.count("log"), len(bench.calls)) == (["cli_killed"], 2, 1)


@pytest.mark.matrix
async def test_the_cli_of_a_dead_agent_starts_no_command(bench):
    await bench.start(directory=bench.files / "{context}")
    wait = f"until [ -e {bench.stage.directory}/$1 ]; do sleep 0.01; done"
    cli = f'case $PWD in */late) echo >> {bench.outside}/cli; (set -- gate; {wait});; esac; "$SHELL" -c "$1"'
    program(bench, "claude", f"#!/bin/sh\n{cli}\n")
    script = f"echo >> {bench.outside}/$(basename $PWD); case $PWD in */early) set -- go; {wait};; esac"
    step, tasks = {"sh": script, "model": bench.model, "how": "native"}, []
    for name, sign in (("early", "early"), ("late", "cli")):
        (bench.files / name).mkdir()
        tasks.append(await bench.send(step, contextId=name))
        await wait_for(lambda sign=sign: bench.count(sign))
    keeper = psutil.Process(bench.sidecar.notes("start")[-1]["pid"]).parent()

    def waits_for_sidecar():
        """Whether the late command's stand-in has introduced itself, after which it hides its arguments."""
        with suppress(psutil.Error):
            late = (each for each in keeper.children(recursive=True) if each.status() != psutil.STATUS_ZOMBIE)
            return any(each.environ().get("PWD", "").endswith("/late") and "" in each.cmdline() for each in late)
        return False

    keeper.suspend()  # as on a busy machine, the agent's other processes live on for a while
    try:
        bench.kill_agent()
        await wait_for(lambda: reasons(bench))
        (bench.stage.directory / "gate").touch()
        await wait_for(lambda: bench.count("late") or waits_for_sidecar())
    finally:
        keeper.resume()

    assert [(await bench.end(each)).state for each in tasks] == ["completed"] * 2
    assert (bench.count("early"), bench.count("late"), len(bench.calls)) == (1, 1, 2)


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize(
    ("megabytes", "threads"), [(1, 0), pytest.param(2048, 0, marks=matrix), pytest.param(2048, 8, marks=matrix)]
)
async def test_a_call_that_outlives_its_cli_and_its_run_is_not_sent(bench, megabytes, threads):
    script = program(bench, "pay.py", SLOW_TO_DIE.format(megabytes=megabytes, threads=threads))
    wait = f"until [ -e {bench.stage.directory}/go ]; do sleep 0.01; done"
    pay = f"exec {sys.executable} -ISu {script} {bench.url}/pay > {bench.outside}/sent"
    cli = program(bench, "codex", f"#!/bin/sh\necho $$ >> {bench.outside}/pids\n{wait}\n{pay}\n")
    await bench.start(f"--record-repeatable={bench.outside}/pids,{bench.outside}/sent,codex")
    await bench.send({"sh": [cli], "how": "run"})
    [process] = await processes_of_cli(bench)
    keeper = psutil.Process(bench.sidecar.notes("start")[-1]["pid"]).parent()
    sidecar = psutil.Process(bench.sidecar.pid)

    keeper.suspend()
    try:
        bench.kill_agent()
        await wait_for(lambda: reasons(bench))
        sidecar.suspend()
        bench.stage.go()
        await wait_for(lambda: bench.count("sent"))
        process.kill()
        await wait_for(lambda: not Path(f"/proc/{process.pid}/cmdline").read_bytes())
    finally:
        sidecar.resume()
        keeper.resume()

    assert ((await bench.end()).state, bench.calls) == ("completed", ["/pay"])


@pytest.mark.parametrize("language", ["python", pytest.param("node", marks=matrix)])
async def test_a_cli_that_the_agent_ends_or_that_crashes_gives_an_ordinary_result(bench, language):
    cli = program(bench, "codex", '#!/bin/sh\necho ready\n[ -z "$1" ] || kill -SEGV $$\nexec sleep 600\n')
    agent, steps = {
        "python": (PYTHON, [
            {"sh": [cli, "crash"]},
            {"sh": [cli], "how": "ended", "name": "SIGTERM"},
            {"sh": [cli], "how": "ended", "name": "SIGKILL", "group": True},
            {"sh": [cli], "how": "ended", "name": "SIGKILL", "waits": False},
            {"sh": [cli], "how": "with_uvloop", "kills": True},
        ]),
        "node": (NODE, [{"sh": [cli], "how": how, "timeout": 1000} for how in ("spawn", "spawnSync")]),
    }[language]  # fmt: skip
    await bench.start(agent=agent)
    await bench.send(*steps)

    assert len(await bench.results()) == len(steps)
    assert await reasons(bench) == []


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("name", "state"), [("opencode", "completed"), pytest.param("other", "review", marks=matrix)]
)
async def test_only_a_coding_agents_server_is_the_agents_own(bench, name, state):
    await bench.start()
    step = {"sh": [program(bench, name, f"#!{sys.executable}\n{SERVER}")], "how": "served", "text": bench.url}
    await bench.send(step, "hold")
    bench.kill_agent()

    assert ((await bench.end()).state, bench.calls) == (state, ["/"])


@matrix
async def test_the_calls_of_a_server_that_an_earlier_task_has_started_are_the_later_tasks(bench):
    await bench.start(workspace=False)
    step = {"sh": [program(bench, "other", f"#!{sys.executable}\n{SERVER}")], "how": "served"}
    for path in ("first", "second"):
        await bench.send(step | {"text": f"{bench.url}/{path}"})
        await bench.results()

    calls = [json.loads(each.body) for each in await bench.stage.journal(bench.task) if each.kind == "call"]
    assert ["parent" in each for each in calls if each.get("label", "").endswith("/second")] == [False]
