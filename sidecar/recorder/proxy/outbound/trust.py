"""How a client verifies servers, so that the proxy verifies them in the same way on its behalf."""

from __future__ import annotations

import ssl
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

VERIFY_NOTHING = "none"


class Trust(NamedTuple):
    """A client's rules for a server's certificate.

    Attributes:
        paths: files and directories of CAs.
        texts: further CAs, in PEM.
        system: the system's CAs count too.
        partial_chain: an intermediate CA may end the chain.
        strict: certificates must follow RFC 5280 to the letter.
        common_name: a certificate without alternative names is matched by its subject.
        minimum_version, maximum_version: of TLS, as on the wire, or 0.
        ciphers: in OpenSSL's notation, or "" for the default.
        protocol: the one that is offered by ALPN.
    """

    paths: tuple[str, ...] = ()
    texts: tuple[bytes, ...] = ()
    system: bool = False
    verify: bool = True
    check_name: bool = True
    partial_chain: bool = False
    strict: bool = False
    common_name: bool = True
    minimum_version: int = 0
    maximum_version: int = 0
    ciphers: str = ""
    protocol: str = "http/1.1"

    @classmethod
    def usual(cls, files: Sequence[str] = ()) -> Trust:
        """Returns the trust in the system's CAs and in those of some files."""
        return cls(tuple(files), system=True, partial_chain=True)

    @classmethod
    def of_header(cls, value: str, *, is_remote: bool = False) -> Trust | None:
        """Returns the trust that a ``DHP-Trust`` header names, or None for the usual one.

        With ``is_remote``, paths are read on the agent's side.
        """
        if value == VERIFY_NOTHING:
            return cls(verify=False)
        path = Path(value)  # an attached agent may be in another container
        return cls((value,), partial_chain=True) if path.is_absolute() and (is_remote or path.exists()) else None

    def new_context(self) -> ssl.SSLContext:
        """Returns a client's TLS context. CAs that cannot be read are not trusted."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.set_alpn_protocols([self.protocol])
        # The default is negative in a Python that leaves it to the system's OpenSSL, as Debian's does.
        if self.minimum_version and self.minimum_version > context.minimum_version:
            context.minimum_version = ssl.TLSVersion(self.minimum_version)
        if self.maximum_version:
            context.maximum_version = ssl.TLSVersion(self.maximum_version)
        if self.ciphers:
            context.set_ciphers(self.ciphers)
        context.check_hostname = self.verify and self.check_name
        context.hostname_checks_common_name = self.common_name
        if not self.verify:
            context.verify_mode = ssl.CERT_NONE
        if self.partial_chain:
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if self.strict:
            context.verify_flags |= ssl.VERIFY_X509_STRICT
        if self.system:
            context.load_default_certs()
        for each in self.paths:
            with suppress(OSError, ValueError):
                context.load_verify_locations(*((None, each) if Path(each).is_dir() else (each,)))
        for text in self.texts:
            with suppress(ssl.SSLError, ValueError):
                if b"BEGIN TRUSTED" not in text:
                    context.load_verify_locations(cadata=text.decode("ascii", "ignore"))
                    continue
                with tempfile.NamedTemporaryFile() as file:  # OpenSSL reads these only from a file
                    file.write(text)
                    file.flush()
                    context.load_verify_locations(file.name)
        return context
