"""The HTTP client for webhooks, with protection against server-side request forgery.

The destination IP address is checked (``sidecar.base.net.egress``) when the socket is created, so DNS rebinding
cannot bypass the check. Redirects are not followed. Each host has its own concurrency limit, so a slow receiver
cannot take all connections. The caller handles retries.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit
from weakref import WeakValueDictionary

import aiohttp
from yarl import URL

from bridge.a2a.protocol.push_config import expects_full_task, headers
from bridge.lifecycle.destination import destination
from sidecar.base.errors import SidecarError
from sidecar.base.net.egress import AllowList
from sidecar.base.ports import DeliveryResult, Notification
from sidecar.base.records import Json
from sidecar.base.responses import parse_retry_after
from sidecar.relay import legacy
from sidecar.relay.push.children import cancel_child, is_child_at_work
from sidecar.relay.push.vault import Vault

EVENT_ID = "DHP-Event-Id"
AT_ONE_HOST = 8
AT_ONCE = 512
LOOKUP_S = 5.0
ANSWER_BYTES = 64 << 10
GONE = 410

_FAULTS = (aiohttp.ClientError, OSError, TimeoutError, ValueError)


class HttpPushSender:
    """A ``ports.PushSender`` that posts over HTTP. Use it from one event loop.

    Args:
        vault: encrypts and decrypts webhook configurations.
        allowed: the destinations that are allowed in addition to public addresses.
        timeout_s: the timeout for one post.

    Attributes:
        check_route: is given a webhook's host and port, and raises ``OSError`` if the agent could not post there.
    """

    def __init__(self, vault: Vault, allowed: AllowList, timeout_s: float) -> None:
        self.seal, self.unseal = vault.seal, vault.unseal
        self._allowed, self._timeout_s = allowed, timeout_s
        self._sessions: dict[bool, aiohttp.ClientSession] = {}
        self._turns: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._all = asyncio.Semaphore(AT_ONCE)
        self.check_route: Callable[[str, int], Awaitable[None]] | None = None

    async def examine(self, url: str) -> str:
        """Returns why a webhook URL is refused, or "". A name that does not resolve is checked on connecting."""
        parts = destination(url)
        if parts is None or parts.hostname is None:
            return "the URL is not a valid push destination"
        if parts.hostname in self._allowed.hosts:
            return ""
        try:
            async with asyncio.timeout(LOOKUP_S):
                port = parts.port or (443 if parts.scheme == "https" else 80)
                lookup = asyncio.get_running_loop().getaddrinfo(parts.hostname, port, type=socket.SOCK_STREAM)
                found = {str(each[4][0]) for each in await lookup}
        except UnicodeError:
            return f"{parts.hostname} is not a valid host name"
        except (OSError, TimeoutError):
            return ""
        refused = [each for each in sorted(found) if not self._allowed.address(each)]
        return f"{parts.hostname} resolves to {refused[0]}, which is not public" if refused else ""

    async def post(self, sealed: str, notice: Notification) -> DeliveryResult:
        """Posts a notification to the webhook in the encrypted configuration, and returns the outcome."""
        try:
            config = self.unseal(sealed)
        except SidecarError as error:
            return DeliveryResult(str(error))
        try:
            payload = await _in_legacy_form(await notice.task()) if expects_full_task(config) else notice.event
        except ValueError as fault:
            return DeliveryResult(f"the task cannot be converted to A2A 0.3: {fault}")
        host = urlsplit(config["url"]).netloc.lower()
        turn = self._turns.get(host)
        if turn is None:
            turn = self._turns[host] = asyncio.Semaphore(AT_ONE_HOST)
        is_allowed = urlsplit(config["url"]).hostname in self._allowed.hosts
        if not (is_allowed or await self._is_within_agents_reach(config["url"])):
            return DeliveryResult(
                "the agent cannot connect to this host; name it in push.allow to post there anyway"
            )
        media = "application/json" if expects_full_task(config) else "application/a2a+json"
        sent = {"Content-Type": media, EVENT_ID: notice.id, **headers(config)}
        async with turn, self._all:
            return await self._post(config["url"], sent, payload, is_allowed=is_allowed)

    async def _is_within_agents_reach(self, url: str) -> bool:
        try:
            if self.check_route is not None:
                target = URL(url, encoded=True)
                async with asyncio.timeout(self._timeout_s):
                    await self.check_route(target.host or "", target.port or 0)
        except _FAULTS:
            return False
        return True

    async def post_to_operators(self, url: str, id_: str, message: bytes) -> DeliveryResult:
        """Posts JSON to a URL that the operator has configured, and that therefore may be private."""
        return await self._post(url, {"Content-Type": "application/json", EVENT_ID: id_}, message, is_allowed=True)

    async def cancel_child(self, sealed: str, task: str) -> DeliveryResult:
        """Makes one attempt to cancel a child task; see ``ports.PushSender``."""
        try:
            async with self._all:
                return await cancel_child(self.unseal(sealed), task, self._timeout_s)
        except SidecarError as error:
            return DeliveryResult(str(error))
        except _FAULTS as fault:
            return DeliveryResult(_describe_failure(fault))

    async def is_child_at_work(self, sealed: str, task: str) -> bool:
        """Asks a child's agent once; see ``ports.PushSender``."""
        try:
            async with self._all:
                return await is_child_at_work(self.unseal(sealed), task, self._timeout_s)
        except (SidecarError, *_FAULTS):
            return False

    async def close(self) -> None:
        """Closes all connections."""
        for session in self._sessions.values():
            await session.close()
        self._sessions.clear()

    async def _post(self, url: str, sent: Json, payload: bytes, *, is_allowed: bool) -> DeliveryResult:
        try:
            async with asyncio.timeout(self._timeout_s):
                response = await self._session(is_allowed=is_allowed).post(
                    URL(url, encoded=True), data=payload, headers=sent, allow_redirects=False
                )
                with suppress(*_FAULTS):  # the body is read only so that the connection can be reused
                    await response.content.read(ANSWER_BYTES)
                response.release()
        except TimeoutError:
            return DeliveryResult(f"no answer within {self._timeout_s:g} s")
        except _FAULTS as fault:
            return DeliveryResult(_describe_failure(fault))
        if 200 <= response.status < 300:
            return DeliveryResult()
        wait_s = parse_retry_after(response.headers.get("Retry-After", ""))
        return DeliveryResult(
            f"HTTP status {response.status}", final=response.status == GONE, retry_after_s=wait_s
        )

    def _session(self, *, is_allowed: bool) -> aiohttp.ClientSession:
        """Returns the session for hosts that the operator allowed by name, or the one that checks each address."""
        session = self._sessions.get(is_allowed)
        if session is None:
            connector = aiohttp.TCPConnector(limit=0, socket_factory=None if is_allowed else self._socket)
            session = self._sessions[is_allowed] = aiohttp.ClientSession(
                connector=connector,
                cookie_jar=aiohttp.DummyCookieJar(),
                headers={"User-Agent": "dhp-sidecar"},
                timeout=aiohttp.ClientTimeout(total=None),
                auto_decompress=False,
                trust_env=False,
            )
        return session

    def _socket(self, address: Any) -> socket.socket:
        family, kind, protocol, _, sockaddr = address
        if not self._allowed.address(str(sockaddr[0])):
            raise OSError(errno.EACCES, f"{sockaddr[0]} is not public; add it to push.allow to permit it")
        return socket.socket(family, kind, protocol)


def _describe_failure(fault: Exception) -> str:
    """Describes a failure for the log and journal, omitting aiohttp messages that may quote the secret URL."""
    if isinstance(fault, aiohttp.ClientConnectorError):
        return f"{type(fault).__name__}: {fault}"
    return f"{type(fault).__name__}: no valid HTTP answer"


async def _in_legacy_form(task: bytes) -> bytes:
    """Converts a Task to its A2A 0.3 form for a webhook."""
    await legacy.prepare()
    from sidecar.relay.legacy import results  # noqa: PLC0415 - imports the A2A SDK, so it is loaded lazily

    return await legacy.convert(len(task), results.for_receiver, task)
