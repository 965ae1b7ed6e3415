"""Signing of agent cards with the operator's key: a JWS over the canonical card (§8.4, RFC 7515, RFC 8785).

A client verifies the card as its SDK parses it, without unknown members and defaults. The card is therefore parsed
with the SDK here too, and gets one signature for each distinct form: that of the 1.0 SDK, that of the 0.3 SDK if
the card serves 0.3 clients, and that of §8.4.1, which keeps the empty required members that the SDKs drop.
Signatures are deterministic, so the card's ETag is the same at every sidecar that has the key.

The SDK is imported only if a key is configured. The key never appears in a message.
"""

from __future__ import annotations

import copy
import json
import logging
from base64 import urlsafe_b64encode
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bridge.a2a.cards.card import RewrittenCard
from bridge.canonical import canonical
from sidecar.base.config import FrontOptions
from sidecar.base.errors import ConfigError
from sidecar.base.records import Json
from sidecar.base.util import text_files

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes


log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Handling of the agent card's signatures when the card is rewritten (A2A §8.4).
#
# A signature covers the whole card, so rewriting an address invalidates the agent's. Invalid signatures are
# removed by default, and the sidecar can add its own.


SignFunction = Callable[[Json], list[Json]]


@dataclass(frozen=True, slots=True)
class SignaturePolicy:
    """The operator's policy for card signatures.

    Attributes:
        keep_invalid: keep invalidated signatures; a client that verifies them will reject the card.
        sign: signs a card with the sidecar's key; None if it has no key.
        strip: the operator asked for the agent's signatures to be removed, so even a valid one need not be kept.
    """

    keep_invalid: bool = False
    sign: SignFunction | None = None
    strip: bool = False

    @property
    def keeps_valid(self) -> bool:
        """Whether a valid signature matters more than the sidecar's capabilities: nothing would replace it."""
        return self.sign is None and not self.strip

    def apply(self, own: Json, rewritten: RewrittenCard) -> Json:
        """Returns the card to serve, with the signatures that the policy calls for.

        Args:
            own: the agent's card.
            rewritten: the card for clients; it still has its signatures only if nothing had to change.
        """
        served = rewritten.card
        signatures = (
            own["signatures"]
            if rewritten.signature_stripped and self.keep_invalid
            else served.get("signatures") or []
        )
        signed = self.sign(served) if self.sign is not None else []
        return {**served, "signatures": [*signatures, *signed]} if signatures or signed else served

    def warn_if_unsigned(self, rewritten: RewrittenCard) -> None:
        """Logs a warning if a signed card is served without a valid signature, or without capabilities."""
        if rewritten.capabilities_withheld:
            log.warning(
                "the agent's signed card is served unchanged, so it does not declare both streaming and the "
                "durability extension. Add them at the agent, give --front-card-key-file, or set "
                "front.card_signatures to strip"
            )
        if rewritten.signature_stripped and self.sign is None:
            description = "with signatures that no longer verify" if self.keep_invalid else "without signatures"
            log.warning(
                "the agent's card is signed; it had to change, so clients get it %s. To "
                "re-sign it, give --front-card-key-file",
                description,
            )


STRIPPED = SignaturePolicy()


# -----------------------------------------------------------------------------------------------------------------
# The card signer.


_MAKE_ONE = "make one with: openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out cards.pem"


def signatures_of(options: FrontOptions) -> SignaturePolicy:
    """Returns the configured treatment of card signatures.

    Raises:
        ConfigError: the key is unusable or missing, or it conflicts with ``front.card_signatures``.
    """
    wanted, file = options.card_signatures, options.card_key_file
    if file and wanted not in ("auto", "resign"):
        raise ConfigError(
            f"front.card_signatures is {wanted}, which conflicts with front.card_key_file",
            "remove one of the two",
        )
    if not file and wanted == "resign":
        raise ConfigError(
            "front.card_signatures is resign and there is no key", f"give --front-card-key-file; {_MAKE_ONE}"
        )
    sign = CardSigner(Path(file)) if file else None
    return SignaturePolicy(keep_invalid=wanted == "leave", sign=sign, strip=wanted == "strip")


class CardSigner:
    """Signs cards.

    Args:
        file: a private key in PEM form: EC on P-256 (ES256), RSA (RS256) or Ed25519 (EdDSA). The file name without
            its extension is the key id, by which clients select the public key.

    Raises:
        ConfigError: the file cannot be read, or holds no such key.
    """

    def __init__(self, file: Path) -> None:
        algorithm, self._sign = _signing_algorithm(_read(file), file)
        header = {"alg": algorithm, "kid": file.stem, "typ": "JOSE"}
        self._protected = _base64(canonical(header))
        _payload_of({}), _payload_of_old({})  # trigger the slow imports now, not during a client's request

    def __call__(self, card: Json) -> list[Json]:
        """Returns the entries for a card's ``signatures``."""
        contents = []
        for payload in (_payload_of, *([_payload_of_old] if card.get("url") else []), _payload_as_specified):
            try:
                contents.append(_base64(payload(card)))
            except ValueError as fault:  # includes protobuf's and pydantic's errors
                log.warning("the agent's card cannot be signed because clients could not parse it: %s", fault)
        signatures = (self._sign(f"{self._protected}.{each}".encode()) for each in dict.fromkeys(contents))
        return [{"protected": self._protected, "signature": _base64(each)} for each in signatures]


def _read(file: Path) -> PrivateKeyTypes:
    from cryptography.hazmat.primitives.serialization import load_pem_private_key  # noqa: PLC0415 - see above

    try:
        return load_pem_private_key(text_files.read(file), password=None)
    except OSError as error:
        raise ConfigError(f"front.card_key_file {file} cannot be read: {error.strerror}", _MAKE_ONE) from error
    except TypeError:
        raise ConfigError(
            f"the key in front.card_key_file {file} is encrypted", "store it without a password"
        ) from None
    except ValueError:
        raise ConfigError(f"front.card_key_file {file} contains no private key in PEM format", _MAKE_ONE) from None


def _signing_algorithm(key: PrivateKeyTypes, file: Path) -> tuple[str, Callable[[bytes], bytes]]:
    """Returns the JWS algorithm name for a key, and its signing function."""
    from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa  # noqa: PLC0415
    from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature  # noqa: PLC0415
    from cryptography.hazmat.primitives.hashes import SHA256  # noqa: PLC0415

    if isinstance(key, ec.EllipticCurvePrivateKey) and isinstance(key.curve, ec.SECP256R1):

        def by_curve(data: bytes) -> bytes:
            numbers = decode_dss_signature(key.sign(data, ec.ECDSA(SHA256(), deterministic_signing=True)))
            return b"".join(number.to_bytes(32) for number in numbers)

        return "ES256", by_curve
    if isinstance(key, rsa.RSAPrivateKey):
        return "RS256", lambda data: key.sign(data, padding.PKCS1v15(), SHA256())
    if isinstance(key, ed25519.Ed25519PrivateKey):
        return "EdDSA", key.sign
    raise ConfigError(
        f"the key in front.card_key_file {file} is neither EC on P-256, nor RSA, nor Ed25519", _MAKE_ONE
    )


def _payload_of(card: Json) -> bytes:
    return canonical(_full(_as_read(card)) or {})


def _payload_as_specified(card: Json) -> bytes:
    from a2a.types import AgentCard  # noqa: PLC0415

    read = _as_read(card)
    _keep_required(read, card, AgentCard.DESCRIPTOR)
    return canonical(read)


def _keep_required(read: Any, sent: Any, kind: Any) -> None:
    """Restores the empty members that protobuf omitted, if a2a.proto marks them as required."""
    from google.api.field_behavior_pb2 import REQUIRED, field_behavior  # noqa: PLC0415

    if kind is None or kind.file.package == "google.protobuf" or type(read) is not type(sent):
        return
    if isinstance(read, list):
        for one, other in zip(read, sent, strict=False):
            _keep_required(one, other, kind)
    elif kind.GetOptions().map_entry:
        for name, each in read.items():
            _keep_required(each, sent.get(name), kind.fields_by_name["value"].message_type)
    else:
        for field in kind.fields:
            if (name := field.json_name) in read:
                _keep_required(read[name], sent.get(name), field.message_type)
            elif sent.get(name) is not None and REQUIRED in field.GetOptions().Extensions[field_behavior]:
                read[name] = sent[name]


def _as_read(card: Json) -> Json:
    from a2a.client.card_resolver import parse_agent_card  # noqa: PLC0415
    from google.protobuf.json_format import MessageToDict, ParseError  # noqa: PLC0415

    try:
        read: Json = MessageToDict(parse_agent_card(copy.deepcopy(card)))
    except ParseError as error:
        raise ValueError(str(error)) from error
    read.pop("signatures", None)
    return read


def _payload_of_old(card: Json) -> bytes:
    from a2a.compat.v0_3.types import AgentCard  # noqa: PLC0415

    if not card:
        return b""
    read = AgentCard.model_validate(card).model_dump(
        mode="json", exclude={"signatures"}, exclude_defaults=True, exclude_none=True, by_alias=True
    )
    # Differs from RFC 8785 for non-ASCII text, but matches what SDKs before 1.0 verify.
    return json.dumps(_full(read), separators=(",", ":"), sort_keys=True).encode()


def _full(value: Any) -> Any:
    """Returns a JSON value without empty strings, lists and objects at any depth; None if nothing is left."""
    if isinstance(value, dict):
        return {name: full for name, each in value.items() if (full := _full(each)) is not None} or None
    if isinstance(value, list):
        return [full for each in value if (full := _full(each)) is not None] or None
    return None if value == "" else value


def _base64(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()
