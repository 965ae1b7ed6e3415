"""Certificates of one private CA, and the options and clients that use them."""

from __future__ import annotations

import ssl
from pathlib import Path

import grpc
import httpx

from sidecar.base.net.certs import write_files
from tests.integration.support import commands
from tests.integration.support.stage import Stage


class Certificates:
    """A directory as ``dhp-sidecar certs`` writes it, with the host ``host`` and the client ``alice``."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.ca = directory, directory / "ca.pem"
        self.cert, self.key = directory / "host.pem", directory / "host.key"
        self.options = {"tls__cert_file": self.cert, "tls__key_file": self.key, "tls__ca_file": self.ca}
        self.renew()

    def renew(self) -> None:
        write_files(self.directory, ["host"], ["alice"])

    def context(self, client: Certificates | None = None) -> ssl.SSLContext:
        """Returns a strict context that trusts this CA and presents the ``alice`` of ``client``."""
        context = ssl.create_default_context(cafile=self.ca)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        if client is not None:
            context.load_cert_chain(client.directory / "alice.pem", client.directory / "alice.key")
        return context

    def channel_credentials(self, client: Certificates | None = None) -> grpc.ChannelCredentials:
        """The same for gRPC."""
        own = [(client.directory / name).read_bytes() for name in ("alice.key", "alice.pem")] if client else []
        return grpc.ssl_channel_credentials(self.ca.read_bytes(), *own)

    async def trusted_by(self, stage: Stage, client: Certificates | None = None) -> None:
        """Makes the stage's HTTP client trust this CA."""
        await stage.web.aclose()
        stage.web = httpx.AsyncClient(timeout=30, verify=self.context(client))


async def command(*arguments: object) -> tuple[int, str]:
    """Runs ``dhp-sidecar`` and returns its exit code and all its output."""
    done = await commands.command(*arguments)
    return done.status, done.out + done.err
