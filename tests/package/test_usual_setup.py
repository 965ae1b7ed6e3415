"""The set-up that most users have, beside a control without the sidecar.

An ordinary user installs the wheel with pipx on the system's Python. The agent runs under ``uvicorn[standard]``,
calls a model and pays over HTTPS, uses SQLAlchemy on asyncpg, and has two tasks at once.
"""

import json
import os
import pwd
import re
import shutil
import signal
import subprocess
import tempfile
import threading
import uuid
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import httpx
import psutil
import pytest

from sidecar.base.net.certs import write_files
from sidecar.testing import free_port, wait_for
from sidecar.testing.postgres import query
from tests import runtimes
from tests.frameworks.environments import install, uv_program
from tests.integration.launch.conftest import running
from tests.integration.support.origin import Handler, origin
from tests.matrix import matrix
from tests.package.conftest import PIPX, ROOT, locked_versions, run

pytestmark = pytest.mark.timeout(900)  # it includes downloads

HERE, SYSTEM_PYTHON = Path(__file__).parent, Path("/usr/bin/python3")
OLDEST = re.search(r'requires-python = ">=(.*)"', (ROOT / "pyproject.toml").read_text())[1]
NEWEST = "3.14"  # on 3.15, pip needs a Rust compiler for orjson
ITEMS, SLOW_S = ("cake", "tea"), 120
AGENT = ("agent/bin/uvicorn", "clerk:app")


class Account:
    """The home of a user who is not root, with the agent in its own environment."""

    def __init__(self, home):
        self.home, self.ids = home, {}
        if os.geteuid() == 0:
            nobody = pwd.getpwnam("nobody")
            self.ids = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
            os.chown(home, nobody.pw_uid, nobody.pw_gid)
        self.env = {"HOME": str(home), "PATH": f"{home}/.local/bin:/usr/bin:/bin", "LANG": "C.UTF-8"}
        shutil.copy(HERE / "clerk.py", home)
        self._environment("agent", "--compile-bytecode", "--no-deps", "-r", HERE / "pins" / "clerk.txt")
        self._environment("pipx", PIPX)

    def _environment(self, name, *packages):
        install(uv_program(), "venv", "--python", SYSTEM_PYTHON, self.home / name)
        install(uv_program(), "pip", "install", "--python", self.home / name, *packages)

    def install(self, wheel, version):
        python = SYSTEM_PYTHON
        if version != "system":  # this user may be unable to reach the checkout
            shutil.copytree(runtimes.python(version).parents[1], self.home / "python", symlinks=True)
            python = self.home / "python" / "bin" / "python"
        (pins := self.home / "pins").write_text(locked_versions())
        index = {name: text for name, text in os.environ.items() if re.match(r"(?i)pip_|ssl_|\w+_proxy", name)}
        options = ["--python", python, f"--pip-args=-c {pins}"]
        self.run("pipx/bin/pipx", "install", *options, shutil.copy(wheel, self.home), **index)

    def run(self, *command, **env):
        return run(command, self.home, env=self.env | env, **self.ids)

    @asynccontextmanager
    async def serving(self, url, *command):
        """Starts a program, and yields it once it answers at a URL. Its output is the test's."""

        def is_ready():
            assert process.poll() is None
            with suppress(httpx.TransportError):
                return httpx.get(url).is_success

        with subprocess.Popen(command, cwd=self.home, env=self.env, start_new_session=True, **self.ids) as process:
            try:
                await wait_for(is_ready, SLOW_S, "it has started")
                yield process
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)


class Services(Handler):
    """The model and the shop. A call such as ``pay tea`` is answered with its name in capitals."""

    def answer(self):
        world, body = self.server.world, json.loads(self.body or "{}")
        if "messages" in body:
            name = body["messages"][0]["content"]
        else:
            name = f"pay {body['item']}" if body else self.path[1:].replace("/", " ")
        world.calls.append(name)
        if self.path == "/pay":
            world.payments.append((body["item"], body["order"], body["reference"]))
        if name in world.held:
            world.released.wait(SLOW_S)
        if "messages" in body:
            choice = {"message": {"role": "assistant", "content": name.upper()}, "finish_reason": "stop"}
            self.respond(json.dumps({"choices": [choice]}).encode(), content_type="application/json")
        else:
            self.respond(name.upper().encode(), content_type="text/plain")


class World:
    """Two tasks, and all that they have done outside the agent."""

    def __init__(self, database):
        self.database = database
        query(database, "CREATE TABLE orders (id serial PRIMARY KEY, item text, reference text, receipts text)")

    def rpc(self, method, **params):
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        return httpx.post(self.url, json=body, headers={"A2A-Version": "1.0"}, timeout=SLOW_S).json()["result"]

    def send(self, text):
        message = {"messageId": str(uuid.uuid4()), "role": "ROLE_USER", "parts": [{"text": text}]}
        return self.rpc("SendMessage", message=message, configuration={"returnImmediately": True})["task"]["id"]

    async def begin(self, url, *held):
        """Returns when each task waits for the answer to one of these calls."""
        query(self.database, "DELETE FROM orders")
        self.url, self.held, self.released, self.calls, self.payments = url, held, threading.Event(), [], []
        self.tasks = [*map(self.send, ITEMS)]
        await wait_for(lambda: {*held} <= {*self.calls}, SLOW_S, "both tasks are at work")

    async def end(self):
        """Returns the answers, the calls that cost money, and the rows."""

        def ended():
            tasks = [self.rpc("GetTask", id=each) for each in self.tasks]
            return all(each["status"]["state"] == "TASK_STATE_COMPLETED" for each in tasks) and tasks

        self.released.set()
        tasks = await wait_for(ended, SLOW_S, "both tasks have completed")
        answers = [part["text"] for task in tasks for each in task["artifacts"] for part in each["parts"]]
        assert sorted(query(self.database, "SELECT item, id, reference FROM orders")) == sorted(self.payments)
        paid = sorted(each for each in self.calls if not each.startswith("track"))
        return answers, paid, sorted(query(self.database, "SELECT item, receipts FROM orders"))


def agent_of(sidecar):
    family = psutil.Process(sidecar.pid).children(recursive=True)
    return [each for each in family if each.cmdline()[-1:] == [AGENT[-1]]][-1]


@pytest.fixture
def account():
    check = "import ensurepip, sys; assert sys.version_info >= (3, 11)"
    if not SYSTEM_PYTHON.exists() or subprocess.run([SYSTEM_PYTHON, "-c", check], check=False).returncode:
        pytest.skip("the system has no Python 3.11 or newer with python3-venv")
    with tempfile.TemporaryDirectory(dir="/tmp", ignore_cleanup_errors=True) as home:  # pytest's is private
        yield Account(Path(home))


@pytest.fixture
def world(account, postgres_url, tmp_path):
    write_files(tmp_path, ["localhost"], [])
    with origin(Services, tmp_path) as model, origin(Services, tmp_path) as shop:
        model.world = shop.world = World(postgres_url)
        account.env |= {
            "OPENAI_BASE_URL": f"{model.url}/v1",
            "OPENAI_API_KEY": "the-users-key",
            "SHOP_URL": shop.url,
            "SSL_CERT_FILE": str(shutil.copyfile(tmp_path / "ca.pem", account.home / "ca.pem")),
            "DATABASE_URL": re.sub(r"\A\w+", "postgresql+asyncpg", postgres_url),
        }
        yield shop.world


@pytest.fixture
def installed(account, wheel, python):
    account.install(wheel, python)


@pytest.mark.usefixtures("installed")
@pytest.mark.parametrize("python", matrix(["system", OLDEST, NEWEST]))
async def test_it_equals_the_run_alone_and_a_kill_repeats_nothing(account, world):
    names = ["UVICORN_PORT", *(f"DHP_SIDECAR_{each}PORT" for each in ("", "CONTROL_", "GRPC_", "RECORD_"))]
    account.env |= {name: str(free_port()) for name in names}
    agent, front, control = (f"http://127.0.0.1:{account.env[name]}/" for name in names[:3])
    protected = (f"{control}readyz", "dhp-sidecar", "run", "--", *AGENT)

    async with account.serving(f"{agent}.well-known/agent-card.json", *AGENT):
        await world.begin(agent, "plan cake", "plan tea")
        alone = await world.end()
    assert alone[0][1] == "PLAN TEA, PAY TEA, TRACK TEA, REPORT TEA, on uvloop"

    async with account.serving(*protected) as sidecar:
        assert 0 not in agent_of(sidecar).uids()
        await world.begin(front, "plan cake", "plan tea")
        assert await world.end() == alone
        for task in world.tasks:
            assert "verdict: protected\n" in account.run("dhp-sidecar", "show", task)

        await world.begin(front, "pay cake", "report tea")
        agent_of(sidecar).kill()
        assert await world.end() == alone

        await world.begin(front, "track cake", "track tea")
        family = psutil.Process(sidecar.pid).children(recursive=True)
        sidecar.kill()
        await wait_for(lambda: not running(family), SLOW_S, "the agent has ended with its sidecar")
    async with account.serving(*protected):
        assert await world.end() == alone
