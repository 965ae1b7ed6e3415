"""A key, its certificate and card signatures per §8.4, implemented independently of the sidecar."""

from __future__ import annotations

import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from a2a.types import AgentCard
from a2a.utils._jcs import canonicalize
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization as pem
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa, utils
from cryptography.hazmat.primitives.hashes import SHA256
from google.api.field_behavior_pb2 import REQUIRED, field_behavior

from tests.conformance.wire import Json

PRIVATE, PUBLIC, CERTIFICATE = "key.pem", "public.pem", "certificate.pem"
ALGORITHMS = ("ES256", "RS256", "EdDSA")


def make(directory: Path) -> Path:
    """Write the three files there; the certificate is for 127.0.0.1."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name, day, public = x509.Name.from_rfc4514_string("CN=obedient"), timedelta(days=1), key.public_key()
    here = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    draft = x509.CertificateBuilder(name, name, public, 1, now - day, now + day).add_extension(
        here, critical=False
    )
    for file, content in {
        PRIVATE: key.private_bytes(pem.Encoding.PEM, pem.PrivateFormat.PKCS8, pem.NoEncryption()),
        PUBLIC: public.public_bytes(pem.Encoding.PEM, pem.PublicFormat.SubjectPublicKeyInfo),
        CERTIFICATE: draft.sign(key, SHA256()).public_bytes(pem.Encoding.PEM),
    }.items():
        (directory / file).write_bytes(content)
    return directory


def canonical(card: Json) -> str:
    """What is signed of a card (§8.4.1)."""
    return canonicalize(_present(card | {"signatures": []}, AgentCard.DESCRIPTOR))


def sign(card: Json, private: Path) -> Json:
    """A member of a card's ``signatures``, by a key of ``make``."""
    key = pem.load_pem_private_key(private.read_bytes(), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    protected = _base64(b'{"alg":"ES256","kid":"key","typ":"JOSE"}')
    numbers = utils.decode_dss_signature(key.sign(_input(card, protected), ec.ECDSA(SHA256())))
    return {"protected": protected, "signature": _base64(b"".join(each.to_bytes(32) for each in numbers))}


def header(signature: Json) -> Json:
    """The protected one."""
    found: Json = json.loads(urlsafe_b64decode(signature["protected"] + "=="))
    return found


def fits(signature: Json, card: Json, public: Path) -> bool:
    """Whether this card was signed with that key, by one of ``ALGORITHMS`` (§8.4.3)."""
    made, signed = urlsafe_b64decode(signature["signature"] + "=="), _input(card, signature["protected"])
    try:
        match header(signature)["alg"], pem.load_pem_public_key(public.read_bytes()):
            case "ES256", ec.EllipticCurvePublicKey() as curve:
                numbers = utils.encode_dss_signature(int.from_bytes(made[:32]), int.from_bytes(made[32:]))
                curve.verify(numbers, signed, ec.ECDSA(SHA256()))
            case "RS256", rsa.RSAPublicKey() as modulus:
                modulus.verify(made, signed, padding.PKCS1v15(), SHA256())
            case "EdDSA", ed25519.Ed25519PublicKey() as point:
                point.verify(made, signed)
            case _:
                return False
    except InvalidSignature:
        return False
    return True


def _present(value: Any, kind: Any) -> Any:
    """Without what a2a.proto does not know, and without defaults that are neither required nor optional."""
    if kind is None or kind.file.package == "google.protobuf":
        return value
    if isinstance(value, list):
        return [_present(each, kind) for each in value]
    if kind.GetOptions().map_entry:
        return {name: _present(each, kind.fields_by_name["value"].message_type) for name, each in value.items()}
    return {
        field.json_name: _present(each, field.message_type)
        for field in kind.fields
        if (each := value.get(field.json_name)) is not None
        and (each or field.has_presence or REQUIRED in field.GetOptions().Extensions[field_behavior])
    }


def _input(card: Json, protected: str) -> bytes:
    return f"{protected}.{_base64(canonical(card).encode())}".encode()


def _base64(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()
