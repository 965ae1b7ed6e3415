"""A real mail server (aiosmtpd) in a thread of the test. A recipient's local part chooses how it behaves."""

from __future__ import annotations

import asyncio
import ssl
import sys
import threading
from contextlib import contextmanager
from email import message_from_bytes
from pathlib import Path

from sidecar.base.net.certs import Authority
from tests.overlay import overlay

PINS = Path(__file__).with_name("aiosmtpd.txt")
PASSWORD = "correct-horse"


class MailServer:
    """Accepts SMTP at ``ports["plain"]``, with STARTTLS, and at ``"tls"`` and ``"lmtp"``.

    ``nobody`` is an unknown recipient, ``spam`` has the message rejected, and ``drop`` the connection closed after
    it. ``slow`` is never confirmed, and the first ``early`` never accepted.

    Attributes:
        mails: the messages that it has taken.
        connections: how many it has accepted.
        stalled: the recipients for which a client waits.
    """

    def __init__(self):
        self.mails, self.stalled, self.connections, self.ports, self.listeners = [], [], 0, {}, []
        self.loop, self.sessions = asyncio.new_event_loop(), []

    @property
    def subjects(self):
        return [str(each["subject"]) for each in self.mails]

    async def handle_RCPT(self, _server, _session, envelope, address, _options):
        if address.startswith("early") and address not in self.stalled:
            self.stalled.append(address)
            await asyncio.Event().wait()
        if address.startswith("nobody"):
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, _session, envelope):
        first = envelope.rcpt_tos[0]
        if first.startswith("spam"):
            return "554 spam"
        self.mails.append(message_from_bytes(envelope.content))
        if first.startswith("drop"):
            server.transport.close()
        if first.startswith("slow"):
            self.stalled.append(first)
            await asyncio.Event().wait()
        return f"250 queued as {len(self.mails)}"

    async def listen(self, tls, host):
        from aiosmtpd.lmtp import LMTP
        from aiosmtpd.smtp import SMTP, AuthResult

        def authenticate(_server, _session, _envelope, _mechanism, given):
            return AuthResult(success=given.password == PASSWORD.encode(), handled=False)

        def session(kind, **options):
            self.connections += 1
            made = kind(self, hostname="mail.test", authenticator=authenticate, auth_require_tls=False, **options)
            self.sessions.append(made)
            return made

        for name, make, context in (
            ("plain", lambda: session(SMTP, tls_context=tls), None),
            ("tls", lambda: session(SMTP), tls),
            ("lmtp", lambda: session(LMTP), None),
        ):
            self.listeners.append(await self.loop.create_server(make, host, 0, ssl=context))
            self.ports[name] = self.listeners[-1].sockets[0].getsockname()[1]

    def stop_listening(self):
        async def close():
            for each in self.listeners:
                each.close()

        asyncio.run_coroutine_threadsafe(close(), self.loop).result()

    async def end_sessions(self):
        sessions = asyncio.all_tasks() - {asyncio.current_task()}
        for each in sessions:
            each.cancel()
        await asyncio.gather(*sessions, return_exceptions=True)
        for each in self.sessions:  # a TLS connection would wait for its dead client's goodbye
            for transport in filter(None, (each._original_transport, each.transport)):
                transport.abort()
        await asyncio.sleep(0)


@contextmanager
def mail_server(directory: Path, host="127.0.0.1"):
    """Yields a running ``MailServer``."""
    if (packages := str(overlay(PINS))) not in sys.path:
        sys.path.append(packages)
    pair = Authority.create("mail").issue("mail", [host])
    (directory / "mail.pem").write_bytes(pair.cert + pair.key)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(directory / "mail.pem")
    server = MailServer()
    (thread := threading.Thread(target=server.loop.run_forever, daemon=True)).start()
    asyncio.run_coroutine_threadsafe(server.listen(tls, host), server.loop).result()
    try:
        yield server
    finally:
        server.stop_listening()
        asyncio.run_coroutine_threadsafe(server.end_sessions(), server.loop).result()
        server.loop.call_soon_threadsafe(server.loop.stop)
        thread.join()
        server.loop.close()
