"""Moves the key at rest from a store into the key file, for ``migrate``.

Releases up to 0.6.0 kept that key in the Postgres database, and so in every dump beside the credentials that it
protects. It is removed there only once every live sidecar has noted that its own file has it.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from sidecar.base.config import Config
from sidecar.base.config.secret_files import SECRET_LEAST, KeyFile
from sidecar.base.errors import ConfigError
from sidecar.base.util.files import sync
from sidecar.ops.readonly import open_journals
from sidecar.store.backends import postgres_backend

HAS_KEY = "the key file has the stored key, in session "
"""The prefix of a stored value's name. Only a sidecar that finds a key in the database writes one."""
_NO_SIDECARS = ("worker", "supervisor")


def keys_in(file: str) -> list[str]:
    """Returns the keys in a key file; none if it does not exist."""
    return KeyFile.read(file, "--secret-key-file", SECRET_LEAST).keys if Path(file).is_file() else []


def add_to_file(file: str, keys: Sequence[str]) -> bool:
    """Appends the keys that a key file lacks, and returns whether there were any. It creates a missing file.

    Raises:
        ConfigError: no file is named, or it cannot be written.
    """
    if keys and not file:
        hint = "give --secret-key-file FILE, which is created if missing, and then give every sidecar that file"
        raise ConfigError("the store has its own key, which must move to a key file", hint)
    if not (missing := [key for key in keys if key not in keys_in(file)]):
        return False
    try:
        with os.fdopen(os.open(file, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), "w") as stream:
            stream.write("\n" * bool(os.fstat(stream.fileno()).st_size) + "\n".join(missing) + "\n")
        sync(Path(file))
        sync(Path(file).parent)
    except OSError as error:
        hint = "run this with a copy that can be written, and then give every sidecar that copy"
        raise ConfigError(f"the store's key cannot be added to {file}: {error.strerror}", hint) from None
    return True


def move_out(config: Config) -> str:
    """Takes the next step of moving a database's key, and returns what to tell the operator; "" without a key."""
    url, file = config.store.url, config.secret_key_file
    if not (keys := postgres_backend().stored_keys(url)):
        return ""
    if not file:
        return "the key to callers' credentials is in the database; to move it out, add --secret-key-file FILE"
    add_to_file(file, keys)
    with open_journals(url) as reader:
        live = [row for row in reader.live_sessions(config.lease.ttl_ms) if row.role not in _NO_SIDECARS]
        having = reader.value_names(HAS_KEY)
    lacking = ", ".join(sorted(row.name for row in live if row.session not in having))
    if lacking or not live:
        return (
            f"the database's key is in {file}, and still in the database: start {lacking or 'the sidecars'} with "
            "that file, and run this again"
        )
    postgres_backend().remove_stored_keys(url)
    return f"the key is now only in {file}. Earlier dumps and the WAL still have it, so rotate it"
