"""Finds the URL of a supervised agent: one of its processes listens on a port, and serves a card there.

Only ports of the agent's own processes are asked, so another program's card is never taken for the agent's. An
agent without a card is taken to be at its only HTTP port.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Any, NamedTuple
from urllib.parse import quote, urlsplit

from aiohappyeyeballs import start_connection

from bridge.a2a.cards.source import WELL_KNOWN, WELL_KNOWN_OLD, split
from bridge.a2a.protocol.interfaces import interfaces
from bridge.a2a.protocol.routes import base_of
from bridge.secret_names import CALLER_CREDENTIAL
from sidecar.base.config.options import authority
from sidecar.base.errors import AgentError, AgentRefuses, AgentTimeout, AgentUnavailable, ConfigError
from sidecar.base.records import Json
from sidecar.base.resources.limits import AdaptiveTimeouts
from sidecar.base.system.sockets import host_to_call
from sidecar.base.util.background import backoff, cancel_and_wait, fair_timeout
from sidecar.host.agent_side import network
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.host.agent_side.namespace import tcp_address
from sidecar.relay.agent.address import AgentAddress, base_path
from sidecar.relay.agent.card import STAND_IN_AFTER_S, CardAbsent, CardSearch, FoundCard
from sidecar.relay.agent.client import AgentHttpClient, AgentSettings
from sidecar.relay.agent.responses import FAULTS

USUAL_BASES = ("/a2a", "/agent", "/agents", "/api", "/api/a2a", "/a2a/v1", "/v1")
SUGGESTED_MAX = 8
"""How many segments of a client's path are searched for a card."""
HINTS_MAX = 64
NO_ANSWER = "no answer"
POLL_S, POLL_MAX_S = 0.01, 1.0
LATE_SHARE = 0.05
"""Polls are spaced by this share of the time waited so far, which bounds how much they add to a start."""
SCAN_SHARE = 0.15
"""The share of a core that listing the agent's ports may take."""
MISS_PAUSE_S, MISS_PAUSE_MAX_S = 0.1, 5.0
"""Pauses for a port that answers without a card. Each search adds lines to the agent's access log."""


class Located(NamedTuple):
    """An agent's URL, as ``--agent`` takes it, and the name in its card."""

    url: str
    name: str = ""
    has_card: bool = True


@dataclass(frozen=True, slots=True)
class _Places(AgentAddress):
    """An origin with several base paths below which a card may be."""

    bases: Sequence[str] = ()

    def card_paths(self) -> list[str]:
        return [base + path for base in self.bases for path in (WELL_KNOWN, WELL_KNOWN_OLD)]


def hinted_bases(command: Iterable[str], endpoint: str) -> list[str]:
    """Returns the base paths that the command's arguments or ``--agent-endpoint`` suggest."""
    words = (part for word in command for part in word.replace("=", " ").split())
    paths = [each for each in words if each.startswith("/") and not os.path.lexists("/" + each.split("/")[1])]
    if path := urlsplit(endpoint).path:
        paths += [path, *map(str, PurePosixPath(path).parents)]
    return [base for each in paths if (base := quote(each.rstrip("/"), "/%"))]


def _bases_near(path: str) -> list[str]:
    """Returns the base paths below which the card of the agent at a client's path may be."""
    base = base_of(path)
    return [*hinted_bases((), base_path(path if base is None else base))[-SUGGESTED_MAX:], ""]


def _credentials(headers: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in headers.items() if CALLER_CREDENTIAL.search(name)}


async def _listeners(side: AgentSideClient) -> set[tuple[str, int]]:
    """Returns the agent's listeners. If it has its own network, also sets ``Namespace.sources``."""
    if (namespace := side.namespace) is None:
        return await side.ask_or(set(), side.tree.listeners)
    found = await side.ask_or(set[tuple[str, int]](), network.listeners, side.tree)
    source = await side.ask_or("", network.outer_address)
    namespace.sources = {port: source for host, port in found if host == network.ANY}
    return found


def _port(url: str) -> str:
    return urlsplit(url).netloc.rpartition(":")[2]


class Discovery:
    """Locates the agent after each start.

    Args:
        settings: how to call the agent.
        url: the URL that the operator gave, or "".
        hints: base paths to try before the usual ones.
        card: the last card, which an earlier sidecar may have stored.

    Attributes:
        problems: why the current search has not succeeded, by address.
        url_may_be_foreign: returns whether another program may answer at the operator's URL.
        private: the last card, if it needs credentials.
        may_lack_card: returns whether the agent may be served without a card.
    """

    def __init__(self, settings: AgentSettings, url: str, hints: Sequence[str], card: Json | None = None) -> None:
        self._settings, self._url, self._hints = settings, url, hints
        self._lent: Mapping[str, str] = {}
        self.private: FoundCard | None = None
        self._private_ports: set[str] = set()  # another port's refusal means nothing: it may refuse all
        self._cardless: dict[str, float] = {}  # the ports that answer without a card, and when that counts
        self._tried: set[tuple[str, bool]] = set()  # clients' base paths, and whether they had credentials
        self._cardless_before = {_port(each.url) for each in interfaces(card or {})}
        self.may_lack_card: Callable[[], bool] = bool
        if card:
            known = FoundCard(*split(card))
            self._hints = [*hints, base_path(known.source.path)]
            self.private = known if known.source.private else None
            self._private_ports = {_port(each.url) for each in interfaces(card)}
        self._deadlines = AdaptiveTimeouts(settings.card_timeout_s)
        self._last: Located | None = None
        self._owns_port = False  # the agent itself, and no proxy, has answered at the operator's URL
        self.problems: dict[str, str] = {}
        self.url_may_be_foreign: Callable[[], bool] = lambda: False

    async def is_taken(self) -> bool:
        """Returns whether the operator's URL serves a card."""
        with suppress(AgentError, TimeoutError):
            return bool(self._url and await self._at(AgentAddress.parse(self._url)))
        return False

    async def check_free(self) -> None:
        """Raises ``ConfigError`` if it does so before the agent has been started."""
        if await self.is_taken():
            raise ConfigError(
                f"an agent already answers at {AgentAddress.parse(self._url).name}",
                "stop it, or leave out the command to serve the agent that is running",
            )

    async def has_card(self, listeners: Iterable[tuple[str, int]]) -> bool:
        """Returns whether an agent's card is served at one of these addresses."""
        if self._url:
            return self._is_among(listeners) and await self.is_taken()
        found = await asyncio.gather(*map(self._below, self._origins(listeners)), return_exceptions=True)
        return any(isinstance(each, list) for each in found)

    async def suggest(self, path: str, headers: Mapping[str, str]) -> bool:
        """Returns whether a port without a card at the known places has one near a path, which becomes a hint.

        A platform serves each of its agents below an id, and only its clients know that. It may also show the card
        only to them, so the credentials in their ``headers`` are tried, and kept in memory if they work.
        """
        is_chosen = self._last is not None and self._last.has_card
        if self._url or (is_chosen and self.private is None):
            return False
        # An agent with a private card is chosen, and may have moved to another port.
        bases = [base_path(self.private.source.path)] if self.private else _bases_near(path)
        return await self._near(bases, headers) is not None

    def untried_bases(self, path: str, headers: Mapping[str, str]) -> list[str]:
        """Returns the places near a client's path that ``look_again`` has not searched."""
        if self._url or len(self._tried) > HINTS_MAX:
            return []
        return [base for base in _bases_near(path) if (base, bool(_credentials(headers))) not in self._tried]

    async def look_again(self, side: AgentSideClient, path: str, headers: Mapping[str, str]) -> Located | None:
        """Looks for the card of an agent that is served without one: near a client's path, or else everywhere."""
        for origin in () if self._url else self._origins(await _listeners(side)):
            if is_new := origin not in self.problems:
                self._tried.clear()
            if is_new or not path:
                with suppress(AgentError, TimeoutError):
                    self._last = (await self._ask(origin))[0]
                    return self._last
        bases = self.untried_bases(path, headers) if path else []
        if found := await self._near(bases, headers):
            self._last = found
        else:
            self._tried |= {(base, bool(_credentials(headers))) for base in bases}
        return found

    async def _near(self, bases: Sequence[str], headers: Mapping[str, str]) -> Located | None:
        """Returns a card below these paths. Credentials may be good only once, so they follow a refusal."""
        for origin in [*self.problems] if bases else ():
            for lent in ({}, _credentials(headers)) if _credentials(headers) else ({},):
                try:
                    found = await self._at(_Places(origin, "", origin, bases=bases), lent)
                except AgentRefuses:
                    continue
                except (AgentError, TimeoutError):
                    break
                else:
                    self._lent = (lent or self._lent) if self.private else {}
                    self._hints = [*dict.fromkeys([*self._hints, urlsplit(found.url).path])]
                    return found
        return None

    def _is_among(self, listeners: Iterable[tuple[str, int]]) -> bool:
        parts = urlsplit(self._url)
        return (parts.port or (443 if parts.scheme == "https" else 80)) in {port for _, port in listeners}

    async def locate(self, side: AgentSideClient, other_name_after_s: float) -> Located:
        """Waits until the agent serves its card, or is known to have none.

        Args:
            side: lists the ports of the agent's processes.
            other_name_after_s: how long to wait for the card of the previous start before another one counts.

        Raises:
            ConfigError: the agent serves several cards, and none is known to be the right one.
        """
        self.problems, self._cardless, began = {}, {}, time.monotonic()
        searches: dict[str, asyncio.Task[list[Located]]] = {}
        scan_at = 0.0
        try:
            while True:
                now = time.monotonic()
                if now >= scan_at or await self._is_back(searches):
                    origins = await self._candidates(side, may_wait=now - began < other_name_after_s)
                    scan_at = now + min((time.monotonic() - now) / SCAN_SHARE, POLL_MAX_S)
                    for gone in searches.keys() - origins:
                        searches.pop(gone).cancel()
                        self._cardless.pop(gone, None)
                    searches |= {
                        each: asyncio.create_task(self._search(each)) for each in origins - searches.keys()
                    }
                pause_s = min(max(POLL_S, (now - began) * LATE_SHARE), POLL_MAX_S)
                pending = [each for each in searches.values() if not each.done()]
                if pending:
                    await asyncio.wait(pending, timeout=pause_s, return_when=asyncio.FIRST_COMPLETED)
                else:
                    await asyncio.sleep(pause_s)
                found = [each for search in searches.values() if search.done() for each in search.result()]
                found = found or self._without_card()
                is_in_doubt = any(each.url == self._url for each in found) and self.url_may_be_foreign()
                if is_in_doubt and not self._is_among(await side.ask(side.tree.listeners)):
                    self.problems[self._url] = "another program answers there"
                    searches.clear()
                    await asyncio.sleep(POLL_MAX_S)
                elif chosen := await self._choose(found, searches, may_wait=now - began < other_name_after_s):
                    if self._url and self._last is None:
                        self._owns_port = self._is_among(await side.ask(side.tree.listeners))
                    if side.namespace is not None:
                        await _listeners(side)
                    self._last = chosen
                    return chosen
        finally:
            await cancel_and_wait(*searches.values())

    def _without_card(self) -> list[Located]:
        """Returns the port that answers without a card, if it has had the agent before or is the only one."""
        if not self.may_lack_card():
            return []
        known = {_port(self._last.url)} if self._last else self._cardless_before
        ports = [each for each in self._cardless if _port(each) in known]
        if not ports and len(self._cardless) == 1:
            ports = [each for each, due in self._cardless.items() if due <= time.monotonic()]
        return [Located(each, has_card=False) for each in ports]

    async def _candidates(self, side: AgentSideClient, *, may_wait: bool) -> list[str]:
        """Returns where to search. A restarted agent may take another port, if it finds its own still in use."""
        if not self._url:
            return self._origins(await _listeners(side))
        if may_wait or not self._owns_port or self._is_among(listeners := await side.ask(side.tree.listeners)):
            return [self._url]
        parts = urlsplit(self._url)
        moved = (parts._replace(netloc=authority(parts.hostname or "", port)) for _, port in listeners)
        return [self._url, *(each.geturl() for each in moved)]

    async def _choose(
        self, found: list[Located], searches: dict[str, asyncio.Task[list[Located]]], *, may_wait: bool
    ) -> Located | None:
        last = self._last if self._last is not None and self._last.has_card else None
        if found and not found[0].has_card:
            return found[0]
        if last is not None and (same := [each for each in found if each.name == last.name]):
            return last if last in same else same[0]
        if self._url:
            return next((each for each in found if each.url == self._url), None)
        if not found or (last is not None and may_wait):
            return None
        # Another port may be about to show a second card. One that has answered without a card is not waited for.
        if unanswered := [each for origin, each in searches.items() if origin not in self.problems]:
            await asyncio.wait(unanswered, timeout=self._settings.card_timeout_s)
        found = sorted(each for search in searches.values() if search.done() for each in search.result())
        if len({each.name for each in found}) > 1:
            listed = ", ".join(f"{each.name!r} at {each.url}" for each in found)
            raise ConfigError(f"the command serves several agents: {listed}", "choose one with --agent URL")
        return found[0]

    def _origins(self, listeners: Iterable[tuple[str, int]]) -> list[str]:
        by_port: dict[int, str] = {}
        for address, port in sorted(listeners, key=lambda each: ":" in each[0]):
            by_port.setdefault(port, host_to_call(address))
        scheme = "https" if self._settings.tls.ca else "http"
        return [f"{scheme}://{authority(host, port)}" for port, host in by_port.items()]

    async def _is_back(self, searched: Iterable[str]) -> bool:
        """Whether the previous start's port has opened again. This costs far less than listing the ports."""
        if self._last is None or self._url or AgentAddress.parse(self._last.url).origin in searched:
            return False
        parts = urlsplit(self._last.url)
        try:
            async with asyncio.timeout(POLL_MAX_S):
                namespace = self._settings.namespace()
                connect = namespace.connect if namespace else start_connection
                (await connect([tcp_address(parts.hostname or "", parts.port or 0)])).close()
        except OSError:
            return False
        return True

    async def _search(self, origin: str) -> list[Located]:
        """Asks one port until it serves a card."""
        began, miss_pauses = time.monotonic(), backoff(MISS_PAUSE_S, MISS_PAUSE_MAX_S)
        while True:
            try:
                return await self._ask(origin)
            except (AgentError, TimeoutError) as error:
                expected = self._url or (self._last and AgentAddress.parse(self._last.url).origin == origin)
                if expected or isinstance(error, TimeoutError | AgentTimeout):
                    pause_s = min(max(POLL_S, (time.monotonic() - began) * LATE_SHARE), POLL_MAX_S)
                else:
                    pause_s = next(miss_pauses)
            await asyncio.sleep(pause_s)

    async def _ask(self, origin: str) -> list[Located]:
        """Asks one port for its cards, and notes why it has none."""
        try:
            if self._url:
                return [(await self._at(AgentAddress.parse(origin)))._replace(url=origin)]
            return await self._below(origin)
        except (AgentError, TimeoutError) as error:
            self.problems[origin] = str(error) or NO_ANSWER
            due = self._cardless.pop(origin, time.monotonic() + STAND_IN_AFTER_S)
            if isinstance(error, CardAbsent):
                self._cardless[origin] = due
            raise

    async def _below(self, origin: str) -> list[Located]:
        last = [urlsplit(self._last.url).path] if self._last else []
        bases = [*dict.fromkeys([*last, "", *self._hints, *USUAL_BASES])]
        try:
            return [await self._at(_Places(origin, "", origin, bases=bases))]
        except (AgentUnavailable, AgentTimeout, AgentRefuses):
            raise
        except AgentError:
            found = []
            for base in await self._listed_bases(origin):
                with suppress(AgentError):
                    found.append(await self._at(_Places(origin, "", origin, bases=[base])))
            if not found:
                raise
            return found

    async def _listed_bases(self, origin: str) -> list[str]:
        """Returns the base paths in the server's own indexes: FastAPI's schema, and the apps of Google's ADK."""
        schema, apps = await self._json(origin, "/openapi.json"), await self._json(origin, "/list-apps")
        paths = schema.get("paths") if isinstance(schema, dict) else None
        bases = [base_path(each) for each in (paths if isinstance(paths, dict) else ()) if "/.well-known/" in each]
        bases += [f"/a2a/{each}" for each in (apps if isinstance(apps, list) else ())]
        return [quote(each) for each in dict.fromkeys(bases) if each.startswith("/")]

    async def _json(self, origin: str, path: str) -> Any:
        async with self._client(AgentAddress.parse(origin)) as wire:
            with suppress(*FAULTS, ValueError, TimeoutError):
                async with (
                    fair_timeout(self._settings.card_timeout_s),
                    wire.session.get(wire.url(path), allow_redirects=False) as response,
                ):
                    return await response.json()
        return None

    async def _at(self, address: AgentAddress, lent: Mapping[str, str] | None = None) -> Located:
        async with self._client(address) as wire:
            search, port = CardSearch(wire, self._deadlines, lent or self._lent), _port(address.origin)
            if self.private and search.is_borrowed(self.private) and port in self._private_ports:
                search.last = self.private
            found = await search.find()
        self.private, self._private_ports = found if search.is_borrowed(found) else None, {port}
        return Located(address.origin + base_path(found.source.path), str(found.card.get("name", "")))

    @asynccontextmanager
    async def _client(self, address: AgentAddress) -> AsyncIterator[AgentHttpClient]:
        wire = AgentHttpClient(address, self._settings)
        try:
            yield wire
        finally:
            await wire.close()
