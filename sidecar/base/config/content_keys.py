"""The keys with which this process opens stores whose content is encrypted (``store.sealing``).

They belong to the process, because every command and library call may open a store. Only a file that the user has
named counts: a key that is kept with the store would protect nothing.
"""

from __future__ import annotations

import os
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

from sidecar.base.config.keys import KeyRing
from sidecar.base.config.secret_files import SECRET_LEAST, KeyFile

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESSIV

VARIABLE: Final = "DHP_SIDECAR_SECRET_KEY_FILE"

_named = [""]


def use_file(file: str) -> None:
    """Names the key file. Without one, ``VARIABLE`` does."""
    _named[0] = file and str(Path(file).expanduser().absolute())
    ciphers.cache_clear()


@cache
def ciphers() -> dict[str, AESSIV]:
    """Returns a cipher for each key by its fingerprint, the current one first.

    Raises:
        ConfigError: the file cannot be read.
    """
    from cryptography.hazmat.primitives.ciphers.aead import AESSIV  # noqa: PLC0415 - it takes 8 MB

    file = _read()
    rings = [KeyRing([each]) for each in (*file.keys, *file.retired)]
    # AES-256-SIV takes two keys.
    return {ring.fingerprint: AESSIV(ring.derive("content mac")[0] + ring.derive("content")[0]) for ring in rings}


def retired_fingerprints() -> list[str]:
    """Returns the fingerprints of the key file's texts that only decrypt."""
    return [KeyRing([each]).fingerprint for each in _read().retired]


def _read() -> KeyFile:
    return KeyFile.read(_named[0] or os.environ.get(VARIABLE, ""), "--secret-key-file", SECRET_LEAST)
