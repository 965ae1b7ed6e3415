"""The key ring for encryption at rest, from which each purpose derives keys of its own.

Journals are replicated, exported and backed up, so they hold clients' secrets only as ciphertext, and a sidecar
that takes over a task needs the same key.
"""

from __future__ import annotations

import hmac
import os
import secrets
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Self

from sidecar.base.config import Config, fallback_secrets
from sidecar.base.config.secret_files import MAKE_ONE, SECRET_LEAST, KeyFile, with_mark
from sidecar.base.errors import ConfigError
from sidecar.base.util.files import sync
from sidecar.base.util.host import flush

KEY_MIN = 32


class KeyRing:
    """The secrets that protect stored data. The first one is current; the others only decrypt older data.

    Args:
        configured: the current secret and older ones. If there is none, the secret in ``own_file`` is current.
        own_file: a file for a random secret, created on first use if it is needed; None if there is no local disk.
        older: further secrets, which are never current.
        retired: texts that only decrypt, see ``KeyFile``; None to leave out those of ``own_file`` too.

    Raises:
        ConfigError: there is neither a secret nor a place for one.
    """

    def __init__(
        self, configured: Sequence[str], own_file: Path | None = None, older: Sequence[str] = (),
        retired: Sequence[str] | None = (),
    ) -> None:  # fmt: skip
        if not configured and own_file is None:
            raise ConfigError(
                "there is no key for encrypting clients' credentials, and a database must not hold its own key",
                f"give every sidecar of the store the same --secret-key-file; {MAKE_ONE}",
            )
        self._configured, self._own_file, self._older, self._retired = configured, own_file, older, retired
        self._derived: dict[str, tuple[bytes, ...]] = {}

    @classmethod
    def from_config(cls, config: Config, own_file: Path | None, stored: Sequence[str] = ()) -> Self:
        """Builds the ring from the key file, the cluster secrets and the file beside the store, in that order.

        All of them decrypt, so stored data stays readable when a key file is introduced. A database has no file
        beside it, but may have ``stored`` secrets from an earlier release.

        Raises:
            ConfigError: the key file is unreadable or has a short secret, or there is no key at all.
        """
        shared = [config.cluster_secret] if config.cluster_secret else []
        fallbacks = fallback_secrets(config)
        older = [*shared, *fallbacks.keys, *stored]
        marked = with_mark(config.cluster_secret_file, config.cluster_secret) if shared else []
        retired = [*fallbacks.retired, *marked]
        if config.secret_key_file:
            file = KeyFile.read(config.secret_key_file, "--secret-key-file", SECRET_LEAST)
            # A cluster secret may be shorter than a key, and must be able to move to the key file.
            if len(file.keys[0]) < KEY_MIN and file.keys[0] not in older:
                raise ConfigError(
                    f"{config.secret_key_file} holds no secret of at least {KEY_MIN} characters", MAKE_ONE
                )
            return cls(file.keys, own_file, older, [*file.retired, *retired])
        # Without peers, sidecars of release 0.1 ignore the secret's file, and may still share this store.
        ignored = config.cluster_secret_file and not config.peer_urls and own_file is not None
        return cls([] if ignored else shared or stored, own_file, older, retired)

    def for_requests(self) -> KeyRing:
        """Returns the ring that authenticates other sidecars' requests. A retired text may be guessed."""
        return KeyRing(self._configured, self._own_file, self._older, None)

    def derive(self, purpose: str) -> tuple[bytes, ...]:
        """Returns a purpose's 32-byte keys: first the current one, then those that verify or decrypt older data.

        Raises:
            ConfigError: the file beside the store cannot be created or read.
        """
        if purpose not in self._derived:
            label = f"dhp-sidecar {purpose}".encode()
            self._derived[purpose] = tuple(hmac.digest(label, each.encode(), "sha256") for each in self._secrets())
        return self._derived[purpose]

    @property
    def fingerprint(self) -> str:
        """Names the current key without revealing it."""
        return self.derive("fingerprint")[0][:4].hex()

    def _secrets(self) -> list[str]:
        own = KeyFile([], [])
        if self._own_file is not None and (not self._configured or self._own_file.exists()):
            own = KeyFile.read(str(_create_secret_file(self._own_file)), "the store's key file", KEY_MIN)
        retired = () if self._retired is None else (*self._retired, *own.retired)
        return list(dict.fromkeys((*self._configured, *own.keys, *self._older, *retired)))


def names_ring(config: Config, ring: KeyRing) -> KeyRing:
    """Returns the ring for the agent's hash seed and the group's label. They protect no data.

    Recordings depend on both, so they keep following the key file's first line, even if that is a comment.
    """
    first = KeyFile.read(config.secret_key_file, "--secret-key-file", SECRET_LEAST).first
    return KeyRing([first]) if first else ring


def comment_warnings(config: Config) -> Iterator[str]:
    """Yields a warning for each key file that has a line with #. It quotes none, since that may be a secret."""
    for name in filter(None, (config.secret_key_file, config.cluster_secret_fallback_file)):
        if any(text.startswith("#") for text in KeyFile.read(name, "the key file", 0).retired):
            yield (
                f"a line of {name} starts with #, so it is no key. It only opens what an earlier release has "
                "encrypted with it. Leave it unchanged until those tasks are deleted, then remove it; in an "
                "encrypted store, dhp-sidecar migrate --encrypt-content moves their content to the real key now"
            )


def _create_secret_file(path: Path) -> Path:
    """Creates a file with a random secret if it is missing. Racing processes all end up with the same secret."""
    if not path.exists():
        fresh = path.with_name(f"{path.name}.{secrets.token_hex(4)}")
        try:
            descriptor = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            with os.fdopen(descriptor, "w", encoding="ascii") as file:
                file.write(secrets.token_urlsafe(KEY_MIN) + "\n")
                file.flush()
                flush(file.fileno())
            with suppress(FileExistsError):
                path.hardlink_to(fresh)
            fresh.unlink()
            sync(path.parent)
        except OSError as error:
            raise ConfigError(f"cannot store the encryption key beside the store: {error}") from error
    return path
