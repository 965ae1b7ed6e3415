"""A replayed turn finds the workspace's files that it has edited as they were, and leaves them as they are."""

import os
import signal
from contextlib import suppress

import pytest

from bridge.a2a.protocol.extension import RESTORED, URI
from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import SLOW_S
from tests.matrix import matrix

TURN = """
    from sidecar.worker import recorded
    @recorded
    def ask(history): return history
    file = Path("chats/{0}/history")
    result = ask(file.read_text() if file.parent.exists() else "")
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("a") as out: out.write("{1}")
"""
PAUSE = """
    if IS_RESTARTED and not (DIRECTORY / "go").exists(): note("replay"); time.sleep(600)
"""


def turn(gated, context, text, before="", after=""):
    code = f"if True:{before}{TURN.format(context, text)}{after}"
    return gated.stage.send(gated.sidecar, code, contextId=context)


def histories(gated):
    return {each.parent.name: each.read_text() for each in gated.files.glob("chats/*/history")}


@pytest.mark.parametrize("is_idle", matrix([False, True]))
async def test_a_history_in_a_file_is_not_forgotten(gated, is_idle):
    await gated.start(gated.agent(), "--workspace", gated.files)
    for context, text in ("a1", "b1", "a2"):
        await gated.result(turn(gated, context, text))
    if is_idle:
        await gated.restart_agent()
    seen = turn(gated, "a", 3, after="hold()")
    if not is_idle:
        await gated.kill_agent(seen)

    assert await gated.result(seen) == "'12'"
    notices = (await gated.stage.task(gated.sidecar, seen.task_id))["metadata"]
    assert notices[RESTORED]["turns"] == 2
    assert not {f"{URI}/forgotten", f"{URI}/displaced"} & {*notices}
    assert histories(gated) == {"a": "123", "b": "1"}


@pytest.mark.parametrize("end", matrix(["cancel", "agent", "sidecar"], ["cancel"]))
async def test_an_interrupted_replay_leaves_no_old_file(gated, end):
    stage = gated.stage
    (gated.files / "chats/a").mkdir(parents=True)
    (gated.files / "chats/a/history").write_text("0")
    await gated.start(gated.agent(), "--workspace", gated.files)
    await gated.result(turn(gated, "a", 1, before=PAUSE))
    await gated.kill_agent(seen := turn(gated, "a", 2, after="hold()"))
    replay = await gated.sidecar.noted("replay")
    assert histories(gated) == {"a": "0"}

    stage.go()
    if end == "cancel":
        assert "error" not in await stage.rpc(gated.sidecar, "CancelTask", {"id": seen.task_id})
    elif end == "agent":
        os.kill(replay["pid"], signal.SIGKILL)
    else:
        gated.sidecar.kill()
        await stage.restart(gated.sidecar)

    def is_back():
        with suppress(FileNotFoundError):
            return histories(gated) == {"a": "01" if end == "cancel" else "012"}

    await wait_for(is_back, SLOW_S, "the file is back")
