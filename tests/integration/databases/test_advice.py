"""Tasks go to review for many causes. With the advice of those reviews, the same tasks survive the same kill."""

import json
import re
import shlex
import threading

import pytest

from tests.integration.databases.conftest import Database, Tasks
from tests.integration.databases.test_kills import ORDER
from tests.integration.local.test_protection import Counter, review_of
from tests.integration.support.origin import Handler, origin
from tests.integration.support.stage import staged

OPTION = re.compile(r"(--record-(?:repeatable|except|idempotent)) ((?:'[^']*'|\"'\")+|[^\s)]*[^\s.)])")
NEW_QUERY = """
    IS_RESTARTED and balance()
    db.commit()
    db.execute("UPDATE accounts SET balance = balance - 10")
    db.commit()
    hold()
"""
FUNCTION = """
    from sidecar.worker import recorded
    @recorded
    def {name}(NAME):
        {inside}
    {name}({argument})
    {after}
"""


class Shop(Handler):
    def answer(self):
        if self.path == "/drop" and not self.server.has_dropped.is_set():
            self.server.has_dropped.set()
            self.close_connection = True
        else:
            self.respond(b"{}")


def advised(question, name):
    """Returns the option that a user takes who knows that a number changes if the cause's name says so."""
    flag = "--record-idempotent" if "idempotent" in name else ""
    options = [each for each in OPTION.findall(question["avoid"]) if flag in ("", each[0])]
    if "--record-except" in dict(options):
        return shlex.split(" ".join(word for option in options for word in option))
    options = [each for each in options if each[0] == options[-1][0]]
    return shlex.split(" ".join(options[-1 if "changing" in name else 0]))


async def run_and_kill(tasks, causes, *options):
    await tasks.start(*options)
    seen = {}
    for name, code in causes.items():
        seen[name] = tasks.send(code) if isinstance(code, str) else tasks.run(*code)
        await tasks.holding(*seen.values())
    tasks.kill()
    return seen


async def follow(directory, make_causes, *options):
    """``make_causes`` returns programs by name; one that uses a database is a tuple, as for ``Tasks.run``."""
    flags, decorators = [], {}
    for each in ("before", "after"):
        (directory / each).mkdir()
    async with staged(directory / "before") as stage:
        for name, seen in (await run_and_kill(tasks := Tasks(stage), make_causes(), *options)).items():
            await review_of(tasks, seen.task_id)
            shown = json.loads(await tasks.command("review", "show", seen.task_id, "--json"))
            question = shown["review"]["advice"]["questions"][0]
            if "function" in name:
                assert not OPTION.search(question["avoid"])
                decorators[name] = re.findall(r"@recorded\(.*?\)", question["avoid"])[-("ignored" not in name)]
            else:
                flags += advised(question, name)
    causes = make_causes()
    causes |= {name: causes[name].replace("@recorded", each) for name, each in decorators.items()}
    async with staged(directory / "after") as stage:
        for name, seen in (await run_and_kill(tasks := Tasks(stage), causes, *options, *flags)).items():
            assert await tasks.result(seen) == "None", (name, flags)


async def test_calls_functions_and_databases(tmp_path, server, file):
    other = Database(tmp_path / "a b,[c].db")
    update = "db.execute('UPDATE accounts SET balance = ?', [os.getpid()]); db.commit(); hold()"
    differs = {"inside": "pass", "argument": "os.getpid()", "after": "hold()"}

    def causes():
        shop.has_dropped = threading.Event()
        return {
            "another body": f"post('{shop.url}/pay', os.getpid()); hold()",
            "a process id in a path": f"post(f'{shop.url}/workers/{{os.getpid()}}', 1); hold()",
            "a random port": f"post(['{shop.url}', '{moved.url}'][IS_RESTARTED] + '/moved', 1); hold()",
            "a lost answer, idempotent": f"try: post('{shop.url}/drop', 1)\nfinally: hold()",
            "an interrupted function": FUNCTION.format(name="a", inside="hold()", argument=1, after=""),
            "a function's argument": FUNCTION.format(name="b", **differs),
            "a function's argument, ignored": FUNCTION.format(name="c", **differs),
            "a new query of Postgres": (server, ORDER, NEW_QUERY),
            "a new query of SQLite": (file, ORDER, NEW_QUERY),
            "another row": (other, ORDER, update),
        }

    with origin(Shop) as shop, origin(Shop) as moved:
        await follow(tmp_path, causes)


@pytest.mark.matrix
async def test_unrecorded_uses(tmp_path):
    (tmp_path / "real").mkdir()
    (tmp_path / "link").symlink_to("real")

    def causes():
        return {
            "a changing port": f"{Counter().use}; hold()",
            "a changing file": f"Path(f'{tmp_path}/state.{{os.getpid()}}.tmp').write_text('a'); hold()",
            "a file behind a link": f"Path('{tmp_path}/link/state').write_text('a'); hold()",
        }

    await follow(tmp_path, causes, "--unrecorded", "review")


@pytest.mark.matrix
async def test_commands(tmp_path):
    script = f"{{}}; echo >/dev/tcp/127.0.0.1/{Counter().port}{{}}".format

    def causes():
        scripts = {
            "a process id": script("echo worker PID", ""),
            "several lines": script("true  a,b PID", "\nls -d /tmp/"),
            "a secret": script("API_KEY=hunter2hunter2 true PID [x]", ""),
            "a long one": script("test PID", "; true" * 20),
        }
        run = "import subprocess; subprocess.run(['bash', '-c', {!r}.replace('PID', str(os.getpid()))]); hold()"
        return {name: run.format(each) for name, each in scripts.items()}

    await follow(tmp_path, causes)


@pytest.mark.matrix
async def test_a_transaction_that_is_too_large_to_replay(tmp_path, file):
    large = """
        db.execute("UPDATE accounts SET balance = 1 RETURNING zeroblob(9000000)").fetchall()
        db.commit()
        hold()
    """
    await follow(tmp_path, lambda: {"large rows": (file, ORDER, large)})
