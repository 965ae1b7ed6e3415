"""Fetches the card at an address and finds the interfaces that it offers."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import grpc
import httpx
import pytest

from sidecar.testing.processes import CARD_PATH
from tests.conformance.grpcwire import Grpc
from tests.conformance.wire import Binding, Json

BINDINGS = ("JSONRPC", "HTTP+JSON", "GRPC")
TIMEOUT_S = 30


class Reach(ExitStack):
    """All connections of the suite; they are closed with it.

    Args:
        trusted: certificates in PEM form; None for those of this machine.
        credentials: headers that every call brings.
        ours: the suite's own agents are asked.
    """

    def __init__(self, trusted: Path | None, credentials: Mapping[str, str], *, ours: bool) -> None:
        super().__init__()
        self._trusted, self._credentials, self._ours = trusted, credentials, ours
        verify = ssl.create_default_context(cafile=trusted)
        self.web = self.enter_context(httpx.Client(timeout=TIMEOUT_S, trust_env=False, verify=verify))

    def card(self, url: str) -> Json:
        """The public card."""
        found: Json = self.web.get(url + CARD_PATH).raise_for_status().json()
        return found

    def interfaces(self, card: Json, names: tuple[str, ...] = BINDINGS) -> list[Binding]:
        """Those of 1.0 with one of these bindings."""
        return [
            self._binding(each["protocolBinding"], each["url"]).by(self._credentials)
            for each in card["supportedInterfaces"]
            if each["protocolBinding"] in names and each["protocolVersion"] == "1.0"
        ]

    def over(self, card: Json, binding: str) -> Binding:
        """The first with this binding; where there is none, the test is skipped."""
        if not (found := self.interfaces(card, (binding,))):
            assert not self._ours, f"{binding} is missing from the card"
            pytest.skip(f"no interface for {binding} 1.0")
        return found[0]

    def encryption(self, url: str) -> str | None:
        """The version of TLS that is agreed on at an address, if any. A certificate must be a trusted one."""
        context = ssl.create_default_context(cafile=self._trusted)
        context.set_alpn_protocols(["h2", "http/1.1"])
        host, port = address(url)
        with socket.create_connection((host, port), TIMEOUT_S) as plain:
            try:
                with context.wrap_socket(plain, server_hostname=host) as secured:
                    return secured.version()
            except ssl.SSLCertVerificationError:
                raise
            except (ssl.SSLError, ConnectionError):
                return None

    def _binding(self, name: str, url: str) -> Binding:
        if name != "GRPC":
            return Binding(name, url, self.web, ours=self._ours)
        host, port = address(url)
        target, options = f"[{host}]:{port}" if ":" in host else f"{host}:{port}", [("grpc.enable_http_proxy", 0)]
        if self.encryption(url):  # an address of gRPC needs not say so
            roots = grpc.ssl_channel_credentials(self._trusted.read_bytes() if self._trusted else None)
            channel = grpc.secure_channel(target, roots, options)
        else:
            channel = grpc.insecure_channel(target, options)
        return Grpc(url, self.web, self.enter_context(channel), ours=self._ours)


def address(url: str) -> tuple[str, int]:
    """Host and port of an interface, with a scheme or without."""
    parts = urlsplit(url if "//" in url else f"//{url}")
    return parts.hostname or "", parts.port or (80 if parts.scheme == "http" else 443)
