"""``dhp-sidecar migrate --encrypt-content``: encrypts a store with all that it holds."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import click

from sidecar.base.config import Config
from sidecar.base.config.content_keys import retired_fingerprints
from sidecar.base.errors import ConfigError
from sidecar.base.records import Encryption
from sidecar.cluster.encryption import KEEP_THE_KEY, require_key, turn_on
from sidecar.cluster.leases import INCARNATION
from sidecar.ops.readonly import open_journals
from sidecar.store.backends import backend_for

_STEPS = 1000
_OF_SQLITE = "the disk's free blocks and snapshots, and the stores of peers that have not been migrated"
_OF_POSTGRES = "the WAL and its archives, and the tables' old rows until VACUUM FULL, also on standbys"


def encrypt_store(config: Config) -> None:
    """Encrypts the configured store, and says on standard error where clear copies may remain."""
    _check_peers_are_known(config)
    is_new = not (config.store.remote or config.store_path.exists())
    asyncio.run(turn_on(config))
    if is_new:
        click.echo(f"{config.store_path} is a new, empty store; if you meant another, give --store", err=True)
    had_content = _seal_rest(config.store.url)
    click.echo(f"the store's content is encrypted; {KEEP_THE_KEY}", err=True)
    if had_content:
        copies = "copies in clear or under a comment" if retired_fingerprints() else "clear copies"
        places = _OF_POSTGRES if config.store.remote else _OF_SQLITE
        click.echo(f"{copies} may remain in earlier backups and exports, {places}", err=True)


def encrypt_copy(config: Config, path: Path) -> None:
    """Encrypts a restored file before it takes the place of an encrypted store."""
    require_key(config)
    backend_for(path).encrypt(path)
    _seal_rest(path)


def _seal_rest(url: str | Path) -> bool:
    backend = backend_for(url)
    if backend.encryption(url) is Encryption.WHOLE and not retired_fingerprints():
        return False
    with click.progressbar(length=_STEPS, label="encrypting", file=sys.stderr) as bar:
        for share in backend.seal_rest(url):
            bar.update(int(share * _STEPS) - bar.pos)
        bar.update(_STEPS - bar.pos)
    return True


def _check_peers_are_known(config: Config) -> None:
    url = config.store.url
    if config.peer_urls or config.store.remote or not config.store_path.exists():
        return
    with open_journals(url) as reader:
        if reader.value(INCARNATION) and backend_for(url).encryption(url) is Encryption.OFF:
            hint = "give its sidecar's --config or DHP_SIDECAR_PEERS, so that they can be asked"
            raise ConfigError(f"{config.store_path} has peers, which may still write in clear", hint)
