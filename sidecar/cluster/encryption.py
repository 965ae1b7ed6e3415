"""Turns on the encryption of a sidecar's store, unless one of its peers would keep copies in clear."""

from __future__ import annotations

import asyncio
import secrets
from typing import Final

from sidecar.base.config import Config
from sidecar.base.config.keys import KeyRing
from sidecar.base.config.secret_files import MAKE_ONE
from sidecar.base.errors import ConfigError
from sidecar.base.records import Encryption
from sidecar.base.telemetry.metrics import Metrics
from sidecar.cluster.rpc.client import RpcClient
from sidecar.cluster.transport.channel import Identity, Rejection
from sidecar.cluster.transport.handshake import HandshakeConfig
from sidecar.cluster.transport.tls import PeerTls
from sidecar.store.backends import backend_for

KEEP_THE_KEY: Final = "keep a copy of the key file: if it is lost, so are all tasks, and their backups"


def require_key(config: Config) -> None:
    """Raises ``ConfigError`` unless the user has named a file with a key that is long enough."""
    if not config.secret_key_file:
        raise ConfigError("an encrypted store needs --secret-key-file", f"{MAKE_ONE}; {KEEP_THE_KEY}")
    KeyRing.from_config(config, None)


async def turn_on(config: Config) -> bool:
    """Makes every later write to the store encrypted, and returns whether that is new.

    Raises:
        ConfigError: no key file is named, or a peer that writes in clear still runs.
        StoreError: the key is not the store's, or another process that writes in clear has it open.
    """
    require_key(config)
    backend, url = backend_for(config.store.url), config.store.url
    if is_new := await asyncio.to_thread(backend.encryption, url) is Encryption.OFF:
        await asyncio.gather(*(_check_peer(config, each) for each in config.peer_urls))
    await asyncio.to_thread(backend.encrypt, url)
    return is_new


async def _check_peer(config: Config, url: str) -> None:
    """Needs no secret, because two sidecars compare their encryption before they prove one."""
    visitor = Identity(config.name, secrets.token_hex(16), role="gateway", encrypts=True)
    handshake = HandshakeConfig(visitor, secrets.token_bytes(32), tls=PeerTls.load(config))
    if await RpcClient(url, lambda: handshake, Metrics()).first_refusal() is Rejection.ENCRYPTION:
        message = f"the store cannot be encrypted while the peer at {url} runs, which writes in clear"
        raise ConfigError(message, "stop all sidecars of the cluster, and start each with --encrypt-content")
