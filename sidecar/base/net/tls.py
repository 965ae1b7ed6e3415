"""TLS contexts that follow their files, and the verified certificate of a client.

Each new connection uses the files as they are at that moment. Open connections are not affected by a change.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from sidecar.base.errors import ConfigError
from sidecar.base.util import text_files
from sidecar.base.util.reloading import Reloading

_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


class TlsFiles(NamedTuple):
    """The PEM files of one end of a connection; "" for none.

    Attributes:
        cert: its certificate chain.
        key: the private key, if it is not in ``cert``.
        ca: the CAs that it accepts from the other end. With them, a server asks clients for a certificate.
        require_certificate: a server refuses clients that present none.
        system_cas: a client accepts the system's CAs too, as it does without ``ca``.
    """

    cert: str = ""
    key: str = ""
    ca: str = ""
    require_certificate: bool = False
    system_cas: bool = False

    @property
    def paths(self) -> tuple[str, ...]:
        """The files that are given."""
        return tuple(filter(None, (self.cert, self.key, self.ca)))


NO_FILES = TlsFiles()


class _ReloadingContext(ssl.SSLContext):
    """A context that delegates each new connection to one that is built from the current files.

    A context cannot drop a CA, and it would resume the sessions of clients that the new CAs do not accept.
    """

    contexts: Reloading[ssl.SSLContext]

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        return self.contexts.current().wrap_bio(*args, **kwargs)

    def wrap_socket(self, *args: Any, **kwargs: Any) -> ssl.SSLSocket:
        return self.contexts.current().wrap_socket(*args, **kwargs)


def _reloading_context(
    protocol: ssl._SSLMethod, files: TlsFiles, build: Callable[[], ssl.SSLContext]
) -> ssl.SSLContext:
    context = _ReloadingContext(protocol)
    context.contexts = Reloading(files.paths, build)
    return context


def server_context(files: TlsFiles) -> ssl.SSLContext:
    """Returns a reloading context for a listener.

    Raises:
        ConfigError: a file is unreadable or invalid.
    """

    def build() -> ssl.SSLContext:
        context = _load_context(ssl.PROTOCOL_TLS_SERVER, files)
        if files.ca:
            context.verify_mode = ssl.CERT_REQUIRED if files.require_certificate else ssl.CERT_OPTIONAL
        return context

    return _reloading_context(ssl.PROTOCOL_TLS_SERVER, files, build)


def client_context(files: TlsFiles, *, check_name: bool = True) -> ssl.SSLContext:
    """Returns a reloading context for asyncio's connections; see ``blocking_client_context``."""
    return _reloading_context(
        ssl.PROTOCOL_TLS_CLIENT, files, lambda: blocking_client_context(files, check_name=check_name)
    )


def blocking_client_context(files: TlsFiles, *, check_name: bool = True) -> ssl.SSLContext:
    """Returns a context for outgoing connections.

    Args:
        files: the CAs, and the certificate to present if the server asks for one.
        check_name: False accepts any host that ``files.ca`` has signed. It has no effect with the system's CAs.

    Raises:
        ConfigError: a file is unreadable or invalid.
    """
    context = _load_context(ssl.PROTOCOL_TLS_CLIENT, files)
    if files.system_cas or not files.ca:
        context.load_default_certs()
    else:
        context.check_hostname = check_name
    return context


def check_files(files: TlsFiles) -> None:
    """Raises ``ConfigError`` if a file is unreadable or invalid."""
    if files.paths:
        _load_context(ssl.PROTOCOL_TLS_SERVER, files)


def read_pem(files: TlsFiles) -> tuple[bytes, bytes, bytes | None]:
    """Returns the key, the certificate chain and the CAs, for grpcio. They are checked first, because it does not.

    Raises:
        ConfigError: a file is unreadable or invalid.
    """
    check_files(files)
    return _read(files.key or files.cert), certificates(files.cert), certificates(files.ca) if files.ca else None


def certificates(file: str) -> bytes:
    """Returns the certificates in a PEM file, without any text around them.

    Raises:
        ConfigError: the file is unreadable or has no certificate.
    """
    found = _CERTIFICATE.findall(_read(file))
    if not found:
        raise ConfigError(f"{file} holds no certificate", "it must be in PEM format: -----BEGIN CERTIFICATE-----")
    return b"\n".join([*found, b""])


def _read(file: str) -> bytes:
    try:
        return text_files.read(file)
    except OSError as error:
        raise ConfigError(f"{file} cannot be read: {error.strerror}") from error


def _load_context(protocol: ssl._SSLMethod, files: TlsFiles) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)  # TLS 1.2 or later
    if files.ca:
        try:
            context.load_verify_locations(cadata=certificates(files.ca).decode("ascii"))
        except (ssl.SSLError, UnicodeDecodeError) as error:
            raise ConfigError(f"{files.ca} holds a damaged certificate: {error}") from error
    if files.cert:
        key = files.key or files.cert
        certificates(files.cert)  # OpenSSL's own errors name neither the file nor the cause
        if b"PRIVATE KEY-----" not in _read(key):
            raise ConfigError(f"{key} holds no private key", "give the key's PEM file as --tls-key-file")
        try:
            # With a password, OpenSSL fails on an encrypted key instead of prompting at the terminal.
            context.load_cert_chain(Path(files.cert).expanduser(), Path(key).expanduser(), password=b"")
        except OSError as error:
            raise ConfigError(
                f"the certificate {files.cert} cannot be used with the key {key}: {error}",
                "the key must belong to the file's first certificate, and have no passphrase",
            ) from error
    return context


# -----------------------------------------------------------------------------------------------------------------
# Clients' certificates. They are present only if the handshake has verified them.


def asgi_extension(connection: ssl.SSLObject) -> dict[str, Any]:
    """Returns the ASGI TLS extension of a connection. The chain holds only the client's own certificate."""
    leaf = connection.getpeercert(binary_form=True)
    chain = [ssl.DER_cert_to_PEM_cert(leaf)] if leaf else []
    return {"server_cert": None, "client_cert_chain": chain, "tls_version": None, "cipher_suite": None}


def client_certificate(scope: Mapping[str, Any]) -> str | None:
    """Returns the certificate of an ASGI request's client as PEM, or None if it presented none."""
    return next(iter(scope.get("extensions", {}).get("tls", {}).get("client_cert_chain", ())), None)


def grpc_client_certificate(context: Any) -> str | None:
    """Returns the certificate of a gRPC call's client as PEM, or None if it presented none."""
    return next((bytes(each).decode() for each in context.auth_context().get("x509_pem_cert", ())), None)
