"""The options for TLS, and their validation."""

from __future__ import annotations

from dataclasses import dataclass

from sidecar.base.config.options import option
from sidecar.base.errors import ConfigError
from sidecar.base.net.tls import TlsFiles, check_files

PORT_NAMES = ("a2a", "grpc", "control", "peer")

# The formatter is off to keep the table compact.
# fmt: off


@dataclass(frozen=True, slots=True)
class TlsOptions:
    """Options for TLS on the sidecar's ports and between sidecars."""

    cert_file: str = option(
        "", "file with this host's certificate chain (PEM), which turns TLS on; reloaded when it changes",
        flag="--tls-cert-file", shown="none: no TLS"
    )
    key_file: str = option(
        "", "file with the certificate's private key (PEM, without a passphrase)", flag="--tls-key-file",
        shown="the certificate's file"
    )
    ca_file: str = option(
        "", "file with the CAs (PEM) that sign the sidecars' certificates", flag="--tls-ca-file",
        shown="the system's CAs"
    )
    client_ca_file: str = option(
        "", "file with the CAs (PEM) that sign clients' certificates", flag="--tls-client-ca-file",
        shown="none: clients need no certificate"
    )
    ports: str = option(
        ",".join(PORT_NAMES), "the ports that use TLS, comma-separated", flag="--tls-ports", shape="list"
    )
    require_client_certs: str = option(
        "", "the ports that refuse connections without a client certificate, comma-separated, or none",
        flag="--tls-require-client-certs", shape="list",
        shown="a2a,grpc with a client CA; grpc with auth.mode=mtls, where the A2A port answers 401"
    )

    def covers(self, port: str) -> bool:
        """Returns whether one of ``PORT_NAMES`` uses TLS."""
        return bool(self.cert_file) and self.lists(port)

    def scheme(self, port: str) -> str:
        """Returns the URL scheme of one of ``PORT_NAMES``."""
        return "https" if self.covers(port) else "http"

    def lists(self, port: str) -> bool:
        """Returns whether ``ports`` names a port, with or without a certificate."""
        return port in _names(self.ports)

    def as_client(self, auth_mode: str) -> TlsFiles:
        """Returns the files for calling another sidecar. A balancer at its URL may have a public certificate."""
        if auth_mode == "mtls" and not self._requires_certificate("a2a", auth_mode):
            return TlsFiles(ca=self.ca_file, system_cas=True)  # a certificate would make this host a caller
        return TlsFiles(self.cert_file, self.key_file, self.ca_file, system_cas=True)

    def as_server(self, port: str, auth_mode: str) -> TlsFiles | None:
        """Returns the files of one of ``PORT_NAMES``, or None if it does not use TLS."""
        if not self.covers(port):
            return None
        required = self._requires_certificate(port, auth_mode)
        ca = self.ca_file if port == "peer" else self.client_ca_file
        return TlsFiles(self.cert_file, self.key_file, ca if required or port == "a2a" else "", required)

    @property
    def leaves_grpc_open(self) -> bool:
        """Whether the gRPC port should demand client certificates by default, but has no TLS to do so."""
        return bool(self.client_ca_file) and not (self.require_client_certs or self.covers("grpc"))

    def _requires_certificate(self, port: str, auth_mode: str) -> bool:
        if auth_mode == "mtls" and port == "grpc":  # grpcio cannot ask for a certificate without requiring it
            return True
        if self.require_client_certs:
            return port in _names(self.require_client_certs)
        return bool(self.client_ca_file) and auth_mode != "mtls" and port in ("a2a", "grpc")

    def check(self, auth_mode: str, agent_ca_file: str) -> None:
        """Checks that the options fit together and that their files are usable, before anything is started.

        Raises:
            ConfigError: a port's name is unknown, an option lacks another that it needs, or a file is unusable.
        """
        required, known = _names(self.require_client_certs) - {"none"}, ", ".join(PORT_NAMES)
        for name, ports in (("ports", _names(self.ports)), ("require_client_certs", required)):
            if unknown := ports - {*PORT_NAMES}:
                raise ConfigError(f"tls.{name} names the unknown port {min(unknown)!r}", f"use {known}")
        if not self.cert_file and (self.key_file or self.client_ca_file or required):
            raise ConfigError(
                "TLS options are set, but there is no certificate",
                "give --tls-cert-file; dhp-sidecar certs makes one",
            )
        if self.client_ca_file and not (self.require_client_certs or self.covers("a2a")):
            raise ConfigError(
                "tls.client_ca_file has no effect on the a2a port, which does not use TLS",
                "add a2a to --tls-ports, or name the ports that need certificates in --tls-require-client-certs",
            )
        for port in sorted(required):
            if not self.covers(port):
                raise ConfigError(f"the {port} port needs TLS for client certificates", "add it to --tls-ports")
            flag, file = ("ca", self.ca_file) if port == "peer" else ("client-ca", self.client_ca_file)
            if not file:
                raise ConfigError(f"the {port} port has no CA for client certificates", f"give --tls-{flag}-file")
        if auth_mode == "mtls" and not (self.client_ca_file and self.covers("a2a") and self.covers("grpc")):
            raise ConfigError(
                "auth.mode=mtls needs TLS with client certificates on the a2a and grpc ports",
                "give --tls-cert-file and --tls-client-ca-file; dhp-sidecar certs makes both",
            )
        for ca in (self.ca_file, self.client_ca_file, agent_ca_file):
            check_files(TlsFiles(self.cert_file, self.key_file, ca))


# fmt: on


def _names(text: str) -> set[str]:
    return {each.strip().lower() for each in text.split(",")} - {""}
