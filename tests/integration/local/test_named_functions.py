"""``--record-function`` in a real agent that is killed, and the option that ``show`` suggests."""

import json
import shlex
import socket
import sys
from contextlib import ExitStack
from textwrap import dedent

import pytest

from sidecar.config.recording import RecordOptions
from sidecar.errors import ConfigError
from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import AGENT, SLOW_S

TOOLS = '''
    import functools, inspect, threading, uuid
    from __main__ import note

    TOOLS, LOCK = {}, threading.Lock()

    def tool(function):
        TOOLS[function.__name__] = function, function.__doc__, str(inspect.signature(function))
        return "no longer a function"

    def logged(function):
        @functools.wraps(function)
        def wrapper(*args, **kwargs):
            return function(*args, **kwargs)
        return wrapper

    @tool
    def order(item, /, count: int = 1, *more, lock=LOCK, **extras):
        """Orders an item."""
        note("called", value="order")
        return item, count, more, extras, str(uuid.uuid4())

    @logged
    async def mail(to):
        note("called", value="mail")
        raise KeyError(to)

    class Base:
        def pay(self, cents):
            return cents + 1

    class Till(Base):
        def __init__(self):
            self.lock = threading.Lock()

        def pay(self, cents):
            note("called", value="pay")
            return super().pay(cents)

    def make(account):
        def charge(cents):
            note("called", value="charge")
            return account, cents
        return charge, str(uuid.uuid4())

    def pages():
        yield 1
'''
SCRIPT = """
    import gc

    def make_early(account):
        def early():
            note("called", value="early")
            return account
        return early

    def in_script():
        note("called", value="in_script")
        return os.getpid()

    EARLY = make_early("a")
"""


def agent_with(directory, script="", **modules):
    """Returns the command of the agent with more code in its script, and with modules in the package ``shop``."""
    (directory / "shop").mkdir(exist_ok=True)
    for name, source in modules.items():
        (directory / "shop" / f"{name}.py").write_text(dedent(source))
    serving = 'note("start")'
    (directory / "main.py").write_text(AGENT[1].read_text().replace(serving, f"{dedent(script)}\n{serving}"))
    return [sys.executable, directory / "main.py"]


async def suggested(local, task):
    """Returns the words of the options that ``show`` prints for a task."""
    uses = json.loads(await local.command("show", task.task_id, "--json"))["protection"]["uses"]
    options = dict.fromkeys(each["option"] for each in uses if "option" in each)
    shown = await local.command("show", task.task_id)
    assert all(each in shown for each in options)
    return shlex.split(" ".join(options))


@pytest.mark.parametrize("last_line", ["", "gc.freeze()"])
async def test_a_rerun_does_not_call_the_named_functions(local, last_line):
    agent = agent_with(local.stage.directory, f"{SCRIPT}    {last_line}", tools=TOOLS, plugin=TOOLS)
    await local.start(
        agent, "--record-function", "shop.tools:order, shop/tools.py:mail,shop.tools:Till.pay:ignore=self",
        "--record-function", "shop.tools:make.charge,main:in_script,main.py:make_early.early,shop.plugin:order",
    )  # fmt: skip
    task = local.send("""
        from importlib.util import module_from_spec, spec_from_file_location
        from shop import tools
        spec = spec_from_file_location(f"m{os.getpid()}", DIRECTORY / "shop" / "plugin.py")
        spec.loader.exec_module(plugin := module_from_spec(spec))
        order, *description = tools.TOOLS["order"]
        charge, reference = tools.make("ann")
        result = [order("tea", 2, 3, note="hot"), plugin.TOOLS["order"][0]("milk"), tools.Till().pay(4)]
        result += [charge(5), reference, in_script(), EARLY(), make_early("b")()]
        try:
            await tools.mail("bob")
        except KeyError as error:
            result.append(repr(error))
        note("seen", value=[repr(result), *description])
        hold()
    """)
    await local.kill_agent(task)

    result = await local.result(task)

    [first, doc, signature], _ = local.noted("seen")
    assert result == first
    assert result.startswith("[('tea', 2, (3,), {'note': 'hot'}, ")
    assert result.endswith(""", 'a', 'b', "KeyError('bob')"]""")
    assert (doc, signature.startswith("(item, /, count: int = 1, *more, lock=<")) == ("Orders an item.", True)
    assert local.noted("called") == ["order", "order", "pay", "charge", "in_script", "early", "early", "mail"]
    assert local.sidecar.logged("--record-function") + local.sidecar.logged("bytecode") == []


async def test_a_repeatable_function_is_called_again_if_a_kill_interrupts_it(local):
    agent = agent_with(local.stage.directory, "def wait(): hold()")
    await local.start(agent, "--record-function", "main:wait:repeatable")
    await local.kill_agent(task := local.send("result = wait()"))

    assert (await local.result(task), len(local.noted("hold"))) == ("None", 2)


async def test_names_that_record_nothing_are_logged_before_the_first_task(local):
    agent = agent_with(local.stage.directory, SCRIPT, tools=TOOLS)
    names = "shop.tools:oder,shop.tools:pay,mian:in_script,shop.tools:pages,shop.tools:mail:ignore=too"
    await local.start(agent, "--record-function", f"{names},shop.tools:order")

    await wait_for(lambda: local.sidecar.logged("clients call"), SLOW_S, "the greeting")
    misspelled, method, module, generator, ignored = (
        each["message"] for each in local.sidecar.logged("--record-function")
    )
    assert "did you mean shop.tools:order" in misspelled
    assert "shop.tools:Till.pay" in method
    assert "did you mean main.py:in_script" in module
    assert "generator" in generator
    assert "cannot ignore too" in ignored


async def test_an_agent_without_the_hook_is_logged(local):
    await local.start([sys.executable, "-S", AGENT[1]], "--record-function", "agent:post")

    assert await wait_for(lambda: local.sidecar.logged("no Python program with the hook"), SLOW_S, "the warning")


@pytest.mark.parametrize(
    ("items", "cause"),
    [
        ("shop.tools.order", "colon"),
        ("shop/tools:order", "neither a module nor a file"),
        ("shop:order:repeat", "neither repeatable"),
        ("shop:order()", "not a Python name"),
        ("shop:order:ignore=", "not a Python name"),
        ("shop:order,shop:order:repeatable", "twice"),
    ],
)
def test_a_malformed_item_is_refused_with_its_cause(items, cause):
    with pytest.raises(ConfigError, match=cause):
        RecordOptions(functions=items).named_functions()


CLIENT = """
    import socket

    class Client:
        def __init__(self, port):
            self.socket = socket.create_connection(("127.0.0.1", port))

        def send(self, *_):
            self.socket.sendall(b"x")
            return self

        execute = commit = goto = new_page = send

        def close(self):
            self.socket.close()

    class Page(Client):
        pass
"""
USERS = """
    from client import Client, Page

    def connect(port):
        return Client(port)

    def order(port):
        connect(port).send()

    def refund(port):
        [Client(port).send() for _ in "a"]

    class Shop:
        def __init__(self, port):
            self.client = Client(port)

        def sell(self):
            self.client.send()

    def insert(port):
        Client(port).execute("INSERT INTO orders VALUES (1)").commit()

    def select(port):
        Client(port).execute("SELECT * FROM orders")

    def begin(port):
        Client(port).execute("INSERT INTO orders VALUES (1)")

    def finish(port):
        Client(port).commit()

    def fetch(port):
        page = Page(port).new_page()
        visit(page)
        page.close()

    def open_page(port):
        Page(port).new_page().goto()

    def visit(page):
        page.goto()

    def give_page(port):
        page = Page(port)
        page.send()
        return page
"""
SUGGESTIONS = {
    "order(port); refund(port)": "shop.users:order,shop.users:refund",
    "Shop(port).sell()": "shop.users:Shop.sell:ignore=self",
    "insert(port)": "shop.users:insert",
    "select(port)": "shop.users:select",
    "fetch(port)": "shop.users:fetch",
    "connect(port)": "",
    "begin(port)": "",
    "finish(port)": "",
    "insert(port); begin(port)": "",
    "open_page(port)": "",
    "visit(Page(port))": "",
    "give_page(port)": "",
}


async def test_show_suggests_only_functions_that_leave_nothing_open(local):
    (library := local.stage.directory / "site-packages").mkdir()
    (library / "client.py").write_text(dedent(CLIENT))
    script = f"sys.path.append({str(library)!r}); from shop.users import *"
    await local.start(agent_with(local.stage.directory, script, users=USERS))
    with ExitStack() as stack:
        ports = [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in SUGGESTIONS]
        task = local.send(*(f"port = {port}; {code}" for port, code in zip(ports, SUGGESTIONS, strict=True)))
        assert await local.result(task) == "None"

    uses = json.loads(await local.command("show", task.task_id, "--json"))["protection"]["uses"]
    options = {each["name"]: each.get("option", "").removeprefix("--record-function ") for each in uses}
    assert dict(zip(SUGGESTIONS, (options[f"127.0.0.1:{port}"] for port in ports), strict=True)) == SUGGESTIONS
