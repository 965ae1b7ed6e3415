"""A shutdown costs no more than a kill: a failure that it may have caused is not a task's result."""

import json
import signal
import sys
import threading
from contextlib import nullcontext

import pytest

from sidecar.testing.processes import Process, free_port, wait_for
from tests.integration.launch.conftest import Attached
from tests.integration.support.origin import Handler, origin
from tests.matrix import matrix

pytestmark = pytest.mark.usefixtures("launch")

WAIT = "import time\nnote('waits')\nwhile not beside('go'): time.sleep(0.01)\n"
CALL = """
import urllib.request
try:
    result = urllib.request.urlopen(words[-1].removeprefix('url=')).read().decode()
except OSError:
    result = 'sorry'
"""


class Shop(Handler):
    def answer(self):
        self.respond(b"in stock")


@pytest.fixture
def hooked(agent):
    return [each for each in agent if each != "-S"]


def script(stage, text):
    (file := stage.directory / "script.py").write_text(text)
    return f"script:{file}"


class Gateway(Handler):
    def answer(self):
        self.respond(b"no upstream", 502)


@pytest.mark.parametrize("has_gateway", matrix([False, True]))
async def test_a_server_that_has_stopped_with_us_is_called_again_by_the_next_run(stage, hooked, has_gateway):
    sidecar, port = Attached(stage, hooked, ["--record-repeatable", stage.directory / "notes.log"]), free_port()
    await stage.ready()
    seen = stage.send(sidecar, f"{script(stage, WAIT + CALL)} url=http://127.0.0.1:{port}/stock")
    await sidecar.noted("waits")
    sidecar.keeper.signal(signal.SIGTERM)
    await wait_for(lambda: sidecar.logged("has been told to stop"))
    with origin(Gateway, port=port) if has_gateway else nullcontext():
        (stage.directory / "go").touch()
        assert await sidecar.keeper.exited() == 0

    with origin(Shop, port=port):
        sidecar.keeper.start()
        await seen.ended()
    assert (seen.completed, sidecar.notes("result")[-1]["value"]) == (True, "in stock")


async def test_a_run_with_unrecorded_work_gets_the_failure_and_finishes(stage, hooked):
    sidecar = Attached(stage, hooked)
    await stage.ready()
    write = f"open('{stage.directory}/ledger', 'a').close()\n"
    seen = stage.send(sidecar, f"{script(stage, write + WAIT + CALL)} url=http://127.0.0.1:{free_port()}/stock")
    await sidecar.noted("waits")
    sidecar.keeper.signal(signal.SIGTERM)
    await wait_for(lambda: sidecar.logged("has been told to stop"))
    (stage.directory / "go").touch()
    await seen.ended()
    assert (seen.completed, [each["value"] for each in sidecar.notes("result")]) == (True, ["sorry"])


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGWINCH])
async def test_a_task_that_fails_after_a_signal_runs_again_and_may_then_fail(stage, hooked, number):
    sidecar = Attached(stage, hooked)
    await stage.ready()
    seen = stage.send(sidecar, "hold fail")
    await sidecar.noted("run")
    sidecar.keeper.signal(number)
    await wait_for(lambda: sidecar.logged("has been told to stop") or sidecar.logged("has passed a signal"))
    (stage.directory / "go").touch()
    if number == signal.SIGTERM:
        assert await sidecar.keeper.exited() == 0
        sidecar.keeper.start()
    await seen.ended()
    assert (seen.completed, len(sidecar.notes("run"))) == (False, 2)


async def test_no_effect_begins_at_the_end_of_a_drain(stage, hooked, monkeypatch):
    monkeypatch.setenv("DHP_SIDECAR_DRAIN_S", "8")
    pay_for_ever = """
import itertools, urllib.request
for number in itertools.count():
    urllib.request.urlopen(words[-1].removeprefix('url='), str(number).encode()).read()
"""
    paid = []

    class Bank(Handler):
        def answer(self):
            paid.append(self.body)
            threading.Event().wait(0.2)
            self.respond(b"paid")

    with origin(Bank) as bank:
        sidecar = Attached(stage, hooked)
        await stage.ready()
        seen = stage.send(sidecar, f"{script(stage, pay_for_ever)} url={bank.url}/payments")
        task = await wait_for(lambda: paid and seen.task_id)
        sidecar.signal(signal.SIGTERM)
        assert await sidecar.exited() == 0
        calls = [json.loads(each.body) for each in await stage.journal(task) if each.kind == "call"]
    phases = [each["phase"] for each in calls]
    assert phases.count("intent") == phases.count("answer") == len(paid) > 3


async def test_send_follows_its_task_through_a_clean_restart(stage, hooked, monkeypatch):
    monkeypatch.setenv("DHP_SIDECAR_DRAIN_S", "1")
    sidecar = Attached(stage, hooked)
    await stage.ready()
    words = [sys.executable, "-m", "sidecar.cli", "send", "--port", str(sidecar.port), "hold"]
    stage.processes.append(send := Process("send", words, {}, stage.directory, ""))
    await wait_for(lambda: "light:" in send.log.read_text())
    sidecar.signal(signal.SIGTERM)
    assert await sidecar.exited() == 0
    (stage.directory / "go").touch()
    sidecar.start()
    assert (await send.exited(60), "hold" in send.log.read_text()) == (0, True)


async def test_the_directory_is_read_as_other_paths_are(stage, launch, monkeypatch):
    monkeypatch.setenv("PLACE", str(stage.directory))
    launch((), "--attach", '"$PLACE/shared"')
    await wait_for((stage.directory / "shared" / "keeper.sock").exists)
