"""A dead agent's programs live on for a moment. Their calls must reach neither a server nor another task."""

import signal
import sys

import psutil
import pytest

from sidecar.testing.processes import wait_for
from tests.integration.commands.conftest import observed
from tests.integration.commands.test_killed_coding_agents import program, reasons

matrix = pytest.mark.matrix
# Its first request makes the connection known, so that the proxy can take the second without the keeper.
CLI = """\
import base64, http.client, os, pathlib, sys, time, urllib.parse
notes, proxy = pathlib.Path(sys.argv[1]), urllib.parse.urlsplit(os.environ["HTTP_PROXY"])
password = base64.b64encode(f"{proxy.username}:{proxy.password}".encode()).decode()
headers = {"Proxy-Authorization": f"Basic {password}", "Content-Type": "application/json"}
for url in sys.stdin:
    connection = http.client.HTTPConnection(proxy.hostname, proxy.port)
    connection.request("POST", urllib.parse.urljoin(url, "/first"), "{}", headers)
    connection.getresponse().read()
    (notes / "ready").touch()
    while not (notes / "gate").exists():
        time.sleep(0.01)
    connection.request("POST", url.strip(), '{"model": "m", "messages": []}', headers)
    (notes / "sent").touch()
    print(connection.getresponse().status, flush=True)
"""


async def start(bench, started_by, *, attached=False):
    """Starts the sidecar, and returns a CLI that the agent starts at its ``boot`` or in a ``task``."""
    script = program(bench, "cli.py", CLI)
    cli = program(bench, "codex", f"#!/bin/sh\nexec {sys.executable} -IS {script} {bench.outside}\n")
    bench.before += [f"ENGINE={cli}"] * (started_by == "boot")
    await bench.start(directory=bench.files / "{context}", attached=attached)
    return cli


async def send_call(bench, cli, url):
    task = await bench.send({"sh": cli, "how": "kept", "line": url})
    await wait_for((bench.outside / "ready").exists)
    return task


async def call_after_the_agents_death(bench, has_run_ended):
    keeper = psutil.Process(bench.sidecar.notes("start")[-1]["pid"]).parent()
    keeper.suspend()  # as on a busy machine, the agent's other processes live on for a while
    try:
        bench.kill_agent()
        await wait_for(has_run_ended)
        (bench.outside / "gate").touch()
        await wait_for((bench.outside / "sent").exists)
    finally:
        keeper.resume()


@observed
@pytest.mark.parametrize("started_by", ["task", pytest.param("boot", marks=matrix)])
async def test_an_orphans_model_call_does_not_end_another_tasks_command(bench, started_by):
    caller = await send_call(bench, await start(bench, started_by), bench.model)
    script = f"echo $$ > pid; until [ -e {bench.stage.directory}/go ]; do sleep 0.01; done"
    other, pid = await bench.send({"sh": script}, contextId="other"), bench.files / "other/pid"
    first = await wait_for(lambda: pid.exists() and pid.read_text())

    await call_after_the_agents_death(bench, lambda: reasons(bench, caller))
    await wait_for(lambda: len(bench.sidecar.notes("start")) == 2)

    assert ((await bench.end(other)).state, pid.read_text()) == ("completed", first)


@pytest.mark.parametrize(
    ("started_by", "path", "attached"),
    [
        ("boot", "/pay", False),
        pytest.param("boot", "/pay", True, marks=matrix),
        pytest.param("boot", "/chat/completions", False, marks=matrix),
        pytest.param("task", "/pay", False, marks=matrix),
    ],
)
async def test_an_orphans_call_is_sent_only_by_the_rerun(bench, started_by, path, attached):
    task = await send_call(bench, await start(bench, started_by, attached=attached), bench.url + path)

    await call_after_the_agents_death(bench, lambda: reasons(bench, task))

    assert ((await bench.end()).state, bench.calls) == ("completed", ["/first", path])


@pytest.mark.parametrize("attached", [pytest.param(False, marks=matrix), True])
async def test_a_last_call_at_a_planned_stop_is_sent(bench, attached):
    flush = f"cat; curl -sd x {bench.url}/flush; exit"  # the input ends with the agent
    script = f"#!/bin/sh\ntrap '{flush}' TERM\ntouch {bench.outside}/ready\nwhile :; do sleep 0.01; done\n"
    bench.before += [f"ENGINE={program(bench, 'engine', script)}"]
    await bench.start(attached=attached)
    await wait_for((bench.outside / "ready").exists)
    stopped = bench.sidecar.keeper if attached else bench.sidecar

    stopped.signal(signal.SIGTERM)
    await stopped.exited()

    assert bench.calls == ["/flush"]


@matrix
async def test_an_orphans_call_is_not_sent_after_a_kill_during_a_planned_stop(bench):
    log = bench.stage.directory / "run0.log"
    await send_call(bench, await start(bench, "boot"), f"{bench.url}/pay")
    bench.sidecar.signal(signal.SIGTERM)
    await wait_for(lambda: "stopping: 1 running" in log.read_text())

    await call_after_the_agents_death(bench, lambda: "the drain has ended" in log.read_text())
    await bench.sidecar.exited()
    await bench.restart()

    assert ((await bench.end()).state, bench.calls) == ("completed", ["/first", "/pay"])
