"""Tools with real clients that are not recorded: with ``--record-function``, a kill repeats nothing.

A case is skipped unless its library can be imported, and ``mongod``, ``mysqld`` or Chromium is on ``PATH``.
"""

import shutil
import signal
import socket
import subprocess
from contextlib import contextmanager, suppress

import pytest

from sidecar.testing.processes import free_port, wait_for
from tests.integration.local.conftest import SLOW_S
from tests.integration.local.test_named_functions import agent_with
from tests.integration.support.browser import CHROMIUM, FLAGS
from tests.integration.support.origin import Handler, origin

pytestmark = pytest.mark.matrix

MONGO = """
    from pymongo import MongoClient

    orders = MongoClient("127.0.0.1", %d).shop.orders

    def use(item):
        return str(orders.insert_one({"item": item}).inserted_id)
"""
MYSQL = """
    import pymysql

    def connect():
        return pymysql.connect(host="127.0.0.1", port=%d, user="root", database="shop")

    def use(item):
        with connect() as connection, connection.cursor() as cursor:
            cursor.execute("INSERT INTO orders (item) VALUES (%%s)", (item,))
            connection.commit()
            return cursor.lastrowid
"""
GRPC = """
    import grpc

    def use(item):
        with grpc.insecure_channel("127.0.0.1:%d") as channel:
            return channel.unary_unary("/shop.Shop/Order")(item.encode()).decode()
"""
BROWSER = """
    from playwright.sync_api import sync_playwright

    def use(item):
        with sync_playwright() as playwright:
            browser = playwright.chromium.launch(executable_path=%r, args=%r)
            page = browser.new_page()
            page.goto(f"http://shop.test/order/{item}")
            text = page.inner_text("body")
            browser.close()
            return text
"""
KEPT_BROWSER = """
    from playwright.sync_api import sync_playwright

    def launch():
        global page
        page = sync_playwright().start().chromium.launch(executable_path=%r, args=%r).new_page()

    def use(item):
        page.goto(f"http://shop.test/order/{item}")
"""
LAUNCH = CHROMIUM, [*FLAGS, "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
TASK = """
    from shop import tools
    result = tools.use("tea")
    result = asyncio.run(result) if inspect.iscoroutine(result) else result
    note("used", value=repr(result))
"""


def program(name):
    return shutil.which(name) or pytest.skip(f"{name} is not on PATH")


@contextmanager
def serving(*command, **options):
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **options) as server:
        try:
            yield
        finally:
            server.kill()


@contextmanager
def mysqld(data, port):
    """Serves the empty table ``shop.orders``."""
    server = [program("mysqld"), "--no-defaults", "--user=root", f"--datadir={data}"]
    subprocess.run([*server, "--initialize-insecure"], check=True, capture_output=True)
    (script := data / "init.sql").write_text(
        "CREATE DATABASE shop;\nCREATE TABLE shop.orders (id SERIAL, item TEXT);"
    )
    server += ["--bind-address=127.0.0.1", f"--port={port}", f"--socket={data}/s", "--mysqlx=OFF"]
    with serving(*server, f"--init-file={script}"):
        yield


async def listening(port):
    def is_open():
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return True

    await wait_for(is_open, SLOW_S, "the server listens")


async def check(local, tools, count):
    """``count`` returns how many orders the server has had."""
    agent = agent_with(local.stage.directory, tools=tools)
    await local.start(agent)
    first = local.send(TASK)
    assert "Traceback" not in await local.result(first)
    assert "not recorded" in await local.command("show", first.task_id)
    assert count() == 1
    local.sidecar.signal(signal.SIGTERM)
    await local.sidecar.exited(SLOW_S)
    local.stage.processes.remove(local.sidecar)
    (local.stage.directory / "notes.log").unlink()  # so that the next agent holds

    await local.start(agent, "--unrecorded", "review", "--record-function", "shop.tools:use")
    await local.kill_agent(second := local.send(TASK, "hold()"))

    await second.ended(SLOW_S)
    assert "not recorded" not in await local.command("show", second.task_id)
    assert [await local.result(second)] * 2 == local.noted("used")
    assert (count(), len(local.noted("start"))) == (2, 2)


async def test_mongodb(local, tmp_path_factory):
    pymongo, port, data = pytest.importorskip("pymongo"), free_port(), tmp_path_factory.mktemp("mongo")
    with serving(program("mongod"), "--port", str(port), "--dbpath", data, "--nounixsocket"):
        await listening(port)
        with pymongo.MongoClient("127.0.0.1", port) as client:
            await check(local, MONGO % port, lambda: client.shop.orders.count_documents({}))


class Shop(Handler):
    def answer(self):
        self.respond(b"%d" % len(self.server.seen))


@pytest.fixture
def site(monkeypatch):
    """As the user's proxy, it serves ``shop.test``, and takes the calls that Chromium makes for itself."""
    if not CHROMIUM:
        pytest.skip("Chromium is not on PATH")
    with origin(Shop) as server:
        for name in ("http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"):
            monkeypatch.setenv(name, server.url)
        for name in ("no_proxy", "NO_PROXY"):
            monkeypatch.setenv(name, "127.0.0.1,localhost")
        yield server


async def test_the_browser_of_a_function_counts_for_no_other_task(local, site):
    await local.start(
        agent_with(local.stage.directory, tools=BROWSER % LAUNCH), "--record-function", "shop.tools:use"
    )
    await local.holding(other := local.send("hold()"))

    await local.result(local.send(TASK))

    assert str(site.seen).count("/order/tea") == 1
    assert "not recorded" not in await local.command("show", other.task_id)


async def test_a_browser_that_outlives_its_function_still_works(local, site):
    agent = agent_with(local.stage.directory, tools=KEPT_BROWSER % LAUNCH)
    await local.start(agent, "--record-function", "shop.tools:launch")

    await local.result(task := local.send("from shop import tools; tools.launch(); tools.use('tea')"))

    assert str(site.seen).count("/order/tea") == 1
    assert "not recorded: shop.test:80" in await local.command("show", task.task_id)
