"""An id stays with its call site when the agent is edited or moved, and never goes to another site."""

import shutil
import subprocess
from textwrap import dedent

import pytest

from tests.integration.hook.conftest import COMMANDS

POST = {
    "python": """
        import os, subprocess, sys, urllib.request
        from uuid import uuid4
        def post(name, id): urllib.request.urlopen(f"https://shop.test/{name}", str(id).encode()).close()
    """,
    "node": """
        const { randomUUID } = require('crypto');
        const post = (name, body) => fetch(`https://shop.test/${name}`, { method: 'POST', body });
    """,
}
FIRST = {
    "python": """
        def new(): return uuid4()
        def pay(path):
            reference = new()
            post("pay", reference)
            receipt = new()
            post("receipt", receipt)
            for name, id in {"a": uuid4(), "b": uuid4()}.items():
                post(name, id)
        def twins():
            id = uuid4()
            post("one", id)
            id = uuid4()
            post("two", id)
        def child():
            subprocess.run([sys.executable, __file__, "child"])
        if sys.argv[1:]:
            post("child", uuid4())
        else:
            pay(os.getcwd() + "/bill")
            twins()
            child()
    """,
    "node": """
        const make = () => randomUUID();
        const tools = {
          pay: { description: 'Pays.', async execute(sum) {
            const [reference, receipt] = [make(), make()];
            const id = randomUUID(); await post('pay', id);
            await post('reference', `${reference}`); await post('receipt', receipt);
          } },
          refund: { async execute() { const id = randomUUID(); await post('refund', id); } },
        };
        async function twins() {
          let id = randomUUID(); await post('one', id);
          id = randomUUID(); await post('two', id);
          id = randomUUID(); await post('three', id);
        }
        function child() { require('child_process').execFileSync(process.execPath, [__filename, 'child']); }
        if (process.argv[2]) post('child', randomUUID());
        else { tools.pay.execute(); tools.refund.execute(); twins(); child(); }
    """,
}
EDITED = {
    "python": '''
        # A comment, other formatting, other code, and another order.
        def twins():
            """Pays twice."""
            id = uuid4()
            post('one', id)

            id = uuid4()
            post('two', id)
        def new():
            return (
                uuid4()
            )
        def pay(path):
            post("added", new())
            if path:
                receipt = new()  # now first
            reference = new()
            post("pay", reference), post("receipt", receipt)
            for name, id in {
                'a': uuid4(),
                'b': uuid4(),
            }.items():
                post(name, id)
        def child():
            sys.stdout.flush()
            subprocess.run([sys.executable, __file__, "child"])
        if sys.argv[1:]:
            post("child", uuid4())
        else:
            twins()
            child()
            pay(os.getcwd() + "/bill")
    ''',
    "node": """
        // A comment with a ' and a {, other formatting, other code, and another order.
        const make = () =>
          randomUUID()
        const tools = {
          refund: {
            async execute() {
              const id = randomUUID()
              await post("refund", id)
            },
          },
          pay: {
            description: `Pays ${[1].map((each) => { return `}${each}` })}.`,
            async execute(sum, more) {
              const added = randomUUID(), quote = /["'{]/.test(sum) / 2
              const [reference, receipt] = [
                make(), /* } */
                make(),
              ]
              if (!more) {
                let id = randomUUID()
                await post("pay", id)
              }
              await Promise.all([post("reference", reference), post("receipt", receipt), post("added", added)])
            },
          },
        }
        async function twins() {
          let id = randomUUID()
          await post("one", id)
          id = randomUUID()
          await post("two", id)
          id = randomUUID()
          await post("three", id)
        }
        function child() {
          process.title
          require("child_process").execFileSync(process.execPath, [__filename, "child"])
        }
        if (process.argv[2]) post("child", randomUUID())
        else {
          twins()
          child()
          tools.refund.execute()
          tools.pay.execute()
        }
    """,
}
SITES = {
    "python": ['a = uuid4()\npost("a", a)', 'b = uuid4()\npost("b", b)'],
    "node": ["var a = randomUUID(); post('a', a);", "var b = randomUUID(); post('b', b);"],
}


@pytest.fixture(params=POST)
def language(request):
    if not COMMANDS[request.param][0]:
        pytest.skip("Node.js is not installed")
    return request.param


@pytest.fixture
def run(language, hooked, proxy, tmp_path_factory):
    """Returns a function that runs an agent in a new directory, and returns the id that it sent to each path."""

    def run(*lines):
        file = tmp_path_factory.mktemp("checkout") / ("agent.py" if language == "python" else "agent.cjs")
        file.write_text("\n".join(map(dedent, (POST[language], *lines))))
        env = hooked(DHP_HOOK_RUN=f"a{(before := len(proxy.seen))}.{int(bool(before))}.own..")
        subprocess.run([COMMANDS[language][0], file], cwd=file.parent, env=env, check=True, timeout=60)
        return {each.target.rpartition("/")[2]: each.body.decode() for each in proxy.seen[before:]}

    return run


@pytest.mark.sampled
def test_an_edited_agent_in_another_directory_gets_its_ids_again(language, run):
    first, again = run(FIRST[language]), run(EDITED[language])

    assert again.pop("added") not in first.values()
    assert again == first
    assert len(set(first.values())) == len(first) >= 7


@pytest.mark.sampled
def test_a_new_call_on_an_old_calls_line_does_not_get_its_id(language, run):
    first, again = run(SITES[language][0]), run(*reversed(SITES[language]))

    assert again["a"] == first["a"] != again["b"]


@pytest.mark.parametrize("language", ["python"], indirect=True)
def test_an_id_follows_its_item_when_a_loop_is_reordered(run):
    loops = ["for name in names: post(name, uuid4())", "[post(name * 2, uuid4()) for name in names]"]
    first, again = run("names = 'ab'", *loops), run("names = 'cba'", *loops)

    assert first.items() < again.items()
    assert len(set(again.values())) == 6


THREADS = """
    import ast, gc, threading
    def parse_meanwhile(phase, _):  # as a finalizer would, it lets another thread run inside `ast.parse`
        if TROUBLE and phase == "start" and sys._getframe(1).f_code is ast.parse.__code__:
            other = threading.Thread(target=ast.parse, args=["1"])
            other.start(), other.join()
    gc.callbacks.append(parse_meanwhile)
    gc.set_threshold(20)
    post("pay", uuid4())
    post("collects", gc.isenabled())
"""
NO_DESCRIPTOR = """
    def refuse(event, args):
        if event == "open" and args[0] == __file__ and TROUBLE:
            raise OSError(24, "Too many open files")
    sys.addaudithook(refuse)
    for name in ("first", "second"):
        post(name, uuid4())
        TROUBLE = False
"""


@pytest.mark.parametrize("language", ["python"], indirect=True)
def test_a_thread_that_parses_at_the_same_time_does_not_rename_a_site(run, monkeypatch):
    """Python 3.11 raises ``SystemError`` there before 3.11.8, and Debian 12 has 3.11.2."""
    monkeypatch.setitem(COMMANDS, "python", [shutil.which("/usr/bin/python3.11") or COMMANDS["python"][0]])
    first, again = run("TROUBLE = True", THREADS), run("\nTROUBLE = False", THREADS)

    assert first == again
    assert first["collects"] == "True"


@pytest.mark.parametrize("language", ["python"], indirect=True)
def test_a_passing_error_is_logged_and_does_not_rename_a_site(run, proxy):
    first, again = run("TROUBLE = True", NO_DESCRIPTOR), run("\nTROUBLE = False", NO_DESCRIPTOR)

    assert first["second"] == again["second"]
    assert ["raised OSError" in each for each in proxy.notes] == [True]


@pytest.mark.parametrize("language", ["node"], indirect=True)
def test_a_script_that_is_in_use_is_parsed_once_among_many_others(run):
    uses = [f"randomUUID(); other({number});" for number in range(40)]
    sent = run("""
        const [fs, { Hash }] = [require('fs'), require('crypto')];
        const [source, { update }] = [fs.readFileSync(__filename, 'utf8'), Hash.prototype];
        let checks = 0; // the hook compares a script's hash before it parses it
        Hash.prototype.update = function (data, ...rest) {
          checks += data === source;
          return update.call(this, data, ...rest);
        };
        function other(number) {
          fs.writeFileSync(`${number}.cjs`, `require('crypto').randomUUID(); // ${number}`);
          require(`./${number}.cjs`);
        }
    """, *uses, "post('checks', `${checks}`);")  # fmt: skip

    assert sent["checks"] == "1"
