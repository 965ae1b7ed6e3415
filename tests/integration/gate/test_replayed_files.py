"""A replayed turn finds the workspace's files that it has edited as they were, and leaves them as they are."""

import os
import re
import signal
from contextlib import suppress

import pytest

from bridge.a2a.protocol.extension import DISPLACED_FILES, RESTORED, URI
from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import SLOW_S
from tests.integration.support.puppet import command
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
SESSION = """if True:
    import fcntl, os, sys, time
    os.mkdir(session := f"a{os.getpid():07x}{len(getattr(sys, 'locks', ()))}bcdef")
    Path(session, "history").write_text(f"hello from {session}")
    fcntl.flock(lock := open(f"{session}/.lock", "w"), fcntl.LOCK_EX)
    print(os.getpid(), file=lock, flush=True)
    sys.locks = [*getattr(sys, "locks", ()), lock]
"""
"""A turn that keeps its files in a directory whose name is not replayed."""
STORE_LATE = """
    import sys, threading
    def store(file=file, sleep=threading.Event().wait):
        for _ in range(20):
            sleep(0.03)
            with file.open("a") as out: out.write("!")
    sys.store = threading.Thread(target=store); sys.store.start()
    if not IS_RESTARTED: sys.store.join()
"""
STORE_AFTER = """
    import sys, threading
    def store(file=file, sleep=threading.Event().wait):
        {}
        with file.open("a") as out: out.write("!")
    sys.store = threading.Thread(target=store); sys.store.start()
"""
AWAIT_STORE = "\n    import sys; sys.store.join()"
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
    assert not {f"{URI}/forgotten", DISPLACED_FILES} & {*notices}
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


async def notices_of(gated, seen):
    await gated.result(seen)
    return (await gated.stage.task(gated.sidecar, seen.task_id))["metadata"]


async def test_files_that_a_replay_makes_under_other_names_are_not_a_persons_work(gated):
    await gated.start(gated.agent(), "--workspace", gated.files)
    for _ in range(2):
        await gated.result(gated.stage.send(gated.sidecar, SESSION, contextId="a"))
    histories = {each: each.read_text() for each in gated.files.glob("*/history")}
    await gated.restart_agent()
    notices = await notices_of(gated, gated.stage.send(gated.sidecar, "0", contextId="a"))

    assert (notices[RESTORED]["turns"], notices.get(DISPLACED_FILES)) == (2, None)
    assert {each: each.read_text() for each in gated.files.glob("*/history")} == histories


async def test_an_answer_that_a_replayed_turn_stores_just_after_its_end_is_not_stored_twice(gated):
    await gated.start(gated.agent(), "--workspace", gated.files)
    await gated.result(turn(gated, "a", 1, after=STORE_LATE))
    await gated.restart_agent()
    notices = await notices_of(gated, turn(gated, "a", 2, after="sys.store.join()", before="\n    import sys"))

    assert (notices[RESTORED]["turns"], histories(gated)) == (1, {"a": f"1{'!' * 20}2"})


@pytest.mark.parametrize("is_idle", matrix([False, True]))
async def test_a_replay_waits_for_the_writes_that_have_come_long_after_the_answers(gated, is_idle):
    await gated.start(gated.agent(), "--workspace", gated.files)
    for context, text in ("a1", "b1", "a2"):
        await gated.result(turn(gated, context, text, after=STORE_AFTER.format("sleep(1)")))
        await wait_for(lambda: all(each.endswith("!") for each in histories(gated).values()), SLOW_S)
    if is_idle:
        await gated.restart_agent()
    seen = turn(gated, "a", 3, before=AWAIT_STORE, after="hold()")
    if not is_idle:
        await gated.kill_agent(seen)
    notices = await notices_of(gated, seen)

    assert (notices[RESTORED]["turns"], notices.get(DISPLACED_FILES)) == (2, None)
    assert histories(gated) == {"a": "1!2!3", "b": "1!"}


async def test_a_replay_gets_a_persons_edit_that_looks_like_a_late_write(gated):
    await gated.start(gated.agent(), "--workspace", gated.files)
    for text in "12":
        await gated.result(turn(gated, "a", text))
        with (gated.files / "chats/a/history").open("a") as file:
            file.write("?")
    await gated.kill_agent(seen := turn(gated, "a", 3, after="hold()"))
    notices = await notices_of(gated, seen)

    assert (notices[RESTORED]["turns"], notices.get(DISPLACED_FILES)) == (2, None)
    assert histories(gated) == {"a": "1?2?3"}


async def test_a_late_write_that_has_come_during_the_killed_turn_is_made_once(gated):
    await gated.start(gated.agent(), "--workspace", gated.files)
    await gated.result(turn(gated, "a", 1, after=STORE_AFTER.format("sleep(2)")))
    await wait_for(lambda: histories(gated) == {"a": "1!"}, SLOW_S)
    await gated.result(turn(gated, "a", 2, after=STORE_AFTER.format("while not hasattr(sys, 'go'): sleep(0.01)")))
    seen = turn(gated, "a", 3, before="\n    import sys; sys.go = True; sys.store.join()", after="hold()")
    await gated.kill_agent(seen)

    assert (await notices_of(gated, seen))[RESTORED]["turns"] == 2
    assert histories(gated) == {"a": "1!2!3"}


async def test_a_replays_write_after_the_files_are_put_back_is_named(gated):
    await gated.start(gated.agent(), "--workspace", gated.files)
    is_late = "while IS_RESTARTED and not hasattr(sys, 'go'): sleep(0.01)"
    first = turn(gated, "a", 1, after=STORE_AFTER.format(is_late) + "    IS_RESTARTED or sys.store.join()\n")
    await gated.result(first)
    await gated.restart_agent()
    await gated.result(turn(gated, "a", 2, before="\n    import sys; sys.go = True; sys.store.join()"))

    [warning] = gated.sidecar.logged("after the files were put back")
    assert re.match(f"task {first.task_id}: its replay writes .*/chats/a/history", warning["message"])


async def test_a_fork_leaves_the_agent_the_locks_of_earlier_turns(gated):
    await gated.start(gated.agent(), "--workspace", gated.files)
    await gated.result(first := gated.stage.send(gated.sidecar, SESSION))
    output = await command(gated.stage, "fork", first.task_id, "--control-port", gated.sidecar.control_port)
    fork = re.search(r"[0-9a-f-]{36}", output.replace(first.task_id, ""))[0]

    async def state():
        found = (await gated.stage.handoff(fork)).state
        return found in ("completed", "review") and found

    assert (await wait_for(state, SLOW_S), len(gated.sidecar.notes("start"))) == ("completed", 1)


async def test_a_chmod_that_changes_nothing_is_no_write(gated):
    (file := gated.home / "data").touch(0o600)
    await gated.start(gated.agent())

    assert await gated.judged(f"os.chmod('{file}', 0o600)") == ("protected", set())
    assert await gated.judged(f"os.chmod('{file}', 0o640)") == ("protected_except", {"unrecorded"})
