"""``export`` refuses secrets, and a redacted export tests the same agent."""

import gzip
import json
import re
import sqlite3
from base64 import b64decode
from contextlib import closing, suppress

import pytest

from bridge.journal import CONTENT_BEGINS
from bridge.workspace.history import chunks_of
from sidecar.ops.verify import read_export
from tests.integration.local.conftest import AGENT, Local
from tests.integration.support import commands
from tests.integration.support.mail_server import mail_server
from tests.integration.support.raw_agent import RawAgent

SECRETS = ("hunter2", "s3cr", "ghp_" + "A1b2" * 9, "own-k3y-of-the-agent", "tok-3141592653")
TEXT = f"Log in with password={SECRETS[0]}, use postgres://ann:{SECRETS[1]}@db/shop and {SECRETS[2]}."
HEAD = """
    import re, subprocess, sqlite3, base64, gzip, smtplib
    setting = lambda name: json.loads((DIRECTORY / "settings.json").read_text()).get(name, "")
    word = re.search(r"word.(\\w+)", TEXT)[1] + setting("typo")
    def ask(*texts):
        messages = [{"role": "user", "content": each} for each in texts]
        lines = post(URL + "/v1/chat/completions", {"model": "m", "messages": messages, "stream": True})
        events = [json.loads(each[5:]) for each in lines.splitlines() if "{" in each]
        return "".join(each["choices"][0]["delta"].get("content", "") for each in events)
"""
CALLS = """
    said = ask(setting("prompt") + "Our API_KEY=" + setting("key"), TEXT)
    answer = post(URL + "/login", {"password": word})
    post(URL + "/notes", {"basic": base64.b64encode(f"ann@example.com:{word}".encode()).decode()})
    result = said, ask(TEXT, said, answer), "api_key=" + setting("key")
"""


async def upstream(exchange):
    """A model that repeats the password in pieces, and a login that echoes it and hands out a token."""
    body = exchange.rpc
    if "messages" in body:
        said = "I will use " + re.search(r"word=(\w+)", json.dumps(body))[1] + " now."
        await exchange.head()
        for at in range(0, len(said), 3):
            event = {"choices": [{"index": 0, "delta": {"content": said[at : at + 3]}}]}
            await exchange.chunk(b"data: %b\n\n" % json.dumps(event).encode())
        await exchange.chunk(b'data: {"choices":[{"delta":{},"finish_reason":"stop"}]}\n\ndata: [DONE]\n\n')
        await exchange.end()
    else:
        await exchange.answer(
            json.dumps({"got": body, "token": SECRETS[4]} if "password" in body else {}).encode()
        )


class Project(Local):
    def set(self, **settings):
        (self.stage.directory / "settings.json").write_text(json.dumps({"key": SECRETS[3]} | settings))

    async def exports(self, *code, options=(), secrets=SECRETS):
        """Runs a task, and returns the warnings of its plain export."""
        self.set()
        async with RawAgent(upstream) as server:
            await self.start(AGENT, *options)
            seen = self.send(f"TEXT, URL = {TEXT!r}, {server.url!r}", HEAD, *code)
            assert "Traceback" not in await self.result(seen)
        store = "--store", self.stage.store_url
        default, plain, redacted = [
            await commands.command("export", seen.task_id, *store, *how)
            for how in ((), ["--include-secrets"], ["--redact"])
        ]
        assert (default.status, default.out) == ((2, "") if "the task has" in plain.err else (0, plain.out))
        assert (plain.status, redacted.status, json.loads(plain.out.splitlines()[0])["task"]) == (
            0,
            0,
            seen.task_id,
        ), redacted.err
        self.file = self.stage.directory / "task.jsonl"
        self.file.write_text(redacted.out, "utf-8-sig", newline="\r\n")  # as Windows editors do
        texts = readable(redacted.out) + default.err + plain.err + redacted.err
        assert [each for each in secrets if each in texts] == []
        return plain.err

    async def test(self, *options, **settings):
        self.set(**settings)
        return await commands.command("test", self.file, *options, "--", *AGENT, self.stage.directory)


def readable(export):
    """Returns an export with all that is encoded in it, and its streamed texts in one piece."""
    [entries] = read_export(export.encode().splitlines()).journals.values()
    texts = [export, "".join(re.findall(r'delta\\": {\\"content\\": \\"(.*?)\\"', export))]
    texts += [repr(chunks_of(each.body)) for each in entries if each.body.startswith(CONTENT_BEGINS)]
    for each in re.findall(r"[\w+/]{16,}=*", export):
        with suppress(ValueError, OSError, EOFError):
            texts.append(repr(data := b64decode(each)))
            texts.append(repr(gzip.decompress(data)))
    return "".join(texts)


@pytest.fixture
def project(stage, monkeypatch):
    monkeypatch.setattr(commands, "ROOT", stage.directory)  # the directory that a test copies
    return Project(stage)


@pytest.mark.parametrize(
    "page",
    [
        "https://news.example/sk-hynix-reports-record-quarterly-profit-2026-10-29",
        pytest.param(
            "https://shop.example/list?page=2&token=CiAKGjBpNDd2Nmp2Zml2cXRwYjBpOXA", marks=pytest.mark.matrix
        ),
        pytest.param("Mumbai, PIN: 400001", marks=pytest.mark.matrix),
    ],
)
async def test_an_export_with_an_encrypted_answer_says_what_a_test_needs(project, page):
    async def site(exchange):
        await exchange.answer(json.dumps({"text": page}).encode())

    async with RawAgent(site) as server:
        await project.start(AGENT)
        seen = project.send(f"result = len(post({server.url!r} + '/page', {{}}))")
        await project.result(seen)
    for how in (["--include-secrets"], ["--redact"]):
        done = await commands.command("export", seen.task_id, "--store", project.stage.store_url, *how)
        project.file = project.stage.directory / "task.jsonl"
        project.file.write_text(done.out)
        remedy = re.search(r"give test (--secret-key-file) (\S+),", done.err)
        assert remedy or how == ["--redact"], done.err
        assert (await project.test()).status == int(bool(remedy))
        assert remedy is None or (await project.test(*remedy.groups())).status == 0


@pytest.mark.parametrize(("text", "status"), [("password=correct-horse-battery-9", 2), ("one tea", 0)])
async def test_a_task_with_a_secret_is_not_exported_unasked(project, text, status):
    await project.start(AGENT)
    seen = project.send(f"result = {text!r}")
    await project.result(seen)
    for how in ((), ["--for-test"]):
        done = await commands.command("export", seen.task_id, "--store", project.stage.store_url, *how)
        assert (done.status, text in done.out + done.err) == (status, not status)
        assert ("--include-secrets" in done.err, not done.out) == (bool(status), bool(status))


async def test_a_redacted_export_has_no_secret_in_the_passages_of_a_long_prompt(project):
    talk = '*(f"Sentence {at} of the talk. " * 40 for at in range(40))'
    await project.exports(f'result = ask("Remember " + word, {talk}, "It is " + word, {talk}, TEXT)')
    assert project.file.read_text().count("Sentence 39 of") >= 40
    assert (await project.test()).status == 0


async def test_a_redacted_export_passes_with_the_same_agent(project):
    warnings = await project.exports(CALLS)
    for each in (
        "a password in a URL",
        "the client's message",
        "the prompt of call-",
        "an artifact",
    ):
        assert each in warnings
    assert "the answer of" not in warnings

    done = await project.test(key="another-k3y")
    assert "4 calls, the same result" in done.out, done
    done = await commands.command("verify", "--file", project.file)
    assert (done.status, "redacted" in done.out) == (1, True)


@pytest.mark.matrix
async def test_sql_commands_and_mail_are_redacted(project, tmp_path):
    with closing(sqlite3.connect(database := tmp_path / "shop.db")) as db:
        db.execute("CREATE TABLE notes (text)")
    with mail_server(tmp_path) as server:
        warnings = await project.exports(
            f"""
            db = sqlite3.connect({str(database)!r})
            rows = db.execute("INSERT INTO notes VALUES (?), (?) RETURNING text", [word, TEXT]).fetchall()
            db.commit()
            out = subprocess.check_output("echo " + "." * 71 + " " + word, shell=True)
            with smtplib.SMTP("127.0.0.1", {server.ports["plain"]}) as client:
                client.starttls()
                client.sendmail("a@example.com", "b@example.com", "Subject: hi\\n\\n" + TEXT)
            result = rows, out
        """,
            secrets=[*SECRETS, " hun"],
        )
    assert all(each in warnings for each in ("command of", "mail of")), warnings
    assert "the same result" in (done := await project.test()).out, done
    assert (await project.test(typo="x")).status == 1
