"""Mail through ``smtplib`` and nodemailer in a real agent that is killed, with a real server."""

import json
import shutil
from base64 import b64encode
from pathlib import Path

import pytest

from sidecar.testing.processes import free_port, wait_for
from tests.frameworks.environments import node_modules
from tests.integration.local.conftest import SLOW_S
from tests.integration.support import commands
from tests.integration.support.mail_server import PASSWORD, mail_server
from tests.matrix import matrix

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning:aiosmtpd")

HEAD = f"""
    import secrets, smtplib
    from datetime import datetime
    from email.message import EmailMessage
    from email.mime.text import MIMEText
    from email.utils import formatdate, make_msgid
    PASSWORD = {PASSWORD[::-1]!r}[::-1]
    def message(subject, to="ann@example.com", text="Hello"):
        made = EmailMessage()
        made["Subject"], made["From"], made["To"] = subject, "agent@example.com", to
        made.set_content(text)
        return made
    def send(made, port="plain", kind=smtplib.SMTP, password=PASSWORD):
        try:
            with kind("127.0.0.1", PORTS.get(port, port)) as client:
                if port == "plain":
                    client.starttls()
                client.login("agent", password)
                return client.send_message(made)
        except OSError as error:
            return repr(error)
"""


@pytest.fixture
def server(tmp_path):
    with mail_server(tmp_path) as started:
        yield started


async def calls_of(local, seen):
    return (await local.stage.handoff(seen.task_id)).calls


@pytest.mark.parametrize("is_up", [True, pytest.param(False, marks=pytest.mark.matrix)])
async def test_a_rerun_gets_each_outcome_and_sends_nothing(local, server, is_up):
    await local.start()
    head = f"PORTS = {server.ports | {'closed': free_port()}}", HEAD
    rich = local.send(*head, """
        made, picture = message("rich", text=f"Order {uuid.uuid4()} at {datetime.now()}"), make_msgid()
        made["Message-ID"], made["Date"] = make_msgid(), formatdate(os.getpid())
        made.add_alternative(f'<img src="cid:{picture[1:-1]}">', subtype="html")
        made.get_payload()[1].add_related(b"png", "image", "png", cid=picture)
        made.add_attachment(bytes(range(256)) * 12_000, maintype="application", subtype="pdf", filename="a.pdf")
        reset = MIMEText(f"Grüße, {secrets.token_urlsafe()}", _charset="utf-8")
        reset["Subject"] = "reset"
        with smtplib.SMTP(f"127.0.0.1:{PORTS['plain']}") as client:
            result = [client.sendmail("agent@example.com", "ann@example.com", reset.as_string())]
        result += [send(made), str(made["Message-ID"])]
        hold()
    """)  # fmt: skip
    outcomes = local.send(*head, """
        result = [
            send(message("tls"), "tls", smtplib.SMTP_SSL),
            send(message("tls"), "tls", smtplib.SMTP_SSL),
            send(message("lmtp"), "lmtp", smtplib.LMTP),
            send(message("partly", "ann@example.com, nobody@example.com")),
            send(message("unknown", "nobody@example.com")),
            send(message("spam", "spam@example.com")),
            send(message("dropped", "drop@example.com")),
            send(message("closed"), "closed"),
            send(message("denied"), password="wrong" if not IS_RESTARTED else PASSWORD),
            send(message("last")),
        ]
        note("outcomes", value=repr(result))
        hold()
    """)  # fmt: skip
    await local.holding(rich, outcomes)
    if not is_up:
        server.stop_listening()
    await local.kill_agent(rich, outcomes)

    text = await local.result(rich)
    assert [text] == [f"[{{}}, {{}}, {each['message-id'].strip()!r}]" for each in server.mails if each["date"]]
    assert [await local.result(outcomes)] * 2 == local.noted("outcomes")
    assert outcomes.text.startswith("[{}, {}, {}, {'nobody@example.com': (550, b'no such user')}, ")
    for name in ("RecipientsRefused", "DataError", "Disconnected", "ConnectionRefused", "AuthenticationError"):
        assert name in outcomes.text
    assert sorted(server.subjects) == ["dropped", "last", "lmtp", "partly", "reset", "rich", "tls", "tls"]
    [reset] = [each.get_payload(decode=True).split()[1] for each in server.mails if each["subject"] == "reset"]
    for seen in (rich, outcomes):
        stored = b"".join(each.body for each in await local.stage.journal(seen.task_id))
        assert len(stored) < 100_000
        assert not [each for each in (PASSWORD.encode(), b64encode(PASSWORD.encode()), reset) if each in stored]
        calls = await calls_of(local, seen)
        assert (calls.unrecorded, calls.has_stores, calls.missed) == (set(), True, 0)
    assert f"SMTP 127.0.0.1:{server.ports['tls']}#mail" in await local.command("calls", outcomes.task_id)


async def test_only_a_mail_that_may_have_left_needs_a_review(local, server):
    await local.start()
    head = f"PORTS = {server.ports}", HEAD
    slow = local.send(*head, "result = send(message('slow', 'slow@example.com'))")
    early = local.send(*head, "result = send(message('early', 'early@example.com'))")
    refused = local.send(*head, """
        result = send(message("corrected", "ann@example.com" if IS_RESTARTED else "spam@example.com"))
        hold()
    """)  # fmt: skip
    other = local.send(*head, "send(message('other', text=str(os.getpid()))); hold()")
    await wait_for(lambda: len(server.stalled) == 2, SLOW_S, "the mails are in flight")
    await local.kill_agent(refused, other)

    assert [await local.result(each) for each in (early, refused)] == ["{}", "{}"]
    in_flight, diverged = await local.review(slow), await local.review(other)
    assert (in_flight["reason"], diverged["reason"], diverged["differs"]) == (
        "unknown_effect", "diverged", ["$.text"],
    )  # fmt: skip
    await local.resolve(slow, "--done", in_flight["step"])
    assert await local.result(slow) == "{}"
    assert sorted(server.subjects) == ["corrected", "early", "other", "slow"]


@pytest.mark.matrix
async def test_a_mail_in_a_recorded_function_or_on_an_older_connection_is_sent_once(local, server):
    await local.start()
    head = f"PORTS = {server.ports}", HEAD
    inside = local.send(*head, """
        from sidecar.worker import recorded
        result = recorded(lambda: send(message("inside")))()
        hold()
    """)  # fmt: skip
    await local.holding(inside)
    kept = """
        if not hasattr(smtplib, "kept"):
            smtplib.kept = smtplib.SMTP("127.0.0.1", PORTS["plain"])
        result = smtplib.kept.send_message(message({!r}))
    """
    await local.result(local.send(*head, kept.format("first")))
    second = local.send(*head, kept.format("second"), "hold()")
    await wait_for(lambda: len(local.noted("hold")) == 2, SLOW_S, "both tasks hold")
    await local.kill_agent(inside, second)
    assert [await local.result(each) for each in (inside, second)] == ["{}", "{}"]
    assert server.subjects == ["inside", "first", "second"]


NODE_HEAD = f"""
    const send = (subject, to = 'ann@example.com', more = {{}}, options = {{}}) => {{
      const auth = {{ user: 'agent', pass: [...{PASSWORD[::-1]!r}].reverse().join('') }};
      const transport = nodemailer.createTransport({{
        host: '127.0.0.1', port: PORTS.plain, auth, tls: {{ rejectUnauthorized: false }}, pool: POOL,
        ...options,
      }});
      return transport.sendMail({{ from: 'agent@example.com', to, subject, text: 'Hello', ...more }})
        .catch((error) => [error instanceof Error, error.message, {{ ...error }}])
        .finally(() => transport.close());
    }};
"""
LOADS = {
    "import": "(await import('nodemailer')).default",
    "require": "require('nodemailer')",
    "version 6": "require('./old/node_modules/nodemailer')",
}


async def start_node(local):
    here, directory = Path(__file__).parent, local.stage.directory
    (directory / "node_modules").symlink_to(node_modules(here / "node_drivers"))
    shutil.copytree(directory / "node_modules/nodemailer6", directory / "old/node_modules/nodemailer")
    await local.start(command := ["node", shutil.copy(here / "agent.cjs", directory)])
    return command


def node_head(server, load="import", *, pool=False):
    ports = json.dumps(server.ports | {"closed": free_port()})
    return f"const [nodemailer, PORTS, POOL] = [{LOADS[load]}, {ports}, {json.dumps(pool)}];", NODE_HEAD


@pytest.mark.parametrize(
    ("load", "pool"), matrix([*((load, False) for load in LOADS), ("import", True)], ci=[("import", False)])
)
async def test_nodemailer_gets_each_outcome_again_and_only_a_mail_in_flight_needs_a_review(
    local, server, load, pool
):
    await start_node(local)
    head = node_head(server, load, pool=pool)
    (local.stage.directory / "draws.cjs").write_text(  # evaluated code has no call sites
        "const { randomBytes, randomUUID } = require('node:crypto');\n"
        "module.exports = () => [randomUUID(), randomBytes(24).toString('hex'), new Date().toISOString()];"
    )
    outcomes = local.send(*head, """
        const [id, token, time] = require('./draws.cjs')();
        const content = require('node:stream').Readable.from([Buffer.alloc(3_000_000, 'abc\\xff')]);
        const result = [
          await send(`Grüße ${id}`, undefined, {
            text: `Grüße, ${'x'.repeat(50)} ${token} ${time}`,
            html: '<img src="data:image/png;base64,AAAA">', attachDataUrls: true,
            attachments: [{ filename: 'a.pdf', content }],
          }),
          await send('tls', undefined, {}, { port: PORTS.tls, secure: true }),
          await send('partly', 'ann@example.com, nobody@example.com'),
          await send('unknown', 'nobody@example.com'),
          await send('spam', 'spam@example.com'),
          await send('closed', undefined, {}, { port: PORTS.closed }),
          await send('denied', undefined, {}, IS_RESTARTED ? {} : { auth: { user: 'agent', pass: 'wrong' } }),
          await send('last'),
        ];
        note('outcomes', result);
        await hold();
    """)  # fmt: skip
    slow = local.send(*head, "return (await send('slow', 'slow@example.com')).accepted;")
    early = local.send(*head, "return (await send('early', 'early@example.com')).accepted;")
    other = local.send(*head, "await send('other', undefined, { text: `${process.pid}` }); await hold();")
    await wait_for(lambda: len(server.stalled) == 2, SLOW_S, "the mails are in flight")
    await local.kill_agent(outcomes, other)

    assert (await local.result(outcomes), await local.result(early)) == ("None", '["early@example.com"]')
    first, second = local.noted("outcomes")
    assert (second, first[2]["rejected"]) == (first, ["nobody@example.com"])
    assert [each[2]["code"] for each in first[3:7]] == ["EENVELOPE", "EMESSAGE", "ESOCKET", "EAUTH"]
    assert (await local.review(other))["differs"] == ["$.text"]
    await local.resolve(slow, "--done", (await local.review(slow))["step"])
    assert await local.result(slow) == '["slow@example.com"]'
    assert sorted(server.subjects)[1:] == ["early", "last", "other", "partly", "slow", "tls"]
    [rich] = [each for each in server.mails if each.is_multipart()]
    text, *_, attachment = (each.get_payload(decode=True) for each in rich.walk() if not each.is_multipart())
    assert (len(attachment), rich["message-id"]) == (3_000_000, first[0]["messageId"])
    stored = b"".join(each.body for each in await local.stage.journal(outcomes.task_id))
    assert (len(stored) < 100_000, PASSWORD.encode() in stored, text.split()[2] in stored) == (True, False, False)
    assert (await calls_of(local, outcomes)).unrecorded == set()


@pytest.mark.matrix
async def test_a_test_of_a_node_agent_does_not_connect(local, server, monkeypatch):
    command = await start_node(local)
    seen = local.send(*node_head(server), """
        await nodemailer.createTransport({ host: '127.0.0.1', port: PORTS.plain, ignoreTLS: true }).verify();
        return send('only');
    """)  # fmt: skip
    await local.result(seen)
    assert (await calls_of(local, seen)).unrecorded == set()
    (file := local.stage.directory / "task.jsonl").write_text(await local.command("export", seen.task_id))
    monkeypatch.setattr(commands, "ROOT", local.stage.directory)  # the directory that the test copies
    done = await commands.command("test", file, "--", *command, local.stage.directory)
    assert ("1 call, the same result" in done.out, server.connections) == (True, 2), done
