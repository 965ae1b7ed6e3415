"""A re-run is given what the agent's own code has drawn, and nothing else."""

import time
from textwrap import dedent

import pytest

PYTHON = [
    "random.random()", "random.randint(0, 10**12)", "random.sample(range(10**6), 3)", "own.getrandbits(64)",
    "random.Random().uniform(0, 1)", "[random.shuffle(deck := [*range(30)]), deck]", "str(uuid.uuid1())",
    "uuid.uuid4().int % 10**12", "time.time()", "time.time_ns()", "datetime.now().isoformat()",
    "str(datetime.now(timezone.utc))", "str(datetime.utcnow())", "str(datetime.today())", "str(Row().at)",
    "sum(random.random() for _ in range(20_000))",
]  # fmt: skip
PYTHON_SECRETS = [
    "secrets.token_hex(16)", "secrets.token_urlsafe(32)[:12]", "os.urandom(12).hex()", "secrets.randbelow(10**12)",
    "''.join(secrets.choice('abcdefghijk') for _ in range(14))", "random.SystemRandom().randint(0, 10**12)",
    "f'{secrets.randbits(64):x}'",
]  # fmt: skip
NODE = [
    "Math.random()", "Date.now()", "new Date().toISOString()", "randomUUID().slice(9, 23)",
    "Array.from(Array(20000), () => Math.random()).reduce((one, other) => one + other)",
]  # fmt: skip
NODE_SECRETS = [
    "crypto.randomBytes(16).toString('hex')", "crypto.randomInt(1e12)",
    "Buffer.from(crypto.getRandomValues(new Uint8Array(12))).toString('base64url')",
    "(await require('util').promisify(crypto.randomBytes)(12)).toString('base64')",
    "crypto.randomFillSync(Buffer.alloc(8)).toString('hex')",
]  # fmt: skip
PREAMBLE = """
import dataclasses, os, random, secrets, time, uuid
from datetime import datetime, timezone
own = globals().get("own") or random.Random()
Row = dataclasses.make_dataclass("Row", [("at", datetime, dataclasses.field(default_factory=datetime.now))])
"""


def program(language, expressions, *, is_sent=False):
    """Returns code that draws, calls with or without the values, and returns nothing but their digests."""
    if language == "python":
        lines = "".join(f"    {each},\n" for each in expressions)
        sent = "values" if is_sent else "''"
        return f"{PREAMBLE}values = [\n{lines}]\npost('a', {sent})\nresult = [str(each)[::-1] for each in values]"
    return f"""const crypto = require('crypto'), values = [{", ".join(expressions)}];
        await post('a', {"JSON.stringify(values)" if is_sent else "''"});
        return values.map((each) => [...String(each)].reverse().join(''));"""


def differ(first, second):
    return all(one != other for one, other in zip(first, second, strict=True))


@pytest.mark.parametrize(("language", "expressions"), [("python", PYTHON), ("node", NODE)])
@pytest.mark.sampled
def test_own_draws_are_given_again_to_one_asker(agent_of, language, expressions):
    agent, code = agent_of(language), program(language, expressions)
    first, again, later = agent("a1", code), agent("b2", code, rerun=True), agent("b2", code, rerun=True)

    assert dict(zip(expressions, again, strict=True)) == dict(zip(expressions, first, strict=True))
    assert differ(first, later)
    assert differ(first, agent("c3", code))
    assert "the hook" not in agent.log()


@pytest.mark.parametrize(("language", "expressions"), [("python", PYTHON_SECRETS), ("node", NODE_SECRETS)])
@pytest.mark.parametrize("is_sent", [True, False])
def test_a_secret_is_given_again_only_if_it_was_sent(agent_of, proxy, language, expressions, is_sent):
    agent, code = agent_of(language), program(language, expressions, is_sent=is_sent)
    first, again = agent("a1", code), agent("b2", code, rerun=True)

    if is_sent:
        assert dict(zip(expressions, again, strict=True)) == dict(zip(expressions, first, strict=True))
        assert {each[::-1] for each in first} <= {*proxy.seen[0].listed["secrets"]}
    else:
        assert differ(first, again)
        assert not proxy.drawn


def test_a_secret_that_becomes_state_of_the_process_is_not_recorded(python, proxy, tmp_path):
    module = """
        import secrets
        AT_IMPORT = secrets.token_hex()
        def key():
            global KEY
            KEY = secrets.token_hex()
            return KEY
    """
    (tmp_path / "keys.py").write_text(dedent(module))
    python("a1", "import sys\nsys.path.insert(0, '')\nimport keys\npost('a', [keys.key(), keys.AT_IMPORT])")

    assert not proxy.drawn
    assert [*map(len, proxy.seen[0].listed["secrets"])].count(64) == 2  # leading digits may be listed as well


LIBRARY = {
    "python": (
        "site-packages/tools.py",
        """
        import os, random, time, uuid
        def jitter(): return [random.random(), os.urandom(8).hex(), time.time_ns()]
        def stamp(): return time.time()
        def call_id(): return f"call-{uuid.uuid4()}"
        """,
        """
        import sys
        sys.path.insert(0, "site-packages")
        import tools
        noise = tools.jitter()
        post("a", [stamp := tools.stamp(), noise[:2]])
        result = {"noise": noise, "state": "input-required", "parts": [stamp, tools.call_id()]}
        """,
    ),
    "node": (
        "node_modules/tools/index.js",
        """
        exports.jitter = () => [Math.random(), require('crypto').randomBytes(8).toString('hex'), Date.now()];
        exports.stamp = () => new Date().toISOString();
        exports.callId = () => `edit-${Date.now()}-${Math.random().toString(16).slice(2)}-${crypto.randomUUID()}`;
        """,
        """
        const tools = require('tools'), noise = tools.jitter();
        await new Promise((resolve) => setTimeout(resolve, 5));
        const stamp = tools.stamp();
        await post('a', JSON.stringify([stamp, noise.slice(0, 2)]));
        return {noise, state: 'input-required', parts: [stamp, tools.callId()]};
        """,
    ),
}


@pytest.mark.parametrize("language", LIBRARY)
def test_a_library_gets_again_only_a_sent_reading_and_the_ids_of_a_question(agent_of, tmp_path, language):
    file, source, code = LIBRARY[language]
    (tmp_path / file).parent.mkdir(parents=True)
    (tmp_path / file).write_text(dedent(source))
    agent = agent_of(language)
    first, again = agent("a1", code), agent("b2", code, rerun=True)

    assert again["parts"] == first["parts"]
    assert differ(first["noise"], again["noise"])


STAMPS = {
    "python": (
        "import datetime\ndef stamps(): return [datetime.datetime.now().strftime('%F %T') for _ in range(20)]",
        "import sys\nsys.path.insert(0, 'site-packages')\nimport tools\npost('a', result := tools.stamps())",
    ),
    "node": (
        "exports.stamps = () => Array.from(Array(20), () => new Date().toISOString())",
        "const stamps = require('tools').stamps(); await post('a', JSON.stringify(stamps)); return stamps",
    ),
}


@pytest.mark.parametrize("language", STAMPS)
def test_a_librarys_many_equal_stamps_are_all_given_again(agent_of, tmp_path, language):
    (file := tmp_path / LIBRARY[language][0]).parent.mkdir(parents=True)
    source, code = STAMPS[language]
    file.write_text(source)
    agent = agent_of(language)
    first = agent("a1", code)
    time.sleep(1)  # for another stamp

    assert agent("b2", code, rerun=True) == first


def test_the_agents_own_id_for_its_task_is_new_although_a_call_followed_it(python, node):
    for agent, run, code in (
        (python, "a", "import uuid\nresult = {'taskId': str(uuid.uuid4())}\npost('a')"),
        (node, "b", "const taskId = randomUUID(); await post('a'); return {taskId}"),
    ):
        assert agent(f"{run}1", code) != agent(f"{run}2", code, rerun=True)


def test_the_hash_seed_reaches_the_agents_workers_but_no_tool(agent_of):
    agent = agent_of("python", PYTHONHASHSEED="77", DHP_HOOK_SEED="1")
    code = """
        import os, subprocess, sys
        child = subprocess.check_output([sys.executable, "-c", "print(hash('a'))"])
        result = [int(child) == hash("a"), "SEED" in subprocess.getoutput("env"), "PYTHONHASHSEED" in os.environ]
    """
    assert agent("", code) == [True, False, False]
    assert agent("a1", code) == [False, False, False]
    assert agent_of("python", PYTHONHASHSEED="77")("a1", code) == [True, True, True]
