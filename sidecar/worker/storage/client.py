"""The client of a sidecar's worker API: requests with retries and failover, and the renewal of leases.

A request keeps its ``Idempotency-Key`` through its retries, so it is applied once whichever sidecar answers.
"""

from __future__ import annotations

import logging
import os
import secrets
import ssl
import threading
import time
import weakref
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final

import httpx

from bridge.errors import MalformedJson
from bridge.jsontext import parse_stored, write
from sidecar.base.config import local_token
from sidecar.base.config.options import is_loopback
from sidecar.base.config.secret_files import WORKER_TOKEN, read_tokens
from sidecar.base.errors import (
    BadInput,
    BudgetExhausted,
    ConfigError,
    NotNow,
    OrderRefused,
    SidecarError,
    StoreError,
    StoreUnavailable,
)
from sidecar.base.net.tls import TlsFiles, blocking_client_context
from sidecar.base.util.files import check_open
from sidecar.worker import validation
from sidecar.worker.ledger import AwaitingApproval
from sidecar.worker.storage.routes import ERROR_FIELDS, KEY_HEADER, PREFIX, ROUTES

log = logging.getLogger(__name__)

Json = dict[str, Any]

LEASE_S: Final = 10.0
RETRY_S: Final = 20.0
"""How long a call is retried: long enough for a sidecar's restart, or for a cluster to notice a lost host."""

TIMEOUT_S: Final = 10.0
BRIEF_S: Final = 2.5
TICK_S: Final = 0.05
_UNAVAILABLE: Final = (HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)
_TOKEN_FILE: Final = "DHP_SIDECAR_OPERATOR_TOKEN_FILE"  # noqa: S105 - a variable's name
_WHERE: Final = "give the URL of a sidecar's control port, such as https://host:8472"


@dataclass(eq=False, slots=True)
class Renewal:
    """A claim whose lease the client renews.

    Attributes:
        claim: its ``handoff`` and ``fence``.
        every_s: the time between renewals.
        context: the worker's context. The claim is released once that is garbage-collected.
        sent_at: when the last renewal was sent.
        active: the worker has noted activity that is not yet reported.
    """

    claim: Json
    every_s: float
    context: weakref.ref[Any]
    sent_at: float
    active: bool = False


class Client:
    """A worker service behind one or more URLs. Thread-safe.

    Args:
        urls: the control ports of sidecars that share a store or a cluster, separated by commas.
        token: an operator's token; by default the first in ``DHP_SIDECAR_OPERATOR_TOKEN_FILE``, or else an
            agent's ``DHP_WORKER_TOKEN``, or else the local token of a sidecar on this host.
        ca_file: the CA to trust; by default ``DHP_SIDECAR_TLS_CA_FILE``, or else the system's.

    Attributes:
        lease_s: the lease of new claims. It must outlast a worker that holds the GIL for seconds.
        renewals: the claims to renew; see ``keep``.

    Raises:
        BadInput: an argument or a file is unusable.
        StoreError: no sidecar answers, or it refuses this client.
    """

    def __init__(self, urls: str, token: str | None = None, ca_file: str | os.PathLike[str] | None = None) -> None:
        self._urls = [_base(each) for each in urls.split(",") if each.strip()]
        self._url, self._pid, self.lease_s = self._urls[0], os.getpid(), LEASE_S
        try:
            headers = {"content-type": "application/json", **_authorization(token)}
            encrypted = any(each.startswith("https:") for each in self._urls)
            verify = _tls(ca_file) if encrypted else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        except ConfigError as error:
            raise BadInput(error.message, error.hint) from None
        # Proxy variables and .netrc must not apply: the token is for the sidecar alone.
        limits = httpx.Limits(max_connections=None)
        self._http = httpx.Client(headers=headers, verify=verify, trust_env=False, limits=limits)
        self._local: dict[str, local_token.Found] = {}
        self.renewals: set[Renewal] = set()
        self._renewing, self._closed = threading.Lock(), threading.Event()
        try:
            self.send("health", {}, retry_s=0)
        except BaseException:
            self._http.close()
            raise

    def call(self, operation: str, /, **arguments: Any) -> Json:
        """Carries out an operation of the service and returns its answer, or raises its error."""
        return self.send(operation, arguments)

    def send(
        self, operation: str, arguments: Mapping[str, Any], key: str = "", *, retry_s: float = RETRY_S,
        timeout_s: float = TIMEOUT_S,
    ) -> Json:  # fmt: skip
        """Like ``call``. While the outcome is unknown, tries every sidecar, and for at least ``retry_s``."""
        method, path, request = _request(operation, dict(arguments))
        if operation == "recover":
            timeout_s += validation.seconds("wait_s", arguments.get("wait_s", 0))
        request |= {"headers": {KEY_HEADER: key or secrets.token_hex(16)}, "timeout": timeout_s}
        until, tries = time.monotonic() + retry_s, 0
        while True:
            check_open(self._url, self._pid, is_closed=self._closed.is_set())
            url, tries = self._url, tries + 1
            try:
                return self._exchange(method, url, path, request)
            except StoreError as error:
                if not error.retryable:
                    raise
                if self._url == url:  # another thread may have moved on already
                    self._url = self._urls[(self._urls.index(url) + 1) % len(self._urls)]
                if tries >= len(self._urls):
                    if time.monotonic() >= until:
                        raise
                    self._closed.wait(min(TICK_S * tries, 0.5))

    def keep(self, context: object, claim: Json, every_s: float) -> Renewal:
        """Renews a claim's lease in the background until the returned value is removed from ``renewals``."""
        renewal = Renewal(claim, every_s, weakref.ref(context), time.monotonic())
        self.renewals.add(renewal)
        if self._renewing.acquire(blocking=False):  # never released: there is one thread
            threading.Thread(target=self._renew_forever, name="dhp-worker", daemon=True).start()
        return renewal

    def close(self) -> None:
        """Releases the claims that it renews, and closes the connections."""
        with suppress(StoreError):  # the leases then expire
            for renewal in self.renewals.copy():
                self._send_once("release", renewal, reason="its store was closed")
        self._closed.set()
        self._http.close()

    def _exchange(self, method: str, url: str, path: str, request: Json) -> Json:
        try:
            response = self._send_as_operator(method, url, path, request)
        except (httpx.HTTPError, RuntimeError) as error:  # the latter if another thread has closed the client
            hint = "give its CA as ca_file=" if "CERTIFICATE_VERIFY_FAILED" in str(error) else _WHERE
            raise StoreUnavailable(f"{url} does not answer: {str(error) or type(error).__name__}", hint) from None
        try:
            answer = parse_stored(response.content)
        except MalformedJson:
            answer = {}
        if response.status_code == HTTPStatus.OK and answer:
            return answer
        raise _error(url, response.status_code, answer, names_file=local_token.HEADER in response.headers)

    def _send_as_operator(self, method: str, url: str, path: str, request: Json) -> httpx.Response:
        """Sends a request. Without a given token, it uses the sidecar's local one, which a restart changes."""

        def send(local: local_token.Found | None) -> httpx.Response:
            if local is None:
                return self._http.request(method, url + path, **request)
            target = httpx.URL(url + path)
            if target.scheme == "http":  # another user may listen on localhost's other address
                target = target.copy_with(host=local.host)
            headers = request["headers"] | {"authorization": f"Bearer {local.token}"}
            return self._http.request(method, target, **request | {"headers": headers})

        response = send(self._local.get(url))
        if local_token.HEADER in response.headers and "authorization" not in self._http.headers:
            base = httpx.URL(url)
            port = base.port or (443 if base.scheme == "https" else 80)
            if found := local_token.find(response.headers, base.host, port):
                self._local[url] = found
                return send(found)
        return response

    def _renew_forever(self) -> None:
        while not self._closed.wait(TICK_S):
            for renewal in self.renewals.copy():
                active = renewal.active
                try:
                    if renewal.context() is None:
                        self._send_once("release", renewal, reason="its worker forgot it")
                    elif time.monotonic() >= renewal.sent_at + renewal.every_s:
                        sent_at, renewal.active = time.monotonic(), False
                        self._send_once("note_activity" if active else "heartbeat", renewal)
                        renewal.sent_at = sent_at
                except StoreError as error:
                    renewal.active |= active
                    log.debug("could not renew a lease; will retry: %s", error)
                    self._closed.wait(4 * TICK_S)

    def _send_once(self, operation: str, renewal: Renewal, **arguments: Any) -> None:
        """Sends a request once, and stops renewing a claim that is over. Raises only ``StoreError``."""
        try:
            self.send(operation, {**renewal.claim, **arguments}, retry_s=0, timeout_s=BRIEF_S)
            claim_ended = operation == "release"
        except StoreError:
            raise
        except SidecarError as error:  # the worker's next call raises it too; past a cap, a receipt may follow
            claim_ended = operation == "release" or not isinstance(error, AwaitingApproval | BudgetExhausted)
        if claim_ended:
            self.renewals.discard(renewal)


def _request(operation: str, arguments: Json) -> tuple[str, str, Json]:
    """Returns a request's method, path and content. Values that JSON would change are refused here."""
    if operation not in ROUTES:
        raise BadInput(
            f"{validation.short_repr(operation)} is not an operation", f"use one of {', '.join(ROUTES)}"
        )
    method, path = ROUTES[operation]
    if "{handoff}" in path:
        path = path.format(handoff=validation.identity(arguments.pop("handoff", None)))
    if method == "GET":
        present = {name: value for name, value in arguments.items() if value is not None}
        query = {
            name: each if type(each) is int else validation.name(name, each) for name, each in present.items()
        }
        return method, path, {"params": query}
    members = (b'"%b":%b' % (name.encode(), _encode_argument(name, value)) for name, value in arguments.items())
    return method, path, {"content": b"{%b}" % b",".join(members)}


def _encode_argument(name: str, value: object) -> bytes:
    return write(value) if name == "journal" and isinstance(value, str) else validation.json(name, value)


def _error(url: str, status: int, problem: Json, *, names_file: bool = False) -> SidecarError:
    """Returns the error that a response describes, in the class that the service raised."""
    code, detail, hint = (str(problem.get(name, "")) for name in ("code", "detail", "hint"))
    kind = next((each for each in _kinds(SidecarError) if each.code == code), None)
    if kind is NotNow and problem.get("retryable"):
        kind = AwaitingApproval
    if kind is not None:
        error = kind.__new__(kind)
        SidecarError.__init__(error, detail, hint)
        vars(error).update({name: problem[name] for name in ERROR_FIELDS if name in problem})
        return error
    if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
        return BadInput(f"{url}: the request is too large", "store the data elsewhere and pass a reference to it")
    if status in _UNAVAILABLE:
        return StoreUnavailable(f"{url} is unavailable: HTTP status {status}", f"try again, or {_WHERE}")
    if code == "from_agent":
        return OrderRefused(code, f"{url}: {detail}", hint)
    if code == "no_proof":
        hint = f"give an operator's token as token=, or its file in {_TOKEN_FILE}"
        hint += ", or run as the sidecar's user" if names_file else ""
    return StoreError(f"{url} answered with HTTP status {status}: {detail or 'no worker API'}", hint or _WHERE)


def _kinds(base: type[SidecarError]) -> Iterator[type[SidecarError]]:
    """Yields the subclasses that define a code."""
    for each in base.__subclasses__():
        if "code" in vars(each):
            yield each
        yield from _kinds(each)


def _base(text: str) -> str:
    try:
        url = httpx.URL(text.strip())
    except (httpx.InvalidURL, ValueError):
        url = httpx.URL()
    usable = url.raw_host and not (url.userinfo or url.query or url.fragment) and (url.port or 1) < 1 << 16
    if not usable or url.scheme not in ("http", "https"):  # it may hold a secret, so it is not shown
        raise BadInput("a remote store's URL is malformed, or has a user name or a query", _WHERE)
    if url.scheme == "http" and not is_loopback(url.raw_host.decode()):
        raise BadInput(f"{url} would cross the network unencrypted", "use https; http is for loopback only")
    return str(url).rstrip("/").removesuffix(PREFIX)


def _authorization(token: object) -> dict[str, str]:
    if token is None:
        file = os.environ.get(_TOKEN_FILE, "")
        if not (token := read_tokens(file, _TOKEN_FILE)[0] if file else os.environ.get(WORKER_TOKEN)):
            return {}
    text = token.strip() if isinstance(token, str) else ""
    if not (text and text.isascii() and text.isprintable()):
        raise BadInput("token: it is not one line of ASCII text", "give a line of the --operator-token-file")
    return {"authorization": f"Bearer {text}"}


def _tls(ca_file: str | os.PathLike[str] | None) -> ssl.SSLContext:
    cert, key, ca = (os.environ.get(f"DHP_SIDECAR_TLS_{each}_FILE", "") for each in ("CERT", "KEY", "CA"))
    cert, key, ca = map(os.path.expanduser, (cert, key, str(ca_file or ca)))
    return blocking_client_context(TlsFiles(cert, key, ca))
