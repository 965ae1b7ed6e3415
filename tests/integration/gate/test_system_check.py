"""The system shows the writes and connections of native code, which no hook sees."""

import asyncio
import os
import re
import socket
from pathlib import Path
from textwrap import dedent

import psutil
import pytest

from bridge.a2a.protocol.extension import FORGOTTEN
from sidecar.testing.processes import free_port, wait_for
from tests.integration.launch.conftest import Attached
from tests.integration.local.test_protection import REVIEW, review_of
from tests.matrix import matrix

pytestmark = pytest.mark.skipif(not os.access("/proc/self/io", os.R_OK), reason="it needs Linux's I/O counters")
CLEAN, NOT_RECORDED = ("protected", set()), ("protected_except", {"unrecorded"})
KEPT = "kept = libc.open(b'store.bin', os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o600)"
WRITES = {"open": "libc.write(kept, b'row', 3)", "closed": "native_append('rows.bin')"}


async def test_only_the_task_that_uses_native_code_is_charged(gated, counter):
    await gated.start(gated.agent(at_start=f"{KEPT}; link = native_connect({counter().port})"))
    late = f"libc.send(native_connect({counter().port}), b'x', 1, 0)"

    for code in (*WRITES.values(), *WRITES.values(), "libc.send(link, b'x', 1, 0)", late):
        assert (await gated.judged("1"), await gated.judged(code)) == (CLEAN, NOT_RECORDED), code


@pytest.mark.parametrize("file", WRITES)
async def test_a_write_just_before_the_death_holds_the_rerun(gated, file):
    await gated.start(gated.agent(at_start=KEPT), *REVIEW)
    await gated.holding(seen := gated.send(f"""
        note("hold")
        while not (DIRECTORY / "go").exists(): time.sleep(0.01)
        {WRITES[file]}; os.kill(os.getpid(), 9)
    """))  # fmt: skip
    gated.stage.go()

    [place] = (await review_of(gated, seen.task_id))["places"]
    assert (gated.files / place).read_text().strip() == "row"


@pytest.mark.parametrize(("code", "verdict"), [(WRITES["open"], "protected_except"), ("1", "protected")])
async def test_a_new_process_is_checked_for_all_its_first_tasks_but_not_for_its_start(gated, code, verdict):
    await gated.start(gated.agent(at_start=f"{KEPT}; {WRITES['open']}"))
    await gated.judged("1")
    await gated.restart_agent()
    agent, tasks = psutil.Process(gated.sidecar.notes("start")[-1]["pid"]), []
    [port] = [each.laddr.port for each in agent.net_connections() if each.status == psutil.CONN_LISTEN]

    agent.suspend()
    for _ in range(4):
        tasks.append(gated.send(code))
        await wait_for(lambda: unread_requests(port) >= len(tasks))
    agent.resume()

    for seen in tasks:
        await gated.result(seen)
    assert [(await gated.protection(each)).verdict for each in tasks] == [verdict] * 4


def unread_requests(port):
    """Counts the established connections to a port that have bytes in their receive queue."""
    rows = Path("/proc/net/tcp").read_text()
    return len(re.findall(rf":{port:04X} \S+ 01 \w+:0*[1-9A-F]", rows))


@pytest.mark.parametrize(("name", "rows", "is_forgotten"), [("rows.bin", 1, True), (".cache/a", 2, False)])
async def test_a_conversation_is_replayed_over_a_cache_but_not_over_a_store(gated, name, rows, is_forgotten):
    (gated.files / ".cache").mkdir()
    await gated.start(gated.agent(at_start=KEPT.replace("store.bin", name)))
    await gated.result(gated.stage.send(gated.sidecar, WRITES["open"], contextId="c"))
    await gated.restart_agent()
    await gated.result(seen := gated.stage.send(gated.sidecar, "1", contextId="c"))

    notices = (await gated.stage.task(gated.sidecar, seen.task_id)).get("metadata", {})
    assert ((gated.files / name).read_text(), FORGOTTEN in notices) == ("row" * rows, is_forgotten)


async def test_a_recorded_function_and_another_programs_file_are_not_charged(gated):
    await gated.start(gated.agent(at_start=f"{KEPT}; from sidecar.worker import recorded"))
    function = f"@recorded\ndef insert(): {'; '.join(WRITES.values())}\ninsert()"
    assert await gated.judged(function) == ("protected", {"during-step"})

    await gated.holding(seen := gated.send("note('hold')", "while not os.path.exists('edited'): time.sleep(0.01)"))
    (gated.files / "edited").write_text("by a person" * 100)
    await gated.result(seen)
    assert (await gated.protection(seen)).verdict == "protected"


async def test_an_agent_that_runs_apart_is_checked_too(gated):
    stage, port = gated.stage, free_port()
    table = "db = __import__('sqlite3').connect('shop.db', isolation_level=None, check_same_thread=False)"
    agent = [*gated.agent(at_start=f"{KEPT}; {table}; db.execute('create table t (a)')"), stage.directory]
    agent = ["env", f"LOCAL_AGENT_PORT={port}", *agent]
    gated.sidecar = Attached(stage, agent, ["--store", stage.store_url])
    await stage.ready()

    assert await gated.judged("db.execute('select * from t')") == CLEAN
    assert await gated.judged("db.execute('insert into t values (1)')") == CLEAN
    assert [await gated.judged(each) for each in WRITES.values()] == [NOT_RECORDED] * 2


@pytest.mark.parametrize(("name", "is_forgotten"), [("rows.bin", True), ("app.log", False)])
@pytest.mark.parametrize("is_idle", matrix([False, True]))
async def test_a_replay_writes_to_no_open_file_of_a_workspace_but_a_log(gated, name, is_forgotten, is_idle):
    await gated.start(gated.agent(at_start=KEPT.replace("store.bin", name)), "--workspace", gated.files)
    await gated.result(first := gated.stage.send(gated.sidecar, WRITES["open"], contextId="c"))
    if is_idle:
        await gated.restart_agent()
    seen = gated.stage.send(gated.sidecar, f"{WRITES['open']}; hold()", contextId="c")
    if not is_idle:
        await gated.kill_agent(seen)
    await gated.result(seen)

    notices = (await gated.stage.task(gated.sidecar, seen.task_id)).get("metadata", {})
    assert (FORGOTTEN in notices, bool((await gated.protection(first)).costs)) == (is_forgotten, is_forgotten)
    assert (gated.files / name).read_text() == "row" * (2 if is_forgotten else 3)


async def test_a_lock_file_that_stays_open_costs_no_conversation(gated):
    await gated.start(gated.agent(), "--workspace", gated.files)
    lock = f"sys.held = open('{gated.files}/.lock', 'w'); fcntl.flock(sys.held, fcntl.LOCK_EX)"
    code = f"import fcntl, os, sys; {lock}; print(os.getpid(), file=sys.held, flush=True)"
    await gated.result(first := gated.stage.send(gated.sidecar, code, contextId="c"))
    await gated.restart_agent()
    await gated.result(seen := gated.stage.send(gated.sidecar, "pass", contextId="c"))

    assert FORGOTTEN not in (await gated.stage.task(gated.sidecar, seen.task_id)).get("metadata", {})
    assert not (await gated.protection(first)).costs


@pytest.mark.parametrize("name", ["namer.new()", "os.getpid()"])
async def test_an_agent_that_enters_a_new_directory_in_each_turn_outlives_a_replay(gated, name):
    await gated.start(gated.agent(), "--workspace", gated.files)
    code = f"import namer, subprocess; os.mkdir(new := '{gated.files}/' + str({name})); os.chdir(new)"
    code += "; subprocess.run(['ls'], cwd=new)"
    await gated.result(gated.stage.send(gated.sidecar, code, contextId="c"))
    await gated.restart_agent()
    code = f"result = os.getcwd().startswith({str(gated.files)!r})"
    await gated.result(seen := gated.stage.send(gated.sidecar, code, contextId="c"))

    notices = (await gated.stage.task(gated.sidecar, seen.task_id)).get("metadata", {})
    assert (seen.text, FORGOTTEN in notices) == ("True", "getpid" in name)


ENTERS = {
    "asyncio": """
        import asyncio, namer
        os.mkdir(new := os.path.abspath(namer.new()))
        async def run(): await (await asyncio.create_subprocess_exec("ls", cwd=new)).wait()
        asyncio.run(run())
    """,
    "inherited": "import namer, subprocess; os.mkdir(new := namer.new()); os.chdir(new); subprocess.run(['ls'])",
    "node": """
        const cwd = require('acme').name();
        fs.mkdirSync(cwd);
        require('child_process').execFileSync('ls', { cwd });
    """,
}


@pytest.mark.parametrize("way", matrix([*ENTERS], ci=["asyncio"]))
async def test_a_commands_directory_keeps_the_id_that_a_library_has_made(gated, way):
    await gated.start(gated.agent("node" if way == "node" else "python"), "--workspace", gated.files)
    await gated.result(gated.stage.send(gated.sidecar, dedent(ENTERS[way]), contextId="c"))
    await gated.restart_agent()
    await gated.result(seen := gated.stage.send(gated.sidecar, "0", contextId="c"))

    assert FORGOTTEN not in (await gated.stage.task(gated.sidecar, seen.task_id)).get("metadata", {})


async def test_the_handshake_of_a_recorded_driver_is_not_charged(gated):
    await gated.start(gated.agent(at_start="import contextlib, psycopg"))
    with socket.create_server(("127.0.0.1", 0)) as silent:
        connect = f"psycopg.connect('postgresql://127.0.0.1:{silent.getsockname()[1]}/a', connect_timeout=2)"
        assert await gated.judged(f"with contextlib.suppress(psycopg.OperationalError): {connect}") == CLEAN


CHATTER = {
    "its log": "print('.' * 5000, flush=True)",
    "a database": "db.execute('insert into t values (zeroblob(5000))')",
}


@pytest.mark.parametrize("busy_with", matrix(CHATTER, ["its log"]))
async def test_a_file_that_another_program_keeps_rewriting_is_not_charged(gated, busy_with):
    table = "db = __import__('sqlite3').connect('shop.db', isolation_level=None, check_same_thread=False)"
    (status := gated.files / "status.json").write_text("tick -")
    await gated.start(
        gated.agent(at_start=f"{KEPT}; import coverage.tracer; {table}; db.execute('create table t (a)')")
    )
    await gated.judged("1")
    status.write_text("tick +")
    seen = gated.send(
        f"note('hold')\nwhile not (DIRECTORY / 'go').exists(): {CHATTER[busy_with]}; time.sleep(0.02)"
    )
    await gated.holding(seen)
    for tick in range(5):
        status.write_text(f"tick {tick}")
        await asyncio.sleep(0.2)  # so that several looks see a change
    gated.stage.go()

    await gated.result(seen)
    assert (await gated.protection(seen)).uses == []
    assert await gated.judged("native_append('status.json')") == NOT_RECORDED
