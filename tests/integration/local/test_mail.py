"""Mail through ``smtplib`` in a real agent that is killed, with a real server."""

from base64 import b64encode

import pytest

from bridge.calls.ledger import STORES_FORMAT
from bridge.lifecycle.handoff import Handoff
from sidecar.testing.processes import free_port, wait_for
from tests.integration.local.conftest import AGENT, SLOW_S
from tests.integration.support import commands
from tests.integration.support.mail_server import PASSWORD, mail_server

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
    return Handoff.fold(seen.task_id, await local.stage.journal(seen.task_id)).calls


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
    assert local.noted("outcomes") == [await local.result(outcomes)] * 2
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
        assert (calls.unrecorded, calls.format, calls.missed) == (set(), STORES_FORMAT, 0)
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
async def test_declarations_apply_and_raw_commands_count_as_unrecorded(local, server):
    plain, tls, lmtp = (f"127.0.0.1:{each}" for each in server.ports.values())
    await local.start(AGENT, "--record-except", tls, "--record-repeatable", lmtp, "--record-idempotent", plain)
    head = f"PORTS = {server.ports}", HEAD
    excepted = local.send(*head, "send(message('excepted'), 'tls', smtplib.SMTP_SSL); hold()")
    raw = local.send(*head, """
        with smtplib.SMTP("127.0.0.1", PORTS["plain"]) as client:
            client.ehlo(), client.mail("agent@example.com"), client.rcpt("ann@example.com")
            client.data(message("raw").as_string())
        hold()
    """)  # fmt: skip
    repeatable = local.send(*head, """
        to = "ann@example.com" if IS_RESTARTED else "slow@example.com"
        send(message("repeatable", to), "lmtp", smtplib.LMTP)
    """)  # fmt: skip
    keyless = local.send(*head, "send(message('keyless', 'slow@example.com'))")
    await wait_for(lambda: len(server.stalled) == 2, SLOW_S, "the mails are in flight")
    await local.kill_agent(excepted, raw)

    assert [await local.result(each) for each in (excepted, raw, repeatable)] == ["None"] * 3
    assert (await local.review(keyless))["reason"] == "unknown_effect"
    assert sorted(server.subjects) == sorted(["excepted", "raw", "repeatable"] * 2 + ["keyless"])
    assert [(await calls_of(local, each)).unrecorded for each in (excepted, raw)] == [{tls}, {plain}]


@pytest.mark.matrix
async def test_a_fork_sends_nothing_and_a_test_does_not_connect(local, server, monkeypatch):
    await local.start()
    seen = local.send(f"PORTS = {server.ports}", HEAD, """
        text = (DIRECTORY / "text").read_text() if (DIRECTORY / "text").exists() else "Hello"
        result = [send(message("a"), password="wrong"), send(message("b"), "tls", smtplib.SMTP_SSL)]
        result += [send(message("c", "nobody@example.com")), send(message("d", text=text))]
    """)  # fmt: skip
    await local.result(seen)
    fork = (await local.command("fork", seen.task_id, f"--control-port={local.sidecar.control_port}")).strip()

    async def has_completed():
        return "completed" in await local.stage.kinds(fork)

    await wait_for(has_completed, SLOW_S)
    assert Handoff.fold(fork, await local.stage.journal(fork)).calls.format == STORES_FORMAT
    (file := local.stage.directory / "task.jsonl").write_text(await local.command("export", seen.task_id))
    connections = server.connections
    monkeypatch.setattr(commands, "ROOT", local.stage.directory)  # the directory that the test copies
    done = await commands.command("test", file, "--", *AGENT, local.stage.directory)
    assert "4 calls, the same result" in done.out, done
    (local.stage.directory / "text").write_text("Goodbye")
    done = await commands.command("test", file, "--", *AGENT, local.stage.directory)
    assert (done.status, "+ Goodbye" in done.out) == (1, True), done
    assert (server.connections, server.subjects) == (connections, ["b", "d"])
