"""The further checks of a ``Config`` with which a sidecar is to run, its name, and its cluster secrets."""

from __future__ import annotations

import errno
import logging
import os
import secrets
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from urllib.parse import urlsplit

from sidecar.base.config.loading import record_directory
from sidecar.base.config.options import (
    is_loopback,
)
from sidecar.base.config.secret_files import MAKE_ONE, SECRET_LEAST, KeyFile, read_secret
from sidecar.base.config.settings import Config
from sidecar.base.errors import ConfigError, StoreError
from sidecar.base.util.host import boot_id, network_id

log = logging.getLogger(__name__)

WILDCARDS = ("0.0.0.0", "::", "[::]")  # noqa: S104 - compared, not bound
AUTHENTICATE = "choose an --auth-mode, listen on 127.0.0.1, or pass --insecure if the network is trusted"


def validate_for_run(config: Config) -> Config:
    """Validates the settings that a running sidecar needs, and fills in its name and peer settings.

    Raises:
        ConfigError: the settings cannot work, for example no agent, or a public listener that anyone may use.
    """
    if config.gateway and config.agent.url:
        raise ConfigError("a gateway has no agent, but --agent is set", "remove --gateway or --agent")
    if config.gateway and config.command:
        raise ConfigError("a gateway has no agent, but a command is given", "remove --gateway or the command")
    if not (config.gateway or config.agent.url or config.has_keeper):
        raise ConfigError(
            "no agent is configured",
            "end with -- COMMAND, give --agent http://HOST:PORT or set DHP_SIDECAR_AGENT; --gateway needs none",
        )
    if config.exposed and config.auth.mode == "none":
        raise ConfigError(
            f"host {config.host} is reachable from other machines and callers are not authenticated", AUTHENTICATE
        )
    if config.host in WILDCARDS and not config.public_url:
        also = "; beyond loopback, callers must also be authenticated unless --insecure is given"
        raise ConfigError(
            f"clients cannot call the wildcard address {config.host}",
            f"set --public-url to the address that clients use{also if config.exposed else ''}",
        )
    for url in (config.agent.url, config.agent.endpoint):
        if urlsplit(url).netloc == f"{config.host}:{config.port}":
            raise ConfigError(
                f"the agent URL {url.partition('?')[0]} is this sidecar's own address",
                "give the agent another port",
            )
    _check_user(config)
    _check_attach(config)
    config.record.upstreams()
    config.record.recorded_hosts()
    config.record.excepted_hosts()
    config.record.named_functions()
    config.record.rules()
    _check_workspace(config)
    config.tls.check(config.auth.mode, config.agent.ca_file)
    if config.tls.leaves_grpc_open and config.grpc_port:
        log.warning("the gRPC port stays closed: it cannot demand client certificates unless --tls-ports names it")
        config = replace(config, grpc_port=0)
    config = replace(config, cluster_secret=strong_cluster_secret(config))
    if config.store.remote and config.peer_urls:
        raise ConfigError(
            "--peers, --pair and --join replicate SQLite files and cannot be combined with a Postgres store",
            "remove them: sidecars that share a database find each other through it",
        )
    if config.store.remote and config.store.bytes_max:
        raise ConfigError(
            "store.bytes_max limits SQLite files and cannot be combined with a Postgres store",
            "remove it, and watch the database server's disk",
        )
    if not config.name:
        remote, port = config.store.remote, config.port
        name = listener_name(config.host, port) if remote else persistent_name(config.store_path, port)
        config = replace(config, name=name)
    return _ready_for_peers(config) if config.peer_urls else config


def _check_user(config: Config) -> None:
    if config.user and not config.command:
        raise ConfigError("--user applies only to an agent that the sidecar starts", "end with -- COMMAND")
    if config.agent_user.is_other and config.peer_urls and not cluster_secret(config):
        raise ConfigError("with --user, the agent could pass for a peer", "give --cluster-secret-file")


def _check_attach(config: Config) -> None:
    if not config.attaches:
        return
    if config.record.disabled:
        raise ConfigError("--attach records the agent's work, which --no-record forbids", "remove one of them")
    if config.peer_urls and not cluster_secret(config):
        raise ConfigError("with --attach, the agent could pass for a peer", "give --cluster-secret-file")
    if relative := config.record.relative_paths():
        hint = "give the absolute path that the agent sees"
        raise ConfigError(f"with --attach, the sidecar cannot tell which file {relative[0]!r} is", hint)
    store = "" if config.store.remote else str(config.store_path)
    private = [*config.secret_files, str(record_directory(config.record, os.environ)), store]
    for each in filter(None, private):
        if Path(each).resolve().is_relative_to(config.attach_path.resolve()):
            raise ConfigError(
                f"the agent can read --attach {config.attach}, which holds {each}", "move one of them"
            )


def _check_workspace(config: Config) -> None:
    if config.saves_files:
        config.workspace_for("context")
        if config.store.on_failure == "bypass":
            raise ConfigError(
                "--workspace cannot keep unjournalled tasks out of its directory", "set store.on_failure to refuse"
            )


def _ready_for_peers(config: Config) -> Config:
    local = all(is_loopback(urlsplit(url).hostname or "") for url in config.peer_urls)
    secret = config.cluster_secret
    if not secret and not local:
        raise ConfigError(
            "some peers are on other machines and there is no cluster secret to authenticate them",
            "give every sidecar the same secret: DHP_SIDECAR_CLUSTER_SECRET_FILE or DHP_SIDECAR_CLUSTER_SECRET",
        )
    host = config.peer_host or ("127.0.0.1" if local else "0.0.0.0")  # noqa: S104 - authenticated
    if not secret and not is_loopback(host):
        raise ConfigError(
            f"peer_host {host} is reachable from other machines and there is no cluster secret",
            "set --cluster-secret-file, or listen for peers on 127.0.0.1",
        )
    return replace(config, peer_host=host)


def listener_name(host: str, port: int) -> str:
    """Returns a name that survives a restart without a file: it is derived from the address listened on.

    Only one process of a network namespace can listen there, whereas host names may repeat.
    """
    identity = secrets.token_hex()
    with suppress(OSError):
        identity = f"{boot_id()} {network_id()} {host} {port or identity}"
    return f"sidecar-{sha256(identity.encode()).hexdigest()[:12]}"


def persistent_name(store: Path, port: int) -> str:
    """Returns the sidecar's generated name, which is persisted in a file beside the store.

    There is one file per port: two sidecars on one store must not share a name, or the newer would replace the
    older. Port 0 does not identify a sidecar, so its name is not persisted; nor is it on a full disk.

    Raises:
        StoreError: the store's directory cannot be used.
        ConfigError: the file is not valid text.
    """
    fresh, path = f"sidecar-{secrets.token_hex(4)}", store.with_name(f"{store.name}-{port}.name")
    if port == 0:
        return fresh
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        stored = path.read_text(encoding="utf-8").strip() if path.exists() else ""
        if not stored:
            path.touch(mode=0o600)
            path.write_text(fresh, encoding="utf-8")
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):  # a sidecar must start on a full disk, to serve reads
            return fresh
        raise StoreError(
            f"the directory of the store {store} cannot be used: {error}",
            "give this user write access to it, or use another --store",
        ) from error
    except UnicodeDecodeError as error:
        raise ConfigError(
            f"{path} does not contain a valid sidecar name: {error}", "delete it, or give --name"
        ) from error
    return stored or fresh


def cluster_secret(config: Config) -> str:
    """Returns the cluster secret from its option or its file; "" if neither is set.

    Raises:
        ConfigError: both are set, or the file cannot be read.
    """
    secret = config.cluster_secret
    if config.cluster_secret_file:
        if secret:
            raise ConfigError(
                "the cluster's secret is given twice", "set either the variable or the file, not both"
            )
        secret = read_secret(config.cluster_secret_file, "--cluster-secret-file")
    return secret


def fallback_secrets(config: Config) -> KeyFile:
    """Returns the secrets of ``cluster_secret_fallback_file``, however short."""
    return KeyFile.read(config.cluster_secret_fallback_file, "--cluster-secret-fallback-file", 1)


def peer_secrets(config: Config) -> tuple[bytes, ...]:
    """Returns the secrets that a peer may prove, the preferred one first. ``config`` is validated for a run."""
    fallbacks = (each for each in fallback_secrets(config).keys if len(each) >= SECRET_LEAST)
    return tuple(dict.fromkeys(secret.encode() for secret in (config.cluster_secret, *fallbacks)))


def strong_cluster_secret(config: Config) -> str:
    """Returns the cluster secret. Raises ConfigError if it is too short, or if there are only fallbacks."""
    secret = cluster_secret(config)
    if secret and len(secret) < SECRET_LEAST:
        raise ConfigError(
            f"the cluster's secret has {len(secret)} characters, at least {SECRET_LEAST} are needed",
            f"{MAKE_ONE}; what the short one has encrypted stays readable with --cluster-secret-fallback-file",
        )
    if fallback_secrets(config).keys and not secret:
        raise ConfigError("there are fallback secrets, but no cluster secret", "give --cluster-secret-file too")
    return secret
