"""``dhp-sidecar backup`` and ``dhp-sidecar restore``.

A backup is a ZIP archive of a snapshot of the store and a manifest, and its comment is its checksum. It holds no
encryption key; the manifest names the keys that the snapshot needs. Both commands work on a temporary file, and
rename it once it is verified.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import tempfile
import zipfile
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import orjson

import sidecar
from bridge.consensus.placement import MEMBERS
from sidecar.base.config import Config, cluster_secret, fallback_secrets
from sidecar.base.config.keys import KeyRing
from sidecar.base.config.secret_files import KeyFile
from sidecar.base.config.store_url import redacted
from sidecar.base.errors import ConfigError, SchemaNewer, SecretUnreadable, StoreCorrupt
from sidecar.base.records import Encryption, Json
from sidecar.base.util.command_line import visible
from sidecar.ops.inspect import OK, CommandOutput, verdict_of
from sidecar.ops.readonly import open_journals
from sidecar.relay.push.vault import Vault
from sidecar.store import sealing
from sidecar.store.backends import postgres_backend
from sidecar.store.sqlite import encryption
from sidecar.store.sqlite import snapshot as snapshots
from sidecar.store.sqlite.connection import auxiliary_path, translate_errors
from sidecar.store.sqlite.snapshot import Snapshot
from sidecar.tools.encrypt import encrypt_copy

FORMAT: Final = 1
MANIFEST, DATABASE = "manifest.json", "journal.db"
CHECKSUM_BYTES: Final = 64


def backup(screen: CommandOutput, config: Config, file: Path, *, force: bool) -> int:
    """Writes a verified backup of the store, which may be in use, and returns the exit status."""
    if config.store.remote:
        raise ConfigError(
            f"backup copies SQLite stores, and {redacted(config.store.url)} is a Postgres database",
            "use pg_dump, or the server's continuous archiving; see docs/reference/backup.md",
        )
    store = config.store_path.resolve()
    if file == store or (file.exists() and file.parent == store.parent and file.name.startswith(f"{store.name}-")):
        raise ConfigError(f"{file} is a file of the store itself", "give another name")
    _check_vacant(file, force=force)
    with _scratch(file.parent) as scratch, translate_errors(f"writing {file}"):
        snapshots.write_snapshot(config.store.url, scratch / DATABASE)
        snapshot = Snapshot(scratch / DATABASE)
        manifest = {
            "format": FORMAT, "release": sidecar.__version__, "at": f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}",
            **_verify_journals(snapshot), "keys": _keys(snapshot, config),
        }  # fmt: skip
        _pack(archive := scratch / "archive", manifest, snapshot.path)
        _manifest(archive)  # reads it all back
        _check_vacant(file, force=force)
        snapshots.publish(archive, file)
    if screen.json:
        screen.object({"file": str(file), **manifest})
        return OK
    screen.line(f"backed up and verified {_contents(manifest)}: {file}")
    for key in manifest["keys"]:
        screen.line(f"  it needs {_describe_key(key)}; that key is not in the backup, so keep a copy of it")
    if not manifest["keys"]:
        screen.line("  it needs no key: nothing in it is encrypted")
    return OK


def restore(screen: CommandOutput, config: Config, file: Path, *, force: bool, check: bool, voter: str) -> int:
    """Makes the store from a backup or a copied store file, and returns the exit status.

    Args:
        screen: the output streams.
        config: selects the store and the keys.
        file: the backup, or a store's database. It may be the store itself.
        force: replace an existing store.
        check: only verify the file.
        voter: the member of the cluster to become, if not the one that the backup is from.
    """
    path = None if check or config.store.remote else config.store_path.resolve()
    manifest = None if _is_database(file) else _manifest(file)
    with ExitStack() as cleanup:
        if path is not None:
            if file != path:
                _check_vacant(path, force=force)
            elif manifest is not None:
                raise ConfigError(f"{file} is a backup, not a store", "give --store the file to create")
            cleanup.enter_context(snapshots.replacing(config.store_path))  # a link's lock is beside the link
        staged = cleanup.enter_context(_scratch(path and path.parent)) / DATABASE
        if manifest is None:
            snapshots.write_snapshot(file, staged)
        else:
            _extract(file, staged)
        snapshot = Snapshot(staged)
        fence = snapshot.renew(voter)
        snapshot = Snapshot(staged)
        found = _verify_journals(snapshot) | {"missing_keys": _missing_keys(_keys(snapshot, config), manifest)}
        if not check and (config.encrypt_content or _is_encrypted(path)):
            encrypt_copy(config, staged)
        if path is not None:
            snapshots.install(snapshot, path)
        elif not check:
            postgres_backend().copy(str(staged), config.store.url, lambda _: None)
    found |= {} if check else {"store": str(path or redacted(config.store.url)), "fence": fence.n}
    _report(screen, file, found)
    return OK


def _is_encrypted(path: Path | None) -> bool:
    with suppress(StoreCorrupt):
        return path is not None and encryption.state(path) is not Encryption.OFF
    return False


def _report(screen: CommandOutput, file: Path, found: Json) -> None:
    if screen.json:
        screen.object({"file": str(file), **found})
        return
    if "store" not in found:
        screen.line(f"verified {_contents(found)}; nothing was changed")
    else:
        screen.line(f"restored and verified {_contents(found)}: {found['store']}")
        screen.line(f"  running tasks go on when a sidecar starts, under fences above {found['fence']}")
        if found["members"]:
            screen.line("  this host votes again once it has caught up with every host in its --peers")
    for key in found["missing_keys"]:
        screen.line(f"  it needs {_describe_key(key)}; without it, stored headers and webhooks cannot be used")


def _contents(found: Json) -> str:
    members = ", ".join(each[:8] for each in found["members"])
    origin = f" of voter {found['voter'][:8]} (members: {members})" if members else ""
    return f"{found['tasks']} task{'s' * (found['tasks'] != 1)} with {found['entries']} entries{origin}"


def _verify_journals(snapshot: Snapshot) -> Json:
    """Verifies every journal, and returns a summary."""
    tasks = entries = 0
    with open_journals(snapshot.path) as reader:
        for task in reader.find(""):
            verdict = verdict_of(reader, task)
            if verdict.problems:
                hint = "nothing was changed; dhp-sidecar verify lists all the damage in a store"
                raise StoreCorrupt(f"task {visible(task)} is damaged: {verdict.problems[0]}", hint)
            if task != MEMBERS:
                tasks, entries = tasks + 1, entries + verdict.entries
    return {"tasks": tasks, "entries": entries, "voter": snapshot.voter(), "members": [*snapshot.members]}


# -----------------------------------------------------------------------------------------------------------------
# The files.


def _check_vacant(path: Path, *, force: bool) -> None:
    with translate_errors(f"writing {path}"):
        if path.exists() and not path.is_file():
            raise ConfigError(f"{path} is not a regular file", "give the name of a file")
        if path.exists() and not force:
            raise ConfigError(f"{path} exists already; nothing was changed", "add --force to replace it")


@contextmanager
def _scratch(parent: Path | None) -> Iterator[Path]:
    """Provides a private, temporary directory in ``parent``, or in the system's place for them."""
    if parent is not None and not parent.is_dir():
        raise ConfigError(f"there is no directory {parent}", "create it first")
    with translate_errors(f"writing to {parent or 'a temporary directory'}"):
        directory = tempfile.TemporaryDirectory(prefix=".dhp-", dir=parent)
    with directory:
        yield Path(directory.name)


def _is_database(file: Path) -> bool:
    try:
        with file.open("rb") as reading:
            return reading.read(6) == b"SQLite"
    except OSError as error:
        raise ConfigError(f"{file} cannot be read: {error.strerror}") from error


def _checksum(file: Path) -> bytes:
    """Returns the SHA-256, in hex, of an archive without the place for it."""
    digest, left = hashlib.sha256(), file.stat().st_size - CHECKSUM_BYTES
    with file.open("rb") as reading:
        while left > 0 and (chunk := reading.read(min(left, 1 << 20))):
            digest.update(chunk)
            left -= len(chunk)
    return digest.hexdigest().encode()


def _pack(file: Path, manifest: Json, database: Path) -> None:
    file.touch(0o600)
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        archive.writestr(MANIFEST, orjson.dumps(manifest, option=orjson.OPT_INDENT_2))
        archive.write(database, DATABASE)
        archive.comment = bytes(CHECKSUM_BYTES)
    with file.open("r+b") as writing:
        writing.seek(-CHECKSUM_BYTES, os.SEEK_END)
        writing.write(_checksum(file))


def _manifest(file: Path) -> Json:
    """Returns a backup's manifest, after checking the whole archive against its checksums."""
    malformed = suppress(zipfile.BadZipFile, LookupError, RuntimeError, ValueError)
    with translate_errors(f"reading {file}"), malformed, zipfile.ZipFile(file) as archive:
        if archive.comment == _checksum(file) and archive.testzip() is None:
            manifest: Json = orjson.loads(archive.read(MANIFEST))
            if manifest["format"] != FORMAT:
                raise SchemaNewer(f"{file} is a backup of a newer release", "restore it with that release")
            return manifest
    raise StoreCorrupt(f"{file} is damaged or truncated, or is not a backup", "nothing was changed; use another")


def _extract(file: Path, to: Path) -> None:
    with translate_errors(f"unpacking {file} in {to.parent}"), zipfile.ZipFile(file) as archive:
        to.touch(0o600)
        with archive.open(DATABASE) as database, to.open("wb") as writing:
            shutil.copyfileobj(database, writing)


# -----------------------------------------------------------------------------------------------------------------
# The keys that a snapshot needs, found by trying the configured ones on its encrypted values.


_ENCRYPTED = re.compile(rb'"(?:headers|digests|cookies|sealed)":"(gAAAAA[\w=-]+)"')
_UNKNOWN: Final = "", "the sidecar's --secret-key-file, its cluster secret or the file STORE-key"


def _keys(snapshot: Snapshot, config: Config) -> list[Json]:
    """Returns the needed keys. The fingerprint is "" for the values that no configured key decrypts."""
    rings = [(KeyRing([secret]), source) for secret, source in _secrets(config).items()]
    vaults = {(ring.fingerprint, source): Vault(ring) for ring, source in rings}

    def key_of(value: bytes) -> tuple[str, str]:
        for key, vault in vaults.items():
            with suppress(SecretUnreadable):
                vault.unseal(value.decode())
                return key
        return _UNKNOWN

    counts = Counter[tuple[str, str]]()
    for body in snapshot.encrypted_bodies():
        if body.endswith(sealing.ENDS):
            counts[sealing.fingerprint_of(body), config.secret_key_file] += 1
        counts.update(map(key_of, _ENCRYPTED.findall(sealing.opened(body))))
    return [{"fingerprint": key, "source": source, "values": count} for (key, source), count in counts.items()]


def _secrets(config: Config) -> dict[str, str]:
    """Returns the configured secrets, each with the place that it came from."""
    fallbacks = fallback_secrets(config)
    found = dict.fromkeys(fallbacks.keys + fallbacks.retired, config.cluster_secret_fallback_file)
    if shared := cluster_secret(config):
        found[shared] = config.cluster_secret_file or "DHP_SIDECAR_CLUSTER_SECRET"
    own = None if config.store.remote else auxiliary_path(config.store_path, "key")
    for file in (str(own) if own and own.exists() else "", config.secret_key_file):
        lines = KeyFile.read(file, "the key file", 1)
        found |= dict.fromkeys(lines.keys + lines.retired, file)
    return found


def _missing_keys(needed: list[Json], manifest: Json | None) -> list[Json]:
    """Returns the needed keys that are not configured, as the manifest names them if it can."""
    present = {key["fingerprint"] for key in needed} - {""}
    unknown = [key for key in needed if not key["fingerprint"]]
    return (
        [key for key in manifest["keys"] if key["fingerprint"] not in present] if unknown and manifest else unknown
    )


def _describe_key(key: Json) -> str:
    which = f"key {key['fingerprint']} from" if key["fingerprint"] else "a key that this command was not given:"
    return visible(f"{which} {key['source']} ({key['values']} encrypted values)", 500)
