"""Encryption at rest for clients' secrets: webhook configurations and credentials.

Journals are replicated, exported and backed up, so they hold only ciphertext, and a sidecar that takes over a task
needs the same key. The key comes from the operator's key file, otherwise from the cluster secret, otherwise from a
random file next to the store, which suffices for sidecars that share that store.
"""

from __future__ import annotations

import hmac
import os
import secrets
from base64 import urlsafe_b64encode
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from bridge.jsontext import parse_stored, write
from sidecar.errors import ConfigError, SecretUnreadable
from sidecar.records import Json

if TYPE_CHECKING:
    from cryptography.fernet import MultiFernet

SECRET_LEAST = 32
_MADE_FOR = b"dhp-sidecar receivers of push notifications"


class Vault:
    """Encrypts and decrypts clients' secrets.

    Args:
        key_file: the operator's key file, or "". It has one secret per line. The first encrypts and all of them
            decrypt, which allows key rotation.
        shared: the cluster secret, or "".
        own_file: the file for a random secret if neither is given; created on first use.

    Raises:
        ConfigError: the key file is unreadable or empty, or a secret in it is too short.
    """

    def __init__(self, key_file: str, shared: str, own_file: Path) -> None:
        self._given = _read(Path(key_file)) if key_file else [shared] if shared else []
        self._own_file = own_file
        self._keys: MultiFernet | None = None

    def seal(self, config: Json) -> str:
        """Encrypts a JSON object and returns the ciphertext as text."""
        return self._opened().encrypt(write(config)).decode()

    def unseal(self, sealed: str) -> Json:
        """Decrypts the output of ``seal``. Raises an error if it was encrypted with another key."""
        from cryptography.fernet import InvalidToken  # noqa: PLC0415 - loaded lazily, to save 8 MB

        try:
            return parse_stored(self._opened().decrypt(sealed))
        except InvalidToken:
            raise SecretUnreadable(
                "the client's stored data was encrypted with a key that this sidecar does not have",
                "sidecars that take over from each other need the same secret_key_file",
            ) from None

    def _opened(self) -> MultiFernet:
        from cryptography.fernet import Fernet, MultiFernet  # noqa: PLC0415

        if self._keys is None:
            texts = self._given or _read(_made(self._own_file))
            digests = [hmac.digest(_MADE_FOR, text.encode(), "sha256") for text in texts]
            self._keys = MultiFernet([Fernet(urlsafe_b64encode(each)) for each in digests])
        return self._keys


def _made(path: Path) -> Path:
    """Creates a file with a random secret if it is missing. Racing processes all end up with the same secret."""
    if not path.exists():
        fresh = path.with_name(f"{path.name}.{secrets.token_hex(4)}")
        try:
            descriptor = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            with os.fdopen(descriptor, "w", encoding="ascii") as file:
                file.write(secrets.token_urlsafe(SECRET_LEAST) + "\n")
                file.flush()
                os.fsync(file.fileno())
            with suppress(FileExistsError):
                path.hardlink_to(fresh)
            fresh.unlink()
        except OSError as error:
            raise ConfigError(
                f"cannot store the encryption key for push notification configurations: {error}"
            ) from error
    return path


def _read(path: Path) -> list[str]:
    try:
        found = [line.strip() for line in path.read_text(encoding="utf-8").splitlines() if line.strip()]
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"secret_key_file cannot be read: {error}") from error
    if not found or min(len(each) for each in found) < SECRET_LEAST:
        raise ConfigError(
            f"{path} holds no secret of at least {SECRET_LEAST} characters",
            "create one with: head -c 32 /dev/urandom | base64",
        )
    return found
