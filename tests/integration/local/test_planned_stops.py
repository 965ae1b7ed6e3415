"""A planned stop repeats nothing, under ``run --`` and ``--attach``, whichever side is told first."""

import signal

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.launch.conftest import Attached, Launched
from tests.integration.local.conftest import AGENT, SLOW_S
from tests.integration.local.test_protection import REVIEW, counter, handoff_of, review_of
from tests.integration.tasks.test_gateway import owners
from tests.matrix import matrix

__all__ = ["counter"]
WAIT = "note('hold')\nwhile not (DIRECTORY / 'go').exists(): time.sleep(0.01)"
STOPS = ["run", "sidecar", "keeper", "keeper sidecar", "sidecar keeper"]


async def start(local, stop, *options, names="ab"):
    """Starts a sidecar and its standby. ``stop`` is one of ``STOPS``."""
    stage, started = local.stage, []
    stage.ready_s = SLOW_S
    for name in names:
        command, own = [*AGENT, stage.directory], ["--store", stage.store_url, "--name", name, "--group", "g"]
        if stop == "run":
            stage.processes.append(Launched(stage.directory, name, command, [*own, *options]))
        else:
            Attached(stage, command, [*own, *options])
        started.append(stage.processes[-1])
    local.sidecar = started[0]
    await stage.ready()


async def tell(local, stop):
    """Sends the signals, and returns the processes that got them."""
    sidecar = local.sidecar
    processes = [sidecar.keeper if each == "keeper" else sidecar for each in stop.split()]
    for each in processes:
        each.signal(signal.SIGTERM)
        text = "running task(s) get up to" if each is sidecar else "has been told to stop"
        await wait_for(lambda text=text: sidecar.logged(text), SLOW_S, text)
    return processes


@pytest.mark.parametrize("stop", matrix(STOPS, ci=["keeper sidecar"]))
async def test_recorded_work_moves_and_unrecorded_work_finishes_where_it_is(local, counter, stop):
    before, after = counter(), counter()
    await start(local, stop, *REVIEW)
    staying, moving = local.send(before.use, WAIT), local.send(WAIT, after.use)
    await local.holding(staying, moving)

    told = await tell(local, stop)
    await local.sidecar.noted("hold", 3)
    await local.result(late := local.send("note('late')"))
    local.stage.go()

    assert [await local.result(each) for each in (staying, moving)] == ["None", "None"]
    assert [await each.exited() for each in told] == [0] * len(told)
    assert (before.count, after.count) == (1, 1)
    assert [(await owners(local.stage, each.task_id))[-1] for each in (moving, late)] == ["b", "b"]
    assert (await handoff_of(local, staying.task_id)).attempts == 1


async def test_a_new_task_waits_for_the_return_of_an_agent_that_stops_alone(local):
    await start(local, "keeper", names="a")
    await local.holding(running := local.send(WAIT))
    [keeper] = await tell(local, "keeper")
    late = local.send("result = IS_RESTARTED")
    await wait_for(lambda: late.frames)

    local.stage.go()
    await local.result(running)
    assert await keeper.exited() == 0
    keeper.start()

    assert await local.result(late) == "True"
    assert len(local.noted("hold")) == 1


@pytest.mark.parametrize("stop", matrix(["run", "keeper"], ci=[]))
async def test_a_run_that_outlasts_the_grace_period_waits_for_a_review(local, counter, stop):
    store = counter()
    (config := local.stage.directory / "brief.toml").write_text("drain_s = 0.5")
    await start(local, stop, *REVIEW, "--config", config)
    await local.holding(seen := local.send(store.use, WAIT))

    await tell(local, stop)

    assert ((await review_of(local, seen.task_id))["places"], store.count) == ([store.address], 1)
