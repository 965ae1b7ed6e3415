"""Encryption at rest for clients' secrets: webhook configurations and credentials."""

from __future__ import annotations

from base64 import urlsafe_b64encode
from typing import TYPE_CHECKING

from bridge.jsontext import parse_stored, write
from sidecar.base.config.keys import KeyRing
from sidecar.base.errors import SecretUnreadable
from sidecar.base.records import Json

if TYPE_CHECKING:
    from cryptography.fernet import MultiFernet

_PURPOSE = "receivers of push notifications"
"""Part of the key, so it can never change."""


class Vault:
    """Encrypts clients' secrets with the ring's current key, and decrypts them with any of its keys."""

    def __init__(self, ring: KeyRing) -> None:
        self._ring = ring
        self._keys: MultiFernet | None = None

    def seal(self, config: Json) -> str:
        """Encrypts a JSON object and returns the ciphertext as text."""
        return self._load_keys().encrypt(write(config)).decode()

    def unseal(self, sealed: str) -> Json:
        """Decrypts the output of ``seal``. Raises an error if it was encrypted with another key."""
        from cryptography.fernet import InvalidToken  # noqa: PLC0415 - loaded lazily, to save 8 MB

        try:
            return parse_stored(self._load_keys().decrypt(sealed))
        except InvalidToken:
            raise SecretUnreadable(
                "the client's stored data was encrypted with a key that this sidecar does not have",
                "sidecars that take over from each other need the same secret_key_file, with its old keys",
            ) from None

    def _load_keys(self) -> MultiFernet:
        from cryptography.fernet import Fernet, MultiFernet  # noqa: PLC0415

        if self._keys is None:
            self._keys = MultiFernet([Fernet(urlsafe_b64encode(each)) for each in self._ring.derive(_PURPOSE)])
        return self._keys
