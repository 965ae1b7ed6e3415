"""The HTTP side of an agent's answers: status, headers and cookies.

Clients are answered from the journal, so the parts of a response that are not A2A travel there as an
``AgentResponse``. The cookies that an agent sets for a task are kept in that task's ``CookieJar``.
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from hashlib import sha256
from typing import Any

from bridge.a2a.auth.credentials import QUERY as QUERY  # noqa: PLC0414 - re-exported
from bridge.secret_names import CALLER_HEADER

CALLER = "dhp-caller"
"""The request header that tells the agent the principal of a caller that the sidecar has authenticated."""

BUSY = frozenset({429, 503})
"""HTTP statuses with which an agent asks the caller to retry later."""

RETRY_AFTER_MAX_S = 60.0
COOKIES_MAX = 50

_CREDENTIAL = re.compile(rf"{CALLER_HEADER}|{QUERY}")

HeaderPairs = tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class AgentResponse:
    """The parts of an agent's HTTP response that a client should see, besides the A2A result.

    Attributes:
        headers: end-to-end headers: names in lower case, values decoded as Latin-1.
        body: the body of a failure that is not an A2A error; None if the client's binding writes the error itself.
        rest_only: the status is only how HTTP+JSON encodes the A2A error, so other bindings use their own.
    """

    status: int
    headers: HeaderPairs = ()
    body: bytes | None = None
    rest_only: bool = False

    def header(self, name: str) -> str:
        """Returns the joined values of a header; "" if it is missing."""
        return ", ".join(value for key, value in self.headers if key == name)

    @property
    def retry_after_s(self) -> float:
        """The wait that ``Retry-After`` asks for, at most ``RETRY_AFTER_MAX_S``; 0 if it asks for none."""
        return min(parse_retry_after(self.header("retry-after")), RETRY_AFTER_MAX_S)

    def without_body(self) -> AgentResponse:
        """Returns a copy without the body and its content headers."""
        other_headers = tuple(pair for pair in self.headers if pair[0] not in ("content-type", "content-encoding"))
        return replace(self, headers=other_headers, body=None)

    def to_json(self) -> dict[str, Any]:
        """Returns the response as a JSON object."""
        body = None if self.body is None else b64encode(self.body).decode()
        headers = [[*pair] for pair in self.headers]
        return {"status": self.status, "headers": headers, "body": body, "restOnly": self.rest_only}

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> AgentResponse:
        """Parses the output of ``to_json``; only the status is required."""
        body = None if value.get("body") is None else b64decode(value["body"])
        headers = tuple((name, text) for name, text in value.get("headers", ()))
        return cls(value["status"], headers, body, bool(value.get("restOnly")))


@dataclass(slots=True)
class CookieJar:
    """The cookies that an agent has set for one task, and the caller that it set them for.

    Every request about a task goes to one endpoint, so ``Domain`` and ``Path`` are not compared.

    Attributes:
        cookies: values by name.
        credentials: a hash of the caller's credential headers.
        own: the cookies that the caller itself sent.
    """

    cookies: dict[str, str] = field(default_factory=dict)
    credentials: str = ""
    own: dict[str, str] = field(default_factory=dict)

    def apply_response(self, set_cookies: Iterable[str], request: Mapping[str, str]) -> None:
        """Applies the ``Set-Cookie`` headers of the response to a request with these headers."""
        for line in set_cookies:
            pair, *attributes = line.split(";")
            name, equals, value = (each.strip() for each in pair.partition("="))
            if not (name and equals):
                continue
            if not self.cookies:
                self.credentials, self.own = _credentials(request), _cookies(request)
            if _expired(attributes):
                self.cookies.pop(name, None)
            elif name in self.cookies or len(self.cookies) < COOKIES_MAX:
                self.cookies[name] = value

    def belongs_to(self, request: Mapping[str, str]) -> bool:
        """Whether a request carries the credentials for which the cookies were set; true for an empty jar."""
        if not self.cookies:
            return True
        sent = _cookies(request)
        return _credentials(request) == self.credentials and all(
            sent.get(name) in (value, self.cookies.get(name, value)) for name, value in self.own.items()
        )

    def header(self, request: Mapping[str, str]) -> str:
        """Returns the ``Cookie`` header for a request: its own cookies, overridden by those in the jar."""
        return "; ".join(f"{name}={value}" for name, value in (_cookies(request) | self.cookies).items())


class TaskHeaders(dict[str, str]):
    """The headers for requests about one task. They follow the cookies that the responses set.

    Args:
        request: end-to-end headers of the client's request, names in lower case.
        jar: the task's cookies.
        listener: called with each response, after the jar has taken its cookies, and with whether it answers a
            message.
    """

    __slots__ = ("_jar", "_listener", "_request")

    def __init__(
        self,
        request: Mapping[str, str],
        jar: CookieJar | None = None,
        listener: Callable[[AgentResponse, bool], None] | None = None,
    ) -> None:
        super().__init__(request)
        self._request, self._jar, self._listener = request, jar or CookieJar(), listener
        if self._jar.cookies:
            self["cookie"] = self._jar.header(request)

    @classmethod
    def wrap(cls, headers: Mapping[str, str] | None) -> TaskHeaders:
        """Returns the argument if it is a ``TaskHeaders`` already, else wraps it with an empty jar."""
        return headers if isinstance(headers, cls) else cls(headers or {})

    def received(self, response: AgentResponse, *, to_message: bool) -> None:
        """Stores a response's cookies and notifies the listener."""
        if cookies := [value for name, value in response.headers if name == "set-cookie"]:
            self._jar.apply_response(cookies, self._request)
            self["cookie"] = self._jar.header(self._request)
            if not self["cookie"]:
                del self["cookie"]
        if self._listener is not None:
            self._listener(response, to_message)


def _cookies(request: Mapping[str, str]) -> dict[str, str]:
    pairs = (each.strip().partition("=") for each in request.get("cookie", "").split(";"))
    return {name: value for name, equals, value in pairs if equals}


def _credentials(request: Mapping[str, str]) -> str:
    found = sorted(pair for pair in request.items() if _CREDENTIAL.search(pair[0]))
    return sha256(ascii(found).encode()).hexdigest()


def _expired(attributes: Iterable[str]) -> bool:
    """Whether a ``Set-Cookie`` deletes its cookie; ``Max-Age`` has precedence (RFC 6265 §5.3)."""
    cookie_attributes = {
        name.strip().lower(): value.strip() for name, _, value in (a.partition("=") for a in attributes)
    }
    if re.fullmatch(r"-?[0-9]+", age := cookie_attributes.get("max-age", "")):
        return float(age) <= 0
    left = _seconds_until(cookie_attributes.get("expires", ""))
    return left is not None and left <= 0


def parse_retry_after(value: str) -> float:
    """Returns the seconds that a ``Retry-After`` header asks for; 0 if it is past or not valid."""
    text = value.strip()
    seconds = float(text) if re.fullmatch(r"[0-9]+(\.[0-9]+)?", text) else _seconds_until(text)
    return max(seconds or 0.0, 0.0)


def _seconds_until(date: str) -> float | None:
    try:
        moment = parsedate_to_datetime(date)
    except (ValueError, OverflowError):
        return None
    return (moment.replace(tzinfo=moment.tzinfo or UTC) - datetime.now(UTC)).total_seconds()
