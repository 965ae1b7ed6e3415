"""A private certificate authority and the certificates that it signs.

Keys are ECDSA P-256. The certificates have the extensions that strict verifiers demand, Python 3.13 among them.
"""

from __future__ import annotations

import ipaddress
import os
import re
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Self

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from sidecar.base.errors import ConfigError
from sidecar.base.util import text_files
from sidecar.base.util.files import sync
from sidecar.base.util.host import flush

CA_DAYS, LEAF_DAYS = 3650, 365
LOOPBACK = ("localhost", "127.0.0.1", "::1")
_BACKDATED = timedelta(hours=1)
"""A new certificate is valid at once on a host whose clock is behind by this much."""
_COMMON_NAME_BYTES = 64
_DNS_NAME = re.compile(r"(\*\.)?[a-z0-9_-]+(\.[a-z0-9_-]+)*")
_USAGES = (
    "digital_signature", "content_commitment", "key_encipherment", "data_encipherment", "key_agreement",
    "key_cert_sign", "crl_sign", "encipher_only", "decipher_only",
)  # fmt: skip

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate and its private key, in PEM."""

    cert: bytes
    key: bytes = field(repr=False)

    def write(self, cert_path: Path, key_path: Path) -> None:
        """Replaces both files, each atomically. Only its owner can read the key.

        Raises:
            OSError: a file cannot be written.
        """
        for path, content, mode in ((key_path, self.key, 0o600), (cert_path, self.cert, 0o644)):
            fresh = path.with_name(f".{secrets.token_hex(8)}.tmp")
            try:
                with os.fdopen(os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
                    file.write(content)
                    file.flush()
                    flush(file.fileno())
                fresh.replace(path)
            finally:
                fresh.unlink(missing_ok=True)
            sync(path.parent)


class Authority:
    """A certificate authority.

    Attributes:
        certificate: its own certificate.
        pair: that certificate and its key.
    """

    def __init__(self, certificate: x509.Certificate, key: PrivateKey) -> None:
        self.certificate, self._key = certificate, key
        self.pair = _pair(certificate, key)

    @classmethod
    def create(cls, name: str, *, permitted: Sequence[str] = (), days: int = CA_DAYS) -> Self:
        """Creates an authority.

        Args:
            name: its common name.
            permitted: if given, it can sign only for these addresses, and these domains with their subdomains.
            days: its lifetime.

        Raises:
            ConfigError: a permitted name is neither a host name nor an address.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        builder = (
            _builder(name, key, days)
            .issuer_name(_subject(name))
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_usage("key_cert_sign", "crl_sign"), critical=True)
        )
        if permitted:
            builder = builder.add_extension(_constraints(permitted), critical=True)
        return cls(builder.sign(key, hashes.SHA256()), key)

    @classmethod
    def load(cls, cert: bytes, key: bytes) -> Self:
        """Loads an authority from PEM.

        Raises:
            ConfigError: the certificate or the key is invalid, or they do not belong together.
        """
        try:
            certificate = x509.load_pem_x509_certificate(cert)
            private = serialization.load_pem_private_key(key, None)
        except (ValueError, TypeError, UnsupportedAlgorithm) as error:
            raise ConfigError(f"the CA cannot be loaded: {error}") from error
        if not isinstance(private, PrivateKey) or private.public_key() != certificate.public_key():
            raise ConfigError("the CA's key is not the EC or RSA key of its certificate")
        return cls(certificate, private)

    def issue(self, name: str, hosts: Sequence[str] = (), *, days: int = LEAF_DAYS) -> KeyPair:
        """Signs a certificate for a new key. It identifies a client, and also a server if ``hosts`` are given.

        Args:
            name: the common name; shortened to 64 bytes.
            hosts: the server's names and addresses.
            days: its lifetime.

        Raises:
            ConfigError: a host is neither a host name nor an address.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        purposes = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if hosts else [])]
        builder = (
            _builder(name, key, days)
            .issuer_name(self.certificate.subject)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage("digital_signature"), critical=True)
            .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), False)
        )
        if hosts:
            names = dict.fromkeys(map(_general_name, hosts))
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        return _pair(builder.sign(self._key, hashes.SHA256()), key)


def _builder(name: str, key: PrivateKey, days: int) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(_subject(name))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _BACKDATED)
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _subject(name: str) -> x509.Name:
    short = name.encode()[:_COMMON_NAME_BYTES].decode(errors="ignore")
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, short)])


def _usage(*allowed: str) -> x509.KeyUsage:
    return x509.KeyUsage(**{each: each in allowed for each in _USAGES})


def _general_name(host: str) -> x509.IPAddress | x509.DNSName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        pass
    try:
        name = host.removesuffix(".").encode("idna").decode().lower()
    except UnicodeError:
        name = ""
    if not _DNS_NAME.fullmatch(name):
        raise ConfigError(f"{host!r} is neither a host name nor an IP address", "give it without scheme and port")
    return x509.DNSName(name)


def _constraints(permitted: Sequence[str]) -> x509.NameConstraints:
    """Returns constraints for both kinds of name, because a kind that is not mentioned is unrestricted."""
    names = [_general_name(each.removeprefix("*").removeprefix(".")) for each in permitted]
    domains = [each for each in names if isinstance(each, x509.DNSName)] or [x509.DNSName("invalid")]
    networks = [
        x509.IPAddress(ipaddress.ip_network(each.value)) for each in names if isinstance(each, x509.IPAddress)
    ]
    everything = [x509.IPAddress(ipaddress.ip_network(each)) for each in ("0.0.0.0/0", "::/0")]
    return x509.NameConstraints([*domains, *networks], None if networks else everything)


def _pair(certificate: x509.Certificate, key: PrivateKey) -> KeyPair:
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return KeyPair(certificate.public_bytes(pem), private)


# -----------------------------------------------------------------------------------------------------------------
# The files of ``dhp-sidecar certs``.


def write_files(
    directory: Path, hosts: Sequence[str], clients: Sequence[str] = (), days: int = LEAF_DAYS
) -> list[Path]:
    """Writes ``NAME.pem`` and ``NAME.key`` for each host and client, and for the CA if the directory has none.

    Args:
        directory: created if it is missing.
        hosts: for each host, its comma-separated names and addresses; the first one names the files. Loopback is
            added, for probes and operators' commands on that host.
        clients: the clients' names.
        days: the lifetime of the hosts' and clients' certificates.

    Returns:
        The certificates that were written.

    Raises:
        ConfigError: a name is invalid, in which case nothing was written, or a file cannot be used.
    """
    aliases = [[each.strip() for each in host.split(",")] for host in hosts]
    wanted = [*((names[0], [*names, *LOOPBACK]) for names in aliases), *((name, []) for name in clients)]
    ca_cert, ca_key = directory / "ca.pem", directory / "ca.key"
    try:
        if ca_cert.exists() or ca_key.exists():
            authority, pairs = Authority.load(text_files.read(ca_cert), text_files.read(ca_key)), {}
        else:
            # A name of its own, so that a verifier can hold an old and a new CA at once.
            authority = Authority.create(f"dhp-sidecar CA {secrets.token_hex(4)}")
            pairs = {"ca": authority.pair}
        for name, names in wanted:
            stem = re.sub(r"[^\w.@-]", "_", name.strip("[]"))
            if not name.isprintable() or not 0 < len(name.encode()) <= (240 if names else _COMMON_NAME_BYTES):
                raise ConfigError(f"the name {name!r} is empty, too long or not printable")
            if stem.lower() == "ca" or stem in pairs:
                raise ConfigError(f"two certificates would be written to {stem}.pem", "use another name")
            pairs[stem] = authority.issue(name, names, days=days)
        directory.mkdir(parents=True, exist_ok=True)
        for stem, pair in pairs.items():
            pair.write(directory / f"{stem}.pem", directory / f"{stem}.key")
    except OSError as error:
        raise ConfigError(f"cannot make certificates in {directory}: {error}") from error
    return [directory / f"{stem}.pem" for stem in pairs]
