"""Memory that differs in a re-run is no deploy, and neither a position nor a tool's name makes two steps equal."""

import shutil
import sys
from pathlib import Path

import pytest

from tests.integration.local.conftest import AGENT
from tests.integration.support.origin import Handler, origin

HEAD = """
    def ask(*said, system="Help."):
        messages = [{"role": "system", "content": system}, {"role": "user", "content": "Go."}]
        messages += [{"role": "tool", "content": each} for each in said]
        return post(URL + "/v1/chat/completions", {"model": "m", "messages": messages})
"""


class World(Handler):
    def answer(self):
        text = b'{"choices": [{"finish_reason": "stop"}], "id": %d}' % len(self.server.seen)
        self.respond(text, content_type="application/json")


@pytest.fixture
def world():
    with origin(World) as server:
        yield server


@pytest.mark.parametrize("is_deploy", [True, pytest.param(False, marks=pytest.mark.matrix)])
async def test_drift_keeps_its_review_and_the_review_names_it(local, world, is_deploy):
    shutil.copy(Path(__file__).with_name("agent.py"), agent := local.stage.directory / "agent.py")
    await local.start([sys.executable, agent])
    head = f"URL = {world.url!r}", HEAD
    # As in ADK's expense sample: a local tool keeps a form's id in memory, and a later tool checks it.
    counter = local.send(*head, """
        post(URL + "/pay", ask(f"created request_id_{7 + IS_RESTARTED}"))
        hold()
    """)  # fmt: skip
    cache = local.send(*head, """
        if IS_RESTARTED:
            post(URL + "/sessions", {})
        post(URL + "/pay", {})
        hold()
    """)  # fmt: skip
    invoice = local.send(*head, 'post(URL + "/pay", {"invoice": {"number": 7 + IS_RESTARTED}}); hold()')
    skipped = local.send(*head, """
        ask("seen before" if IS_RESTARTED else "new")
        IS_RESTARTED or post(URL + "/pay", {})
        hold()
    """)  # fmt: skip
    memory = local.send(*head, """
        forms = set()
        def create_form():
            forms.add("form")
            return "form"
        post(URL + "/pay", ask(create_form()))
        hold()
        result = "form" in forms
    """)  # fmt: skip
    await local.holding(counter, cache, invoice, skipped, memory)
    agent.write_text(agent.read_text() + "# a new release\n" * is_deploy)
    await local.kill_agent(counter, cache, invoice, skipped, memory)

    assert await local.result(memory) == "True"  # the tool has run again, and was not replayed as a whole
    words = [(await local.review(each))["because"][0] for each in (counter, cache, invoice, skipped)]
    host = world.url.removeprefix("http://")
    assert words[0].endswith("""a tool's result has "created request_id_8" where it had "created request_id_7\"""")
    assert words[1].startswith(f"the re-run makes POST {host}/sessions where an earlier run made POST {host}/pay")
    assert words[2].endswith("invoice.number has 8 where it had 7")
    assert words[3].endswith("""a tool's result has "seen before" where it had "new\"""")
    assert [path for _, path, *_ in world.seen if "chat" not in path] == ["/pay"] * 5


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("options", "new"),
    [([], "You are {}. Be brief."), ([], "Answer as {}."), (["--no-record-requests"], "You are {}. Be brief.")],
    ids=["extended", "rewritten", "not stored"],
)
async def test_parallel_sub_agents_get_their_own_answers_or_a_review(local, world, options, new):
    shutil.copy(Path(__file__).with_name("agent.py"), agent := local.stage.directory / "agent.py")
    await local.start([sys.executable, agent], *options)
    seen = local.send(f"URL, NEW = {world.url!r}, {new!r}", HEAD, """
        roles = ["the optimist, who sees chances", "the pessimist, who fears risks"][:: -1 if IS_RESTARTED else 1]
        answers = {each: ask(system=(NEW if IS_RESTARTED else "You are {}.").format(each)) for each in roles}
        post(URL + "/pay", sorted(answers.items()))
        hold()
    """)  # fmt: skip
    await local.holding(seen)
    agent.write_text(agent.read_text() + "# a new release\n")
    await local.kill_agent(seen)
    if options:
        assert (await local.review(seen))["because"][0].endswith("it differs at $.messages[0].content")
    else:
        assert (await local.result(seen), len(world.seen)) == ("None", 3)


@pytest.mark.parametrize("options", [[], ["--no-record-requests"]], ids=["stored", "not stored"])
async def test_a_new_sub_agent_does_not_get_the_answer_of_an_old_one(local, world, options):
    await local.start(AGENT, *options)
    seen = local.send(f"URL = {world.url!r}", HEAD, """
        def consult(role):
            return json.loads(ask(system=f"You are {role}."))["id"]
        result = [consult("the optimist")]
        others = [ask(f"result {number}") for number in range(5)]
        result += map(consult, [*["the lawyer"] * IS_RESTARTED, "the pessimist"])
        post(URL + "/pay", {})
        hold()
    """)  # fmt: skip
    await local.kill_agent(seen)
    assert await local.result(seen) == "[1, 9, 7]"


@pytest.mark.matrix
@pytest.mark.skipif(not shutil.which("node"), reason="Node.js is not installed")
async def test_a_node_agent_keeps_its_steps_when_an_imported_prompt_changes(local, world):
    directory = local.stage.directory
    source = Path(__file__).with_name("agent.cjs").read_text()
    (directory / "agent.cjs").write_text(f"const system = require('./words.cjs');\n{source}")
    (directory / "words.cjs").write_text("module.exports = 'Help.';")
    await local.start(["node", directory / "agent.cjs"])
    seen = local.send(f"const URL = {world.url!r};", """
        const post = async (path, body) => (
            await fetch(URL + path, { method: 'POST', body: JSON.stringify(body) })).text();
        const ask = (content) => post('/v1/chat/completions', {
            messages: [{ role: 'developer', content: system }, { role: 'user', content }],
        });
        await ask(await post('/pay', await ask('Go.')));
        await hold();
    """)  # fmt: skip
    await local.holding(seen)
    (directory / "words.cjs").write_text("module.exports = 'Be brief.';")
    await local.kill_agent(seen)
    assert await local.result(seen) == "None"
    assert [b"Be brief." in body for *_, body in world.seen] == [False, False, False, True]
