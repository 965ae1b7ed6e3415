"""Finds and fetches an agent's card.

Every path at which A2A clients look for a card is tried, first without credentials and then with those of
``--agent-authorization-file`` or of a client. The place that worked is tried first the next time. For an agent
without a card, ``stand_in`` gives the rest of the sidecar an address and nothing else.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import urljoin, urlsplit

import aiohttp
from yarl import URL

from bridge.a2a.cards.labels import normalise
from bridge.a2a.cards.source import CardSource, digest_query
from bridge.a2a.protocol.dialect import V10
from bridge.a2a.protocol.faults import REFUSALS
from bridge.a2a.protocol.interfaces import interfaces
from bridge.calls.identity.attribution import POLL_HEADER
from bridge.errors import MalformedJson
from bridge.jsontext import parse
from sidecar.base.config.secret_files import read_authorization
from sidecar.base.errors import AgentBusy, AgentError, AgentRefuses, AgentTimeout, AgentUnavailable
from sidecar.base.ports import EndKind
from sidecar.base.records import Json
from sidecar.base.resources.limits import AdaptiveTimeouts
from sidecar.relay.agent.address import HOPS_MAX, REDIRECTS, AgentAddress, base_path, is_below, without_queries
from sidecar.relay.agent.client import AgentHttpClient
from sidecar.relay.agent.headers import printable
from sidecar.relay.agent.responses import FAULTS, run_end_for_error

CARD_BYTES_MAX = 2**20
STAND_IN_AFTER_S = 5.0
"""How long a server must answer without a card before it counts as an agent that has none."""
_TO_CONNECT = 0.75
"""The share of the card timeout allowed for connecting. In 2 s it is enough for one lost first packet."""
_STARTING = (500, 502, 503, 504)
_CARD_MEMBERS = frozenset({"skills", "capabilities", "supportedInterfaces", "supported_interfaces"})
_GIVE_CREDENTIALS = (
    "put the value of an Authorization header, such as 'Bearer …', into a file and give --agent-authorization-file"
)
_GIVE_URL = "check --agent; it may be the card's full URL, query included"


class CardAbsent(AgentError):
    """The server answers, and has no card at the paths that were tried."""


class _CardRefused(CardAbsent, AgentRefuses):
    """The server shows anonymous callers nothing, so it may have a card or none."""


@dataclass(frozen=True, slots=True)
class FoundCard:
    """A card as the agent wrote it, with its source and its ``ETag`` ("" for none)."""

    card: Json
    source: CardSource
    etag: str = ""


def stand_in(address: AgentAddress) -> FoundCard:
    """Returns a card that claims no capability. Requests about a task follow its client's route anyway."""
    url = address.origin + (base_path(address.prefix) or "/")
    interface = {"url": url, "protocolBinding": "JSONRPC", "protocolVersion": V10}
    return FoundCard({"supportedInterfaces": [interface]}, CardSource(is_stand_in=True))


@dataclass(frozen=True, slots=True)
class _Miss:
    """The reason why fetching a path returned no agent card."""

    status: int
    problem: str
    busy: bool = False
    is_metrics: bool = False  # a port for metrics serves them at every path


class CardSearch:
    """Reads the card of one agent.

    Args:
        deadlines: by URL. They grow, so that a slow agent's card is read in the end.
        lent: a client's credentials, as headers. They are used if the sidecar has none.

    Attributes:
        last: the card that was found most recently.
    """

    def __init__(
        self, http: AgentHttpClient, deadlines: AdaptiveTimeouts | None = None, lent: Mapping[str, str] = {}
    ) -> None:
        self.last: FoundCard | None = None
        self._lent = lent
        self._deadlines = deadlines or AdaptiveTimeouts(http.settings.card_timeout_s)
        self._http, self._address = http, http.address

    def authorization(self) -> str:
        """The content of the authorization file, read now because tokens are rotated; "" without a file.

        Raises:
            AgentRefuses: the file cannot be read, or holds no header value.
        """
        return read_authorization(self._http.settings.authorization_file)

    async def find(self) -> FoundCard:
        """Fetches the agent's card, trying each possible path.

        Raises:
            TimeoutError: the agent accepted a connection and did not answer in time.
            AgentTimeout: no connection in time.
            AgentUnavailable: the connection was refused or broke.
            AgentRefuses: the card needs credentials that the sidecar does not have.
            AgentBusy: the agent limits the rate of requests.
            CardAbsent: no path has a card.
            AgentError: it is not clear whether there is one.
        """
        last = self.last
        if last is not None and self._is_below_prefix(last):
            retried = await self._try(last.source.path, last)
            if isinstance(retried, FoundCard):
                self.last = retried
                return retried
            if retried.busy:
                raise AgentBusy(retried.problem)
            if retried.status in REFUSALS and self.is_borrowed(last):
                return last  # the agent is there, and its card counts as unchanged
        self.last = await self._search()
        return self.last

    def is_borrowed(self, found: FoundCard) -> bool:
        """Whether a card can be read only with a client's credentials, which may expire."""
        return found.source.private and not (self._http.settings.authorization_file or self._address.query)

    async def _search(self) -> FoundCard:
        misses: list[_Miss] = []
        sparse: FoundCard | None = None
        for path in self._address.card_paths():
            try:
                found = await self._try(path)
            except AgentUnavailable as fault:
                if not misses:
                    raise
                found = _Miss(502, fault.message)  # the agent is there, and drops requests for unknown paths
            if isinstance(found, _Miss):
                misses.append(found)
            elif not (found.card.keys() & _CARD_MEMBERS or found.card.keys() >= {"name", "url"}):
                # A catch-all page can look like this, so a fuller card at a later path wins.
                sparse = sparse or (found if "/.well-known/" in path or path.endswith(".json") else None)
            elif self._is_below_prefix(found) or not any(_hides_a_card(each) for each in misses):
                return await self._with_privacy(found)
        if sparse is not None and not any(_hides_a_card(each) for each in misses):
            return await self._with_privacy(sparse)
        if refusal := next((each for each in misses if each.status in REFUSALS), None):
            if self.authorization():
                hint = "the agent does not accept the credentials in --agent-authorization-file; replace them"
                raise AgentRefuses(refusal.problem, hint)
            raise _CardRefused(refusal.problem, _GIVE_CREDENTIALS)
        main_miss = next((each for each in misses if each.status != 404), misses[0])
        is_in_doubt = main_miss.is_metrics or any(each.busy or each.status in _STARTING for each in misses)
        raise (AgentError if is_in_doubt else CardAbsent)(f"no agent card found: {main_miss.problem}", _GIVE_URL)

    def _is_below_prefix(self, found: FoundCard) -> bool:
        """Whether a card or one of its endpoints is below the configured prefix, and so is not another agent's."""
        paths = (urlsplit(each.url).path for each in interfaces(normalise(found.card, self._address.origin)))
        return any(is_below(path, self._address.prefix) for path in (found.source.path, *paths))

    async def _with_privacy(self, found: FoundCard) -> FoundCard:
        """Marks a card as private if the agent refuses to serve it without the configured query (an API key)."""
        if found.source.private or not self._address.query:
            return found
        bare = await self._get(found.source.path, "", {})
        private = isinstance(bare, _Miss) and bare.status in REFUSALS
        return replace(found, source=replace(found.source, private=private))

    async def _try(self, path: str, known: FoundCard | None = None) -> FoundCard | _Miss:
        """Fetches the card from one path. A private card is not retried anonymously, which would fill logs."""
        query, private = self._address.query, known is not None and known.source.private
        credentials = self._lent
        with suppress(AgentRefuses):  # reported only if the card turns out to need it
            if authorization := self.authorization():
                credentials = {"Authorization": authorization}
        found = await self._get(path, query, credentials if private else {}, known)
        if isinstance(found, _Miss) and credentials and not private and not _is_passing(found):
            refused, found, private = found.status in REFUSALS, await self._get(path, query, credentials), True
            if isinstance(found, FoundCard) and not refused:
                # Some servers hide a card behind 404 or a login page. Others were just starting: ask again.
                private = isinstance(await self._get(path, query, {}), _Miss)
        return found if isinstance(found, _Miss) else replace(found, source=replace(found.source, private=private))

    async def _get(
        self, path: str, query: str, credentials: Mapping[str, str], known: FoundCard | None = None
    ) -> FoundCard | _Miss:
        headers = {"Accept": "application/json", "Accept-Encoding": "identity", POLL_HEADER: "1"}
        if known is not None and known.etag:
            headers["If-None-Match"] = known.etag
        origin, target = self._address.card_origin, f"{path}?{query}" if query else path
        for _ in range(HOPS_MAX + 1):
            same_origin = origin == self._address.card_origin
            sent = {**headers, **credentials} if same_origin else headers
            try:
                response, body = await self._request(origin + target, sent)
            except (AgentError, TimeoutError):
                if same_origin:
                    raise
                return _Miss(302, f"{path} redirects to {origin}, which does not answer")
            location = response.headers.get("Location", "")
            if response.status not in REDIRECTS or not location:
                return self._read(path, response, body, known)
            hop = self._hop(origin, target, location)
            if hop is None:
                return _Miss(response.status, f"{path} redirects to {without_queries(location)}")
            origin, target = hop
        return _Miss(302, f"{path} redirects more than {HOPS_MAX} times")

    def _hop(self, origin: str, target: str, location: str) -> tuple[str, str] | None:
        """Returns a redirect's origin and target; None if it is not an HTTP address or points to itself."""
        own = self._address.card_origin
        if origin == own and (local := self._http.redirects.local(target, location)) is not None:
            return None if local == target else (own, local)
        try:
            parts = urlsplit(urljoin(origin + target, location))
        except ValueError:
            return None
        if parts.scheme not in ("http", "https") or "@" in parts.netloc:
            return None
        return f"{parts.scheme}://{parts.netloc}", (parts.path or "/") + (f"?{parts.query}" if parts.query else "")

    async def _request(self, url: str, headers: dict[str, str]) -> tuple[aiohttp.ClientResponse, bytes]:
        """Sends one GET for the card, and reads the body up to just above the size limit."""
        limit_s = self._http.settings.card_timeout_s
        # With TLS a slow agent is slow to connect too, and must not be taken for an unreachable one.
        connect_timeout = aiohttp.ClientTimeout(
            sock_connect=limit_s * _TO_CONNECT if url.startswith("http:") else None
        )
        body = bytearray()
        async with self._deadlines.timeout_for(url):
            try:
                async with self._http.session.get(
                    URL(url, encoded=True), headers=headers, allow_redirects=False, timeout=connect_timeout
                ) as response:
                    wanted = response.status == 200 and response.content_type != "text/event-stream"
                    while wanted and len(body) <= CARD_BYTES_MAX and (chunk := await response.content.readany()):
                        body += chunk
            except aiohttp.ConnectionTimeoutError as fault:
                raise AgentTimeout(f"no connection to the agent in time: {without_queries(str(fault))}") from None
            except FAULTS as fault:
                end = run_end_for_error(fault)
                prefix = "" if end.kind is EndKind.REFUSED else "the agent's card cannot be read: "
                raise AgentUnavailable(prefix + without_queries(end.detail)) from None
        return response, bytes(body)

    def _read(
        self, path: str, response: aiohttp.ClientResponse, body: bytes, known: FoundCard | None
    ) -> FoundCard | _Miss:
        if response.status == 304 and known is not None:
            return known
        if response.status != 200:
            # A 503 without Retry-After is what a proxy answers for an agent that is gone.
            busy = response.status == 429 or (response.status == 503 and "Retry-After" in response.headers)
            return _Miss(response.status, f"the agent answers {response.status} to a request for {path}", busy)
        try:
            card = _decode_json(body, response.headers.get("Content-Encoding", "").lower())
        except OverflowError:
            return _Miss(500, f"the answer at {path} is larger than {CARD_BYTES_MAX} bytes")
        except (MalformedJson, ValueError, zlib.error):
            problem = f"the answer at {path} is not JSON (it is labelled {response.content_type})"
            return _Miss(200, problem, is_metrics=body.startswith(b"# HELP "))
        if not isinstance(card, dict) or not card.keys() & {"name", "url", *_CARD_MEMBERS}:
            return _Miss(200, f"the answer at {path} is JSON, but not an agent card")
        cache_control = ", ".join(response.headers.getall("Cache-Control", ()))
        plain = cache_control.isascii() and printable(cache_control)
        source = CardSource(path, False, cache_control if plain else "", digest_query(self._address.query))
        return FoundCard(card, source, response.headers.get("ETag", ""))


def _is_passing(miss: _Miss) -> bool:
    """Returns whether the failure is transient and does not depend on the caller."""
    return miss.status == 429 or (miss.status >= 500 and miss.status != 501)


def _hides_a_card(miss: _Miss) -> bool:
    """Returns whether a failed path may still have a card that is temporarily unreadable."""
    return miss.status in REFUSALS or _is_passing(miss)


def _decode_json(body: bytes, encoding: str) -> Any:
    """The JSON value of a body that may be compressed, begin with a byte order mark, or be UTF-16.

    Raises:
        OverflowError: it is larger than the limit.
        MalformedJson, ValueError, zlib.error: it is not JSON.
    """
    if len(body) <= CARD_BYTES_MAX and (encoding == "deflate" or body.startswith(b"\x1f\x8b")):
        body = zlib.decompressobj(wbits=32 + zlib.MAX_WBITS).decompress(body, CARD_BYTES_MAX + 1)
    if len(body) > CARD_BYTES_MAX:
        raise OverflowError
    return parse(body.decode(json.detect_encoding(body)))
