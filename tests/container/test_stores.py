"""Agents with Redis and with named functions are killed at every step, as an ordinary user in a container.

The container has this machine's programs mounted. Its answers, payments and stores equal those of a run alone.
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, closing
from pathlib import Path
from types import SimpleNamespace

import grpc
import pytest

from sidecar.testing.processes import free_port
from tests.container.engine import ROOT
from tests.container.shapes import RESTRICTED, ContainerPair, until_ready
from tests.integration.local.test_named_clients import LAUNCH, listening, mysqld, program, serving
from tests.integration.redis.conversations import CASES, STEPS, alone, killed, world_of
from tests.integration.support.origin import Handler, origin

pytestmark = [pytest.mark.matrix, pytest.mark.timeout(900)]

NAMED = ("insert_document", "insert_row", "call_service", "fetch_page")
TOOLS = """
import grpc, pymongo, pymysql
from playwright.sync_api import sync_playwright

orders = pymongo.MongoClient("127.0.0.1", MONGO).shop.orders

def insert_document(name, text):
    orders.insert_one({"name": name, "text": text})
    return orders.count_documents({"name": name})

def insert_row(name, text):
    with pymysql.connect(host="127.0.0.1", port=MYSQL, user="root", database="shop") as connection:
        cursor = connection.cursor()
        cursor.execute("INSERT INTO orders (item) VALUES (%s)", (name,))
        connection.commit()
        return cursor.execute("SELECT * FROM orders WHERE item = %s", (name,))

def call_service(name, text):
    with grpc.insecure_channel(f"127.0.0.1:{GRPC}") as channel:
        return int(channel.unary_unary("/shop.Shop/Order")(name.encode()))

def fetch_page(name, text):
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=LAUNCH[0], args=LAUNCH[1])
        page = browser.new_page()
        page.goto(f"http://shop.test/{name}")
        count = int(page.inner_text("body"))
        browser.close()
        return count

ALL = insert_document, insert_row, call_service, fetch_page
"""
"""Each tool returns how often its server has been used for the conversation."""


class Site(Handler):
    def answer(self):
        self.respond(b"%d" % [path for _, path, *_ in self.server.seen].count(self.path))


@asynccontextmanager
async def with_tools(directory):
    orders, ports = [], [free_port(), free_port()]

    def order(item, _context):
        orders.append(item)
        return b"%d" % orders.count(item)

    methods = {"Order": grpc.unary_unary_rpc_method_handler(order)}
    service = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("shop.Shop", methods)])
    ports.append(service.add_insecure_port("127.0.0.1:0"))
    (data := directory.with_name(f"{directory.name}-mongo")).mkdir()
    mongod = program("mongod"), "--port", str(ports[0]), "--dbpath", data, "--nounixsocket"
    async with world_of("python", "tools", directory, "named_clients") as world:
        with ExitStack() as stack:
            stack.enter_context(serving(*mongod))
            stack.enter_context(mysqld(directory.with_name(f"{directory.name}-mysql"), ports[1]))
            service.start()
            stack.callback(service.stop, None)
            site = stack.enter_context(origin(Site))  # as the user's proxy, it takes Chromium's own calls too
            proxies = dict.fromkeys(("http_proxy", "https_proxy"), f"http://127.0.0.1:{site.server_port}")
            proxies["no_proxy"] = "127.0.0.1,localhost"
            world.env |= (
                proxies | {name.upper(): each for name, each in proxies.items()} | {"HOME": str(directory)}
            )
            (directory / "tools.py").write_text(f"MONGO, MYSQL, GRPC, LAUNCH = {[*ports, LAUNCH]}\n{TOOLS}")
            for each in ports:
                await listening(each)
            yield world


async def in_containers(engine, world, steps, *options):
    agent, directory = SimpleNamespace(image=lambda engine: engine.base()), world.directory
    directory.chmod(0o777)
    (directory / "home").mkdir()  # it lets the user reach a Python that is below /root
    (directory / "notes.log").chmod(0o666)
    shared = [Path("/usr"), ROOT / ".venv", Path(sys.base_prefix), *Path("/etc").glob("chromium*")]
    mounts = [word for each in shared for word in ("-v", f"{each}:{each}:ro")]
    mounts += ["-v", f"{directory}:{directory}", "--tmpfs", "/tmp:mode=1777", "-v", f"{directory}/home:/root"]
    options = ["--insecure", "--unrecorded=review", *options]
    with closing(ContainerPair(engine, agent, world, directory, options)) as pair:
        await pair.create_sidecar(
            [f"--env={name}={each}" for name, each in world.env.items() if "proxy" in name.lower()]
        )
        box = pair.create_agent([*RESTRICTED, "--user=1000", *mounts], world.command)
        await until_ready(*pair.parts)
        return await killed(world, steps, pair.url, lambda pid: box.run("bash", "-c", f"kill -9 {pid}"))


@pytest.mark.parametrize(("language", "way"), CASES[::3])
async def test_redis(engine, tmp_path, language, way):
    async with world_of(language, way, tmp_path / "alone") as world:
        expected = await alone(world, STEPS[way])
    async with world_of(language, way, tmp_path / "killed") as world:
        assert await in_containers(engine, world, STEPS[way]) == expected


async def test_named_functions(engine, tmp_path):
    async with with_tools(tmp_path / "alone") as world:
        expected = await alone(world, "1234")
    assert expected[0][-1] == ["4 [4, 4, 4, 4]"]
    async with with_tools(tmp_path / "killed") as world:
        names = ",".join(f"tools:{each}" for each in NAMED)
        assert await in_containers(engine, world, "1234", f"--record-function={names}") == expected
