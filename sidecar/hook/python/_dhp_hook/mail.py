"""Makes a mail a recorded call. ``sidecar/recorder/proxy/kinds/mail.py`` describes the frames."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from contextlib import suppress
from email import message_from_bytes
from email.header import decode_header, make_header
from hashlib import sha256
from typing import Any
from urllib.parse import quote

from . import frames, proxy, runs
from .drawn import fresh
from .encoding import values
from .functions import Conversation

TEXT_BYTES_MAX = 256 << 10
"""How much of a message's text is described as it is. The rest, and each attachment, has only a digest."""
_MADE_UP = ("date", "message-id", "resent-date", "resent-message-id", "dkim-signature")
_BOUNDARY = re.compile(r';\s*boundary=("[^"]*"|[^;\s]*)', re.IGNORECASE)


def described(message: Any) -> tuple[dict[str, Any], str]:
    """Returns a message's parts without what differs each time it is built, and all of its text."""
    data = message.encode(errors="surrogatepass") if isinstance(message, str) else bytes(message)
    try:
        return _parts(message_from_bytes(data))
    except Exception:  # the server decides whether it is a message
        return {"bytes": len(data), "sha256": sha256(data).hexdigest()}, ""


def _parts(whole: Any) -> tuple[dict[str, Any], str]:
    content_ids = [name for each in whole.walk() if (name := str(each.get("content-id", "")).strip("<> "))]
    texts, room = list[str](), TEXT_BYTES_MAX

    def steady(text: str) -> str:
        for number, name in enumerate(content_ids):
            text = text.replace(f"cid:{name}", f"cid:{number}").replace(f"<{name}>", f"<{number}>")
        return text

    def describe(part: Any) -> Any:
        nonlocal room
        headers = [(name.lower(), _decoded(value)) for name, value in part.raw_items()]
        texts.extend(value for _, value in headers)
        found: dict[str, Any] = {}
        for name, value in headers:
            if not (part is whole and name in _MADE_UP):
                kept = _BOUNDARY.sub("", value) if name == "content-type" else steady(value)
                found[name] = f"{found[name]}\n{kept}" if name in found else kept
        around = [each and each.strip() for each in (part.get_unixfrom(), part.preamble, part.epilogue)]
        found = {"headers": found} | ({"around": ascii(around)} if any(around) else {})
        if part.is_multipart():
            return found | {"parts": [*map(describe, part.get_payload())]}
        content = part.get_payload(decode=True) or b""
        if part.get_content_maintype() == "text":
            with suppress(LookupError, UnicodeError):
                texts.append(text := content.decode(part.get_content_charset() or "utf-8"))
                content = steady(text).encode()
                if len(content) <= room and part.get_content_disposition() != "attachment":
                    room -= len(content)
                    return found | {"text": content.decode()}
        return found | {"bytes": len(content), "sha256": sha256(content).hexdigest()}

    return describe(whole), "\n".join(texts)


def _decoded(header: Any) -> str:
    """Returns a header on one line and without encoded words, which could hide or split a fresh value."""
    line = re.sub(r"\r?\n", "", str(header)).strip()
    with suppress(Exception):
        line = str(make_header(decode_header(line))) if line.isascii() else line
    data = line.encode(errors="surrogateescape")
    return data.decode(errors="backslashreplace")


def next_operation(server: str, run: runs.Run) -> str:
    """Returns the next operation at a server that a re-run has a recording of, or ""."""
    with suppress(OSError, ValueError, LookupError):
        label = json.loads(proxy.fetch(f"/.dhp/next?target={quote(server)}", run.token))["label"]
        return str(label.partition("#")[2])
    return ""


class Operation(Conversation):
    """One message, or one failed handshake.

    Args:
        body: its identity.
        text: the text in which to look for the run's fresh values.

    Attributes:
        is_handed_over: the server may have the message.
        has_closed: the recorded operation has ended its connection.
    """

    path = "/.dhp/mail"

    def __init__(self, server: str, name: str, body: object, text: str = "") -> None:
        super().__init__(f"smtplib's {name}")
        self._call, self._text = {"server": server, "name": name, "body": json.dumps(body)}, text
        self.is_handed_over = self.has_closed = False

    def _request(self) -> dict[str, Any]:
        text = f"{self._call['body']}\n{self._text}".encode(errors="replace")
        return self._call | {"fresh": fresh.header(self._run, "", text) if self._run else ""}

    def _replay(self, outcome: dict[str, Any]) -> None:
        self.has_closed = outcome.get("closed", False)
        super()._replay({"returned": {}} if "given" in outcome else outcome)  # no recipient was refused

    def hand_over(self) -> None:
        """Tells the sidecar that the message is about to leave."""
        if not self.is_handed_over:
            self.is_handed_over = True
            self._send(frames.HANDING_OVER)
            self.await_commit()

    def carry_out(self, send: Callable[[], Any], marks: Callable[[Exception | None], dict[str, bool]]) -> Any:
        """Returns the result of ``send`` or raises its exception, live or from a recording.

        Raises:
            CallRefused: ``send`` was not called.
        """
        with self.deciding():
            if self.may_run:
                self._has_begun, error = True, None
                try:
                    self.result = send()
                except Exception as raised:
                    self._error = error = raised
                try:
                    name, value = ("returned", self.result) if error is None else ("raised", error)
                    self._send(frames.OUTCOME, {name: values.written(value), **marks(error)})
                except values.Unsupported:
                    self._send(frames.INTERRUPTED)
                self.await_commit()
        return self.outcome()
