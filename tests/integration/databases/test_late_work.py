"""A task's work after its answer is not refused because of another task, or else the tasks say so."""

import json
import shutil

import pytest

from sidecar.testing.processes import wait_for
from tests.frameworks.environments import node_modules
from tests.integration.databases.test_node import HEAD, LOCAL
from tests.integration.hook.conftest import Server
from tests.integration.local.conftest import AGENT, SLOW_S, Local
from tests.integration.support.mail_server import mail_server
from tests.matrix import matrix

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning:aiosmtpd")

PYTHON = """
    import smtplib, subprocess, threading
    def save():
        with connect() as db:
            db.execute("INSERT INTO orders (amount) VALUES (1)")
    def call(): post(f"http://127.0.0.1:{SHOP}/pay", {})
    def mail(): smtplib.SMTP("127.0.0.1", MAIL).sendmail("a@example.com", "b@example.com", "Subject: a\\n\\nb")
    def command(): subprocess.run(["true"], check=True)
    def wait():
        while not (DIRECTORY / "go").exists(): time.sleep(0.01)
    def attempt(act):
        try: note("late", value=act() or "done")
        except Exception as error: note("late", value=repr(error))
    def straight(): wait(), attempt(save), attempt(call), attempt(mail), attempt(command)
    def looping():
        wait()
        for each in (save, call, mail, command):
            attempt(each)
"""
WITH_POLLER = """
import runpy, sys, threading, time
def poll():
    while True:
        time.sleep(0.01)
        if sys.jobs: sys.done.append(sys.jobs.pop()())
sys.jobs, sys.done, sys.argv = [], [], sys.argv[1:]
threading.Thread(target=poll, daemon=True).start()
runpy.run_path(sys.argv[0], run_name="__main__")
"""
CLAIM = """
    def claim():
        with connect(autocommit=AUTOCOMMIT) as db:
            return db.execute("UPDATE accounts SET balance = 0 WHERE name = %s RETURNING name", [NAME]).fetchall()
    sys.jobs.append(claim)
    while not sys.done: time.sleep(0.01)
    note("claimed", value=sys.done.pop())
"""
NODE_POLLER = """
globalThis.jobs = [];
setInterval(() => jobs.pop()?.(), 10);
"""
NODE_CLAIM = """
    async function claim() {
        if (!AUTOCOMMIT) await db.query('BEGIN');
        const { rows } = await db.query('UPDATE accounts SET balance = 0 WHERE name = $1 RETURNING name', [NAME]);
        if (!AUTOCOMMIT) await db.query('COMMIT');
        return rows.map(Object.values);
    }
    note('claimed', await new Promise((resolve) => jobs.push(() => resolve(claim()))));
"""


@pytest.fixture
def ports(tmp_path):
    """A line that names the servers' ports, and a function that counts their calls and mails."""
    with Server() as shop, mail_server(tmp_path) as mail:
        yield f"SHOP = {shop.port}; MAIL = {mail.ports['plain']};", lambda: (len(shop.seen), len(mail.mails))


async def cancel(tasks, seen):
    await tasks.holding(seen)
    await tasks.command("cancel", seen.task_id, "--control-port", str(tasks.sidecar.control_port))
    await seen.ended(SLOW_S)


async def late_outcomes(tasks, count=4):
    (tasks.stage.directory / "go").touch()
    await wait_for(lambda: len(tasks.noted("late")) >= count, SLOW_S)
    return tasks.noted("late")


async def tells_of_refusal(tasks, seen):
    return "refused_effect" in json.loads(await tasks.command("show", seen.task_id, "--json"))


@pytest.mark.parametrize(
    "start",
    matrix(
        ["Thread(target=straight)", "Thread(target=looping)", "Timer(0, straight)"], ci=["Thread(target=straight)"]
    ),
)
async def test_work_after_the_answer_is_done_although_another_task_was_canceled(tasks, file, ports, start):
    await Local.start(tasks, AGENT, arguments=["--cancels"])
    await cancel(tasks, tasks.send("hold()"))
    await tasks.result(seen := tasks.run(file, ports[0], PYTHON, f"threading.{start}.start()"))

    assert (await late_outcomes(tasks), len(file.items), ports[1]()) == (["done"] * 4, 1, (1, 1))
    assert not await tells_of_refusal(tasks, seen)


async def test_a_loop_that_may_serve_a_stopped_task_is_refused_and_both_tasks_say_so(tasks, file, ports):
    await Local.start(tasks, AGENT, arguments=["--cancels"])
    await tasks.result(first := tasks.run(file, ports[0], PYTHON, "threading.Thread(target=looping).start()"))
    await cancel(tasks, second := tasks.send("hold()"))

    assert "done" not in (await late_outcomes(tasks))[:3]
    assert (file.items, ports[1]()) == ([], (0, 0))
    assert [await tells_of_refusal(tasks, each) for each in (first, second)] == [True, True]
    assert f"these tasks: {first.task_id}, {second.task_id}" in tasks.sidecar.log.read_text()


@pytest.mark.parametrize("act", matrix(["save", "call", "mail", "command"], ci=["call"]))
async def test_work_that_overlaps_the_end_of_its_task_is_done_once(tasks, file, ports, act):
    await tasks.start()
    for count in range(1, 11):
        await tasks.result(tasks.run(file, ports[0], PYTHON, f"""
            began = threading.Event()
            def work():
                for _ in range(4): attempt({act}), began.set()
            for _ in range(3): threading.Thread(target=work).start()
            began.wait()
        """))  # fmt: skip
        assert {*await late_outcomes(tasks, 12 * count)} == {"done"}

    assert len(file.items) + sum(ports[1]()) == (0 if act == "command" else 120)


@pytest.mark.parametrize("autocommit", [True, False])
@pytest.mark.parametrize("language", ["python", "node"])
async def test_a_pollers_write_counts_for_a_task_only_if_it_changes_a_row(tasks, server, language, autocommit):
    directory, uses = tasks.stage.directory, []
    if language == "node":
        (directory / "node_modules").symlink_to(node_modules(LOCAL / "node_drivers"))
        (directory / "poller.cjs").write_text(NODE_POLLER)
        agent = shutil.copy(LOCAL / "agent.cjs", directory)
        await Local.start(tasks, ["node", "-r", directory / "poller.cjs", agent])
    else:
        await tasks.start(agent=[AGENT[0], "-c", WITH_POLLER, AGENT[-1]])
    for name in ("nobody", "ann"):
        if language == "node":
            values = json.dumps([server.address, autocommit, name])
            seen = tasks.send(f"const [ADDRESS, AUTOCOMMIT, NAME] = {values};", HEAD, NODE_CLAIM)
        else:
            seen = tasks.run(server, f"AUTOCOMMIT, NAME = {autocommit}, {name!r}", CLAIM)
        await tasks.result(seen)
        calls = (await tasks.handoff(seen)).calls
        uses.append(len(calls.unrecorded) if calls else 0)

    assert (uses, tasks.noted("claimed")) == ([0, 1], [[], [["ann"]]])
    assert server.rows[1] == [("ann", 0), ("bob", 100)]


DETACHED = {
    "python": """
        import threading
        def look():
            for _ in range(1):
                with connect(autocommit=True) as other: other.execute("SELECT 1 FROM accounts")
        db = connect(autocommit=True)
        if not IS_FIRST: db.execute("SELECT 2")
        vars(sys).setdefault("both", threading.Barrier(2)).wait()
        with vars(sys).setdefault("turn", threading.Lock()):
            (worker := threading.Thread(target=look)).start(), worker.join()
        sys.both.wait()
        db.execute("INSERT INTO orders (item) VALUES (%s)", [NAME])
        hold()
    """,
    "node": """
        const meet = (name) => new Promise((go) => (global[name] ? go(global[name]()) : (global[name] = go)));
        if (!IS_FIRST) await one('SELECT 2');
        await meet('before');
        await new Promise((resolve) => setTimeout(() => balance().then(resolve)));
        await meet('after');
        await order(NAME);
        await hold();
    """,
}


@pytest.mark.parametrize("is_first", [0, 1])
@pytest.mark.parametrize("language", DETACHED)
async def test_a_background_query_beside_another_task_does_not_end_the_replay(tasks, server, language, is_first):
    directory, seen = tasks.stage.directory, []
    (directory / "node_modules").symlink_to(node_modules(LOCAL / "node_drivers"))
    in_node = ["node", shutil.copy(LOCAL / "agent.cjs", directory)]
    await Local.start(tasks, AGENT if language == "python" else in_node)
    for name in ("rice", "tea"):
        code = DETACHED[language].replace("NAME", repr(name)).replace("IS_FIRST", str(is_first))
        if language == "python":
            seen.append(tasks.run(server, code))
        else:
            seen.append(tasks.send(f"const ADDRESS = {server.address!r};", HEAD, code))
    await tasks.kill_agent(*seen)
    for each in seen:
        await tasks.result(each)

    assert sorted(server.items) == ["rice", "tea"]
