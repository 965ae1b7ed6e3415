"""A prompt may show when its process has started. Each process of these agents starts on another day."""

import json
import os
import shutil
import signal
import sys
from pathlib import Path

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.conversations.conftest import notices, said, talk  # noqa: F401
from tests.integration.local.conftest import SLOW_S
from tests.integration.support.origin import Handler, origin

HERE = Path(__file__).parent
PYTHON_START = """
import datetime as dt, email.utils, os, sys, time
with open(sys.argv[1] + "/notes.log", "a+") as notes:
    notes.seek(0)
    START = notes.read().count('"start"')
os.environ["TZ"] = ("AAA+12", "AAA-14")[START % 2]
time.tzset()
NOW, ZONE = dt.datetime.now(), dt.timezone(dt.timedelta(hours=(-12, 14)[START % 2]))
SHOWN = {
    "today": f"{dt.date.today()}",
    "now": f"{dt.datetime.now()}",
    "isoformat": dt.datetime.now(dt.timezone.utc).isoformat(),
    "seconds": dt.datetime.now().astimezone().isoformat(timespec="seconds"),
    "names": dt.datetime.now().strftime("%A, %B %d, %Y"),
    "weekday": f"{dt.date.today():%A}",
    "zone": dt.datetime.now(ZONE).strftime("%a %d %b %Y, %I:%M %p %Z"),
    "converted": str(dt.datetime.now(dt.timezone.utc).astimezone(ZONE).date()),
    "parts": f"{NOW:%B} {NOW.day}, {NOW.year} or {NOW.month}/{NOW.day}/{NOW.year}",
    "chinese": f"{NOW.year}年{NOW.month}月{NOW.day}日",
    "strftime": time.strftime("%d.%m.%y %H:%M:%S"),
    "ctime": time.ctime(),
    "epoch": f"{time.time()} or {int(time.time())}",
    "mail": email.utils.formatdate(localtime=True).rpartition(" ")[0],
}
"""
NODE_START = """
const START = require('node:fs').readFileSync(`${process.argv[2]}/notes.log`, { flag: 'a+', encoding: 'utf8' })
  .split('"start"').length - 1;
const timeZone = (process.env.TZ = ['Etc/GMT+12', 'Etc/GMT-14'][START % 2]);
const NOW = new Date();
const SHOWN = {
  today: new Date().toLocaleDateString(),
  iso: new Date().toISOString(),
  cut: new Date().toISOString().split('T')[0],
  called: Date(),
  string: `${new Date()}`,
  json: JSON.stringify({ now: new Date() }),
  names: NOW.toLocaleDateString('en-US', { weekday: 'long', year: 'numeric', month: 'long', day: 'numeric' }),
  weekday: NOW.toLocaleDateString('en-US', { weekday: 'long' }),
  german: new Date().toLocaleString('de-DE', { dateStyle: 'full', timeStyle: 'long', timeZone }),
  intl: new Intl.DateTimeFormat('en-GB', { dateStyle: 'long' }).format(new Date()),
  parts: `${NOW.getFullYear()}-${NOW.getMonth() + 1}-${NOW.getDate()}`,
  epoch: `${Date.now()}`,
};
"""
ASK = {
    "python": "post(BASE + '/v1/chat/completions', {'model': NAME, 'messages': [{'content': %s}]})\n",
    "node": "await (await fetch(`${BASE}/v1/chat/completions`, "
    "{ method: 'POST', body: JSON.stringify({ model: NAME, messages: [{ content: %s }] }) })).text();\n",
}
PAY = {
    "python": "post(BASE + '/pay', SHOWN['today'])\n",
    "node": "await fetch(`${BASE}/pay`, { method: 'POST', body: SHOWN.today });\n",
}
HOLD = {
    "python": "if START == %d: note('hold'); time.sleep(600)\n",
    "node": "if (START === %d) await new Promise(() => note('hold'));\n",
}
FORMATS = {
    "python": "today now isoformat seconds names weekday zone converted parts chinese strftime ctime epoch mail",
    "node": "today iso cut called string json names weekday german intl parts epoch",
}


class Model(Handler):
    def answer(self):
        self.respond(b"{}", content_type="application/json")


@pytest.fixture(params=["python", "node"])
def language(request):
    if request.param == "node" and not shutil.which("node"):
        pytest.skip("Node.js is not installed")
    return request.param


@pytest.fixture
def model():
    with origin(Model) as server:
        yield server


def dated(language, directory, source=HERE, edit=str):
    """Returns the command of a test agent that reads the clock at the top of its module."""
    name, start = ("agent.py", PYTHON_START) if language == "python" else ("agent.cjs", NODE_START)
    (directory / name).write_text(start + edit((source / name).read_text()))
    return [sys.executable if language == "python" else "node", directory / name]


def send(local, model, name, *code):
    return local.send(*(each.replace("NAME", repr(name)).replace("BASE", repr(model.url)) for each in code))


async def kill(local, holds):
    await wait_for(lambda: len(local.noted("hold")) >= holds, SLOW_S, "the tasks hold")
    os.kill(local.sidecar.notes("start")[-1]["pid"], signal.SIGKILL)


def prompts(model, name):
    bodies = [json.loads(body) for _, path, _, body in model.seen if path != "/pay"]
    return [each["messages"][0]["content"] for each in bodies if each["model"] == name]


async def test_two_restarts_cost_no_model_call_and_new_calls_show_the_new_start(local, model, language, tmp_path):
    await local.start(dated(language, tmp_path))
    names, ask, hold = FORMATS[language].split(), ASK[language], HOLD[language]
    first, second, third = (ask % f"'Today is ' + SHOWN[NAME] + '. Step {step}.'" for step in range(3))
    tasks = [send(local, model, name, first, hold % 0, second, hold % 1, third) for name in names]
    await kill(local, len(tasks))
    await kill(local, 2 * len(tasks))
    assert [await local.result(each) for each in tasks] == ["None"] * len(tasks)
    assert {name: len(prompts(model, name)) for name in names} == dict.fromkeys(names, 3)
    days = [each.partition(". Step")[0] for each in prompts(model, "today")]
    assert days[0] != days[1] != days[2]


async def test_other_text_and_effects_still_count(local, model, language, tmp_path):
    await local.start(dated(language, tmp_path))
    cases = {
        "word": "'Today is ' + SHOWN['today'] + ['. Buy.', '. Sell.'][START]",
        "date": "'Today is ' + SHOWN['today'] + ['. Due 2001-02-03.', '. Due 2001-02-04.'][START]",
        "was data": "'Due ' + ['2001-02-03', SHOWN['today']][START]",
        "is data": "'Due ' + [SHOWN['today'], '2001-02-03'][START]",
    }
    ask, hold = ASK[language], HOLD[language] % 0
    tasks = [send(local, model, name, ask % prompt, hold) for name, prompt in cases.items()]
    paying = send(local, model, "pay", ask % "SHOWN['today']", PAY[language], hold)
    await kill(local, len(tasks) + 1)
    assert [await local.result(each) for each in tasks] == ["None"] * len(tasks)
    await local.review(paying)
    assert {name: len(prompts(model, name)) for name in cases} == dict.fromkeys(cases, 2)
    assert (len(prompts(model, "pay")), [path for _, path, *_ in model.seen].count("/pay")) == (1, 1)


async def test_a_module_that_an_earlier_task_has_loaded_counts_as_the_start(local, model, language, tmp_path):
    (tmp_path / "late.py").write_text("import datetime\nprompt = f'It is {datetime.datetime.now()}.'")
    (tmp_path / "late.cjs").write_text("exports.prompt = `It is ${new Date().toISOString()}.`;")
    prompt = "__import__('late').prompt" if language == "python" else "require('./late.cjs').prompt"
    await local.start(dated(language, tmp_path))
    await local.result(send(local, model, "first", ASK[language] % prompt))
    task = send(local, model, "second", ASK[language] % prompt, HOLD[language] % 0)
    await kill(local, 1)
    assert (await local.result(task), len(prompts(model, "second"))) == ("None", 1)


async def test_a_conversation_is_restored_on_another_day(talk, language, tmp_path):  # noqa: F811
    def with_prompt(source):
        source = source.replace('"messages": prompt', '"messages": [*SHOWN.values(), *prompt]')
        return source.replace("messages: history", "messages: [...Object.values(SHOWN), ...history]")

    await talk.start(dated(language, tmp_path, HERE.with_name("conversations"), with_prompt))
    url = f"{talk.url}/v1/chat/completions"
    await talk.say(f"one {url}")
    for word in ("two", "three"):
        await talk.kill()
        answer = await talk.say(f"{word} {url}")
    assert (said(answer), notices(answer)[1], len(talk.calls)) == ("one two three", None, 3)
