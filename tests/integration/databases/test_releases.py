"""A library's next release works as it does alone, and counts as unrecorded if its adapter does not fit it."""

import json
import re
import shutil
import sys
from importlib.machinery import PathFinder
from pathlib import Path

import pytest

from sidecar import hook
from tests.frameworks.environments import node_modules
from tests.integration.databases.conftest import HERE, alone
from tests.integration.databases.test_node import HEAD, LOCAL
from tests.integration.hook.conftest import Server
from tests.integration.local.conftest import Local
from tests.integration.support.mail_server import mail_server
from tests.matrix import matrix
from tests.overlay import overlay

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning:aiosmtpd")

ADAPTERS = Path(hook.__file__).parent / "python" / "_dhp_hook" / "libraries"
ORDER = "INSERT INTO orders (item) VALUES ('tea')"
USES = {
    "psycopg": "with connect() as db: db.execute(ORDER)",
    "asyncpg": "import asyncpg; await (await asyncpg.connect(ADDRESS)).execute(ORDER)",
    "aiosqlite": "import aiosqlite\nasync with aiosqlite.connect(ADDRESS) as db: "
    "await db.execute(ORDER), await db.commit()",
    "aiohttp": "import aiohttp\nasync with aiohttp.ClientSession() as web: await web.post(URL)",
    "httpcore": "import httpx; httpx.post(URL)",
}
CHANGES = {
    "psycopg: a member": (r"\b_num_transactions\b", "_depth"),
    "psycopg: the last patch": (r"\b_declare_gen\b", "_declare"),
    "psycopg: a method": (r"\b_select_current_result\b", "_select"),
    "psycopg: a parameter": (
        r"(def commit\(self|self\.commit\()\)",
        lambda m: m[1] + ", " * ("def" in m[1]) + "new=1)",
    ),
    "asyncpg: a member": (r"\b_addr\b", "_address"),
    "asyncpg: a method": (r"\b_check_conn_validity\b", "_check"),
    "aiosqlite: a member": (r"\b_connector\b", "_opener"),
    "aiohttp: a member": (r"\b_factory\b", "_maker"),
    "httpcore: a member": (r"\b_network_stream\b", "_wire"),
}


def release(source, target, old, new):
    """Copies a package, with one change throughout its source."""
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("__pycache__"))
    changes = 0
    for each in [*target.rglob("*.py"), *target.rglob("*.js")]:
        text, count = re.subn(old, new, each.read_text())
        each.write_text(text)
        changes += count
    assert changes


def next_release(tmp_path, change):
    """Returns the line with which a program gets a changed package."""
    name = change.partition(":")[0]
    spec = PathFinder.find_spec(name, [*sys.path, str(overlay(HERE / "drivers.txt"))])
    release(Path(spec.origin).parent, tmp_path / "next" / name, *CHANGES[change])
    return f"import sys; sys.path.insert(0, {str(tmp_path / 'next')!r})"


async def drivers_of(tasks, seen):
    uses = json.loads(await tasks.command("show", seen.task_id, "--json"))["protection"]["uses"]
    return {found[1] for each in uses if (found := re.match(r"the driver (\w+)", each["name"]))}


@pytest.mark.parametrize("change", matrix(CHANGES, ci=["psycopg: a member", "psycopg: a parameter"]))
async def test_a_changed_library_works_and_is_unrecorded_for_every_task(tasks, server, file, tmp_path, change):
    name = change.partition(":")[0]
    database = file if name == "aiosqlite" else server
    await tasks.start()
    await tasks.holding(at_work := tasks.send(next_release(tmp_path, change), "hold()"))
    with Server() as shop:
        seen = tasks.run(database, f"ORDER, URL = {ORDER!r}, 'http://127.0.0.1:{shop.port}/pay'", USES[name])
        assert (await tasks.result(seen), len(database.items) + len(shop.seen)) == ("None", 1)
    await tasks.result(later := tasks.send("pass"))

    assert [await drivers_of(tasks, each) for each in (at_work, seen, later)] == [{name}] * 3


async def test_an_adapter_that_fails_halfway_leaves_nothing_patched(tasks, server, tmp_path):
    await tasks.start()
    await tasks.result(tasks.send(next_release(tmp_path, "psycopg: the last patch")))
    seen = tasks.run(server, """
        methods = driver.Connection.connect, driver.Connection.commit, driver.Cursor.execute
        result = [hasattr(each, "__wrapped__") for each in methods]
    """)  # fmt: skip

    assert await tasks.result(seen) == "[False, False, False]"


@pytest.mark.parametrize("name", ["psycopg", "asyncpg", "aiosqlite"])
def test_a_drivers_adapter_checks_each_private_member_that_it_uses(name):
    source = (ADAPTERS / f"{name}.py").read_text()
    checked = re.findall(r"\w+", " ".join(re.findall(r"require\((?:\n[^)]*|.*)\)", source)))
    own = re.findall(r"self\.(_\w+)", source) if name != "aiosqlite" else []

    assert {*re.findall(r"\.(_[a-z]\w*)", source)} - {*checked, *own} <= {"_dhp", "_statusmessage"}


async def test_wrappers_take_and_refuse_the_arguments_that_their_originals_do(
    tasks, server, tmp_path, monkeypatch
):
    monkeypatch.setenv("NUMBERS", str(tmp_path / "numbers"))
    expected = alone(server, "with_odd_arguments")
    await tasks.start()
    seen = tasks.run(server, "import with_odd_arguments; result = with_odd_arguments.main(ADDRESS)")

    assert (await tasks.result(seen)).split("', '") == expected.split("', '")


NODE_CHANGES = ["pg _Promise", "pg _result", "pg prepareValue", "pg handleDataRow", "nodemailer getEnvelope"]


@pytest.mark.parametrize("change", matrix(NODE_CHANGES, ci=["pg _Promise"]))
async def test_a_changed_package_in_node_works_and_is_unrecorded(tasks, server, change):
    (name, member), modules = change.split(), node_modules(LOCAL / "node_drivers")
    directory = tasks.stage.directory
    release(modules / name, directory / "node_modules" / name, rf"\b{member}\b", "renamed")
    for each in (each for each in modules.iterdir() if each.name != name):
        (directory / "node_modules" / each.name).symlink_to(each)
    await Local.start(tasks, ["node", shutil.copy(LOCAL / "agent.cjs", directory)])
    await tasks.holding(at_work := tasks.send("await hold()"))
    with mail_server(directory) as mail:
        seen = tasks.send(f"const ADDRESS = {server.address!r}, port = {mail.ports['plain']};", HEAD, """
            const transport = require('nodemailer').createTransport({ host: '127.0.0.1', port, ignoreTLS: true });
            await transport.sendMail({ from: 'a@example.com', to: 'b@example.com', text: 'b' });
            return order('tea');
        """)  # fmt: skip
        assert (await tasks.result(seen), server.items, len(mail.mails)) == ("1", ["tea"], 1)

    assert [await drivers_of(tasks, each) for each in (at_work, seen)] == [{name}] * 2
