"""TLS under the peers' handshake, and the switch to it in a running cluster.

A sidecar with a certificate tries TLS first on every link. While one of its configured peer URLs is still http, it
also talks plaintext to peers that have no TLS. Once all are https, it refuses plaintext in both directions.
"""

from __future__ import annotations

import ipaddress
import logging
import ssl
from dataclasses import dataclass
from typing import Self
from urllib.parse import urlsplit

from sidecar.base.config import Config
from sidecar.base.net.acceptor import Encryption
from sidecar.base.net.tls import TlsFiles, client_context, server_context

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class PeerTls:
    """One sidecar's TLS contexts for its peers.

    Attributes:
        port: the encryption of the peer port.
        by_name: the context for dialling; None for the library's default.
        by_ca: the same without the check of the host name.
        configured: the peer URLs that the operator gave.
    """

    port: Encryption
    by_name: ssl.SSLContext | None = None
    by_ca: ssl.SSLContext | None = None
    configured: tuple[str, ...] = ()

    @classmethod
    def load(cls, config: Config) -> Self:
        """Loads the contexts.

        Raises:
            ConfigError: a file is unreadable or invalid.
        """
        tls, urls = config.tls, config.peer_urls
        served = config.tls_of("peer")
        port = Encryption()
        if served is not None:
            optional = not served.require_certificate and any(urlsplit(url).scheme == "http" for url in urls)
            port = Encryption(server_context(served), optional)
            if optional:
                log.warning("peers without TLS are still accepted; when all have it, make the peer URLs https")
        if served is None and not tls.ca_file:
            return cls(port)
        files = TlsFiles(tls.cert_file, tls.key_file, tls.ca_file)
        return cls(port, client_context(files), client_context(files, check_name=False), urls)

    @property
    def scheme(self) -> str:
        """The scheme of the URL that this sidecar advertises."""
        return "http" if self.port.context is None or self.port.optional else "https"

    def urls(self, url: str) -> list[str]:
        """Returns the URL to dial for a peer, followed by the one to try if the peer turns out to have no TLS."""
        parts = urlsplit(url)
        if self.port.context is None or parts.scheme == "https":
            return [url]
        netloc = parts.netloc if parts.port else f"{parts.netloc}:80"
        return [parts._replace(scheme="https", netloc=netloc).geturl(), *([url] if self.port.optional else [])]

    def context(self, url: str) -> ssl.SSLContext | None:
        """Returns the context for a peer.

        A non-voter advertises whichever IP address it has, which its certificate cannot name in advance. There,
        any certificate of the sidecars' CA is accepted.
        """
        try:
            ipaddress.ip_address(urlsplit(url).hostname or "")
        except ValueError:
            return self.by_name
        return self.by_name if url in self.configured else self.by_ca


PLAINTEXT = PeerTls(Encryption())
