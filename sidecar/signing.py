"""Signing agent cards with a key of the operator's: a JWS over the canonical card (§8.4, RFC 7515, RFC 8785).

A client checks the card as its SDK reads it: what that does not know is not covered, and defaults are left out. So
the SDK reads the card here, too: that of 1.0, and where the card speaks to clients of 0.3, as theirs does; either
finds a signature that fits. They are the same each time and at every sidecar with this key, so the card's ETag is.
The SDKs leave out all that is empty, §8.4.1 does not: where that makes a difference, its form is signed as well.

Nothing of the SDK is imported where there is no key. The key is in no message.
"""

from __future__ import annotations

import copy
import json
import logging
from base64 import urlsafe_b64encode
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bridge.canonical import canonical
from sidecar.errors import ConfigError
from sidecar.front.signatures import Signatures
from sidecar.records import Json
from sidecar.sections import FrontOptions

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

log = logging.getLogger(__name__)

_MAKE_ONE = "make one with: openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out cards.pem"


def signatures_of(options: FrontOptions) -> Signatures:
    """What the configuration says of a card's signatures.

    Raises:
        ConfigError: the key cannot be used, is missing, or is given and not wanted.
    """
    wanted, file = options.card_signatures, options.card_key_file
    if file and wanted not in ("auto", "resign"):
        raise ConfigError(
            f"front.card_signatures is {wanted} and there is a front.card_key_file to sign with",
            "leave one of them out",
        )
    if not file and wanted == "resign":
        raise ConfigError(
            "front.card_signatures is resign and there is no key", f"give --front-card-key-file; {_MAKE_ONE}"
        )
    return Signatures(leave=wanted == "leave", sign=CardSigner(Path(file)) if file else None)


class CardSigner:
    """Signs cards.

    Args:
        file: a private key in PEM form: EC on P-256 (ES256), RSA (RS256) or Ed25519 (EdDSA). Its name without the
            ending is the key's id, by which clients know which public key to take.

    Raises:
        ConfigError: the file cannot be read, or holds no such key.
    """

    def __init__(self, file: Path) -> None:
        algorithm, self._sign = _signing(_read(file), file)
        header = {"alg": algorithm, "kid": file.stem, "typ": "JOSE"}
        self._protected = _base64(canonical(header))
        _payload_of({}), _payload_of_old({})  # what they import takes a while: now, and not before a client

    def __call__(self, card: Json) -> list[Json]:
        """Signatures for a card, as members of its ``signatures``."""
        contents = []
        for payload in (_payload_of, *([_payload_of_old] if card.get("url") else []), _payload_as_specified):
            try:
                contents.append(_base64(payload(card)))
            except ValueError as fault:  # protobuf's and pydantic's are such errors
                log.warning("the agent's card cannot be signed, for its clients could not read it: %s", fault)
        made = (self._sign(f"{self._protected}.{each}".encode()) for each in dict.fromkeys(contents))
        return [{"protected": self._protected, "signature": _base64(each)} for each in made]


def _read(file: Path) -> PrivateKeyTypes:
    from cryptography.hazmat.primitives.serialization import load_pem_private_key  # noqa: PLC0415 - see above

    try:
        return load_pem_private_key(file.read_bytes(), password=None)
    except OSError as error:
        raise ConfigError(f"front.card_key_file {file} cannot be read: {error.strerror}", _MAKE_ONE) from error
    except TypeError:
        raise ConfigError(
            f"the key in front.card_key_file {file} is encrypted", "store it without a password"
        ) from None
    except ValueError:
        raise ConfigError(f"front.card_key_file {file} holds no private key in PEM form", _MAKE_ONE) from None


def _signing(key: PrivateKeyTypes, file: Path) -> tuple[str, Callable[[bytes], bytes]]:
    """The name of the algorithm that goes with a key, and what signs by it."""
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
    """Put back the members that protobuf has left out for being empty, where a2a.proto requires them."""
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
    # Not RFC 8785 beyond ASCII, but what the SDK before 1.0 checks.
    return json.dumps(_full(read), separators=(",", ":"), sort_keys=True).encode()


def _full(value: Any) -> Any:
    """A JSON value without empty texts, lists and objects at any depth; None where nothing is left."""
    if isinstance(value, dict):
        return {name: kept for name, each in value.items() if (kept := _full(each)) is not None} or None
    if isinstance(value, list):
        return [kept for each in value if (kept := _full(each)) is not None] or None
    return None if value == "" else value


def _base64(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()
