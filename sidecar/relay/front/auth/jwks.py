"""An issuer's public keys (JWKS, RFC 7517), fetched in the background.

PyJWT's own client is not used, because it fetches synchronously and would stall the event loop.
"""

from __future__ import annotations

import asyncio
import json
import logging
import time
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

import aiohttp
import jwt

from sidecar.base.config.options import is_loopback
from sidecar.base.errors import ConfigError
from sidecar.base.util import text_files
from sidecar.base.util.background import backoff

log = logging.getLogger(__name__)

ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")

FETCH_WITHIN_S = 3.0
DOCUMENT_BYTES_MAX = 1 << 20
RETRY_S = 1.0
"""The first pause after a failed fetch. It doubles up to ``RETRY_MAX_S``."""
RETRY_MAX_S = 30.0
ON_DEMAND_EVERY_S = 3.0
"""The least time between fetches for unknown key ids, which anyone can cause."""
STALE_MAX_S = 86_400.0
"""How long the last keys stay in use while every fetch fails."""

_URLS = ("http://", "https://")
_FAILURES = (aiohttp.ClientError, OSError, ValueError, RecursionError)


class IssuerKeys:
    """The current keys of one issuer.

    Args:
        name: the issuer.
        source: the URL or file of its keys; "" to look the URL up in the issuer's OpenID configuration.
        refresh_s: the interval between fetches.

    Attributes:
        version: changes whenever the keys do.
        problem: why there are no keys, or None.

    Raises:
        ConfigError: the keys cannot be looked up, or their file is unusable.
    """

    def __init__(self, name: str, source: str, refresh_s: float) -> None:
        self.name, self._source, self._refresh_s = name, source, refresh_s
        self.version = 0
        self.problem: str | None = f"the keys of the issuer {name} have not been fetched yet"
        self._listed: list[Any] = []
        self._keys: list[jwt.PyJWK] = []
        self._fetched_at = self._demanded_at = float("-inf")
        self._fetching = asyncio.Lock()
        if not source and not name.startswith(_URLS):
            raise ConfigError(f"auth.issuer {name} is not a URL, so its keys are unknown", "give --auth-jwks-url")
        if source and not source.lower().startswith(_URLS):
            try:
                self._load_keys(_read(source))
            except _FAILURES as error:
                raise ConfigError(f"auth.jwks_url {source} cannot be used: {error}") from error

    def find(self, algorithm: str, key_id: str | None) -> list[jwt.PyJWK]:
        """Returns the keys that may have signed a token with this algorithm and key id."""
        keys = (each for each in self._keys if each.algorithm_name == algorithm)
        return [each for each in keys if key_id is None or each.key_id in (key_id, None)]

    async def refresh(self) -> None:
        """Fetches the keys for a token that names an unknown one, unless that was done a moment ago."""
        now = time.monotonic()
        due = now >= self._demanded_at + ON_DEMAND_EVERY_S
        if due:
            self._demanded_at = now
        async with self._fetching:  # otherwise it only waits for a fetch that is under way
            if due and self._fetched_at < now:
                await self._fetch()

    async def run_forever(self) -> None:
        """Fetches the keys periodically until cancelled."""
        while True:
            for pause_s in backoff(RETRY_S, RETRY_MAX_S):
                async with self._fetching:
                    if await self._fetch():
                        break
                await asyncio.sleep(min(pause_s, self._refresh_s))
            await asyncio.sleep(self._refresh_s)

    async def _fetch(self) -> bool:
        try:
            async with asyncio.timeout(FETCH_WITHIN_S):
                self._load_keys(await self._document())
        except _FAILURES as error:
            problem = f"the keys of the issuer {self.name} cannot be fetched: {str(error) or 'no answer in time'}"
            if time.monotonic() > self._fetched_at + STALE_MAX_S:
                self._load_keys({"keys": []})
                self.problem, self._fetched_at = problem, float("-inf")
            log.warning("%s; %s", problem, "its tokens are refused" if self.problem else "using the last ones")
            return False
        return True

    async def _document(self) -> Any:
        url = self._source
        if url and not url.lower().startswith(_URLS):
            return await asyncio.to_thread(_read, url)
        remote = not is_loopback(urlsplit(url or self.name).hostname or "")
        async with aiohttp.ClientSession(trust_env=remote) as session:  # HTTPS_PROXY applies to remote issuers
            if not url:
                found = await _get(session, f"{self.name.rstrip('/')}/.well-known/openid-configuration")
                url = str(found.get("jwks_uri"))
                if found.get("issuer") != self.name:
                    raise ValueError(f"its OpenID configuration names the issuer {found.get('issuer')!r:.200}")
                if not url.startswith("https://" if self.name.startswith("https://") else _URLS):
                    raise ValueError("its OpenID configuration has no usable jwks_uri")
            return await _get(session, url)

    def _load_keys(self, document: Any) -> None:
        listed = document.get("keys") if isinstance(document, dict) else None
        if not isinstance(listed, list):
            raise ValueError('expected a JSON object with a list "keys"')  # noqa: TRY004 - bad data, not a bad type
        if listed != self._listed:
            self._listed, self._keys = listed, [key for each in listed for key in _verifiers(each)]
            self.version += 1
        self.problem, self._fetched_at = None, time.monotonic()


def _verifiers(jwk: Any) -> list[jwt.PyJWK]:
    """Returns a public signing key once for each algorithm that it supports; nothing for any other entry."""
    if not isinstance(jwk, dict) or jwk.get("use", "sig") != "sig" or "d" in jwk:
        return []
    keys = []
    for algorithm in ALGORITHMS:
        if jwk.get("alg", algorithm) == algorithm:
            with suppress(jwt.PyJWTError):  # a key of another type
                keys.append(jwt.PyJWK(jwk, algorithm))
    return keys


def _read(file: str) -> Any:
    return json.loads(text_files.read(file.removeprefix("file://")))


async def _get(session: aiohttp.ClientSession, url: str) -> dict[str, Any]:
    async with session.get(url, allow_redirects=False) as response:
        if response.status != 200:
            raise ValueError(f"{url.partition('?')[0]} answered with HTTP status {response.status}")
        body = bytearray()
        while chunk := await response.content.readany():
            body += chunk
            if len(body) > DOCUMENT_BYTES_MAX:
                raise ValueError(f"the document is larger than {DOCUMENT_BYTES_MAX} bytes")
    document = json.loads(body)
    return document if isinstance(document, dict) else {}
