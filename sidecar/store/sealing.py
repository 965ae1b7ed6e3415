"""The form of a body in a store whose content is encrypted.

A body is sealed as its row is written, and opened as that is read. So hashes, exports and replication see none of
this. A sealed body is still JSON, and begins with the few members that SQL reads::

    {"phase":"answer","call":7,"usage":[12,3],"content":"FINGERPRINT CIPHERTEXT"}

It ends in white space, which no other body does. The cipher is AES-SIV. It needs no nonce, and equal bodies stay
equal, so that files are still stored once.
"""

from __future__ import annotations

import re
from binascii import a2b_base64, b2a_base64
from collections.abc import Collection, Iterable
from typing import Final, TypeVar

from bridge.journal import BULK_BEGINS, Kind
from sidecar.base.config.content_keys import VARIABLE, ciphers, retired_fingerprints
from sidecar.base.errors import StoreCorrupt, StoreKeyMissing
from sidecar.store.metering import METERED_HEAD, METERED_TAIL, usage_members

ENDS: Final = b'"}\t\n'
REVISION_ENDS: Final = "_encrypted"
"""It is added to the schema's revision, so that older releases refuse the store."""
KEY_USED: Final = "content key "
"""Before a fingerprint, it names a stored value for each key that has sealed content."""
CLEAR_LEFT: Final = "content in clear"
"""The name of a value that is stored while content from before the encryption may be left."""

_MEMBER: Final = b'"content":"'
_FINGERPRINT_BYTES: Final = 8
_QUEUED: Final = b'{"reason":"queued","queue":{'
_REPLAYED: Final = b'{"phase":"replayed"'
_REASON = re.compile(rb'\{"reason":("worker"|"operator")?')

Body = TypeVar("Body", bytes, bytes | None)


def sealed(body: Body, kind: str = "") -> Body:
    """Returns a body encrypted with the current key. ``kind`` is its entry's, if it is one."""
    if not body:
        return body
    (fingerprint, cipher), head = next(iter(ciphers().items())), _readable_members(kind, body)
    head += b"," + _MEMBER if head else b"{" + _MEMBER
    ciphertext = b2a_base64(cipher.encrypt(body, [head]), newline=False)
    return b"".join((head, fingerprint.encode(), b" ", ciphertext, ENDS))


def _readable_members(kind: str, body: bytes) -> bytes:
    """Returns the start of an object with the members that the stores' queries and triggers need, or b""."""
    if kind == Kind.CALL:
        phase = next((each for each in (*BULK_BEGINS, _REPLAYED) if body.startswith(each)), b"")
        return phase or usage_members(body[:METERED_HEAD], body[-METERED_TAIL:])
    if kind == Kind.ORPHANED and body.startswith(_QUEUED):
        return body[:-1]
    members = [b'"messageId":null'] * (b'"messageId"' in body)
    if reason := _REASON.match(body):
        members.insert(0, b'"reason":' + (reason[1] or b"null"))
    return b"{" + b",".join(members) if members else b""


def fingerprint_of(body: bytes) -> str:
    """Returns the fingerprint of the key that has sealed a body."""
    end = body.rfind(b" ")
    return body[end - _FINGERPRINT_BYTES : end].decode(errors="replace")


def weak_marks() -> list[bytes]:
    """Returns the texts that mark a body which is sealed with a retired text of the key file."""
    return [_MEMBER + each.encode() + b" " for each in retired_fingerprints()]


def opened(body: Body) -> Body:
    """Returns a stored body as it was before ``sealed``. Any other is returned as it is.

    Raises:
        StoreKeyMissing, StoreCorrupt: it cannot be decrypted.
    """
    if not body or not body.endswith(ENDS):
        return body
    from cryptography.exceptions import InvalidTag  # noqa: PLC0415 - see ``ciphers``

    if (cipher := ciphers().get(fingerprint := fingerprint_of(body))) is None:
        raise key_missing([fingerprint])
    space = body.rfind(b" ")
    try:
        ciphertext = a2b_base64(memoryview(body)[space + 1 : -len(ENDS)])
        return cipher.decrypt(ciphertext, [body[: space - _FINGERPRINT_BYTES]])
    except (InvalidTag, ValueError):
        raise StoreCorrupt("encrypted content is damaged", "put a backup in the store's place") from None


def check_keys(used: Collection[str], samples: Iterable[bytes | None] = ()) -> None:
    """Raises ``StoreKeyMissing`` unless this process has one of a store's keys, and those of some bodies."""
    needed = {fingerprint_of(each) for each in samples if each and each.endswith(ENDS)}
    if missing := used if ciphers().keys().isdisjoint(used) else needed - ciphers().keys():
        raise key_missing(missing)


def current_key() -> str:
    """Returns the name of the stored value that notes the use of the current key."""
    return KEY_USED + next(iter(ciphers()))


def key_missing(fingerprints: Iterable[str] = ()) -> StoreKeyMissing:
    """Returns the error for content that needs one of these keys."""
    needed = " or ".join(f"key {each}" for each in sorted(fingerprints)) or "another key"
    given = f"the key file has only {', '.join(ciphers())}" if ciphers() else "no key file was given"
    hint = f"name the sidecars' key file, with its older keys, in --secret-key-file or {VARIABLE}"
    return StoreKeyMissing(f"the store's content is encrypted with {needed}, and {given}", hint)
