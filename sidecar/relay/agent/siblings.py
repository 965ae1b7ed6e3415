"""The HTTP client through which a sidecar sends a question to another sidecar's agent."""

from __future__ import annotations

from urllib.parse import urldefrag

from sidecar.base.errors import AgentUnavailable, ConfigError
from sidecar.base.ports import INQUIRY_BYTES_MAX, INQUIRY_PATH
from sidecar.relay.agent.address import AgentAddress
from sidecar.relay.agent.client import AgentHttpClient, AgentSettings
from sidecar.relay.agent.passthrough import forward

CLIENTS_MAX = 64


class SiblingClient:
    """Keeps connections to other sidecars' A2A ports.

    Args:
        settings: limits, timeouts and trusted certificates.
    """

    def __init__(self, settings: AgentSettings) -> None:
        self._settings = settings
        self._clients: dict[str, AgentHttpClient] = {}

    async def post(self, url: str, question: bytes) -> bytes:
        """Sends a question to the sidecar at a URL, and returns its reply.

        Raises:
            AgentError: it gave none.
        """
        headers = [(b"content-type", b"application/octet-stream")]
        response = await forward(await self._client(url), "POST", INQUIRY_PATH, headers, question)
        try:
            reply = bytearray()
            async for chunk in response.body:
                reply += chunk
                if len(reply) > INQUIRY_BYTES_MAX:
                    break
            else:
                if response.status == 200:
                    return bytes(reply)
            raise AgentUnavailable(f"the sidecar at {url} did not ask its agent (HTTP status {response.status})")
        finally:
            await response.close()

    async def close(self) -> None:
        """Closes every connection."""
        while self._clients:
            await self._clients.popitem()[1].close()

    async def _client(self, url: str) -> AgentHttpClient:
        if url not in self._clients and len(self._clients) >= CLIENTS_MAX:
            await self._clients.pop(next(iter(self._clients))).close()
        if url not in self._clients:
            try:
                self._clients[url] = AgentHttpClient(AgentAddress.parse(urldefrag(url).url), self._settings)
            except ConfigError as error:
                raise AgentUnavailable(f"the sidecar at {url} cannot be called: {error}") from error
        return self._clients[url]
