"""``--record-function`` in a real agent that is killed."""

import sys
from textwrap import dedent

import pytest

from sidecar.base.config.recording import RecordOptions
from sidecar.base.errors import ConfigError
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
