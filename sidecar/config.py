"""The option table: every setting with its default, its meaning and the cost of a smaller or larger value.

The dataclasses here and in ``sections`` are the single source for flags, ``DHP_SIDECAR_*`` variables, TOML keys,
``--help`` and docs/options.md. A flag overrides a variable, a variable the file, and the file the default. Other
modules take their settings from ``Config``, not from the environment.
"""

from __future__ import annotations

import secrets
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

from sidecar.allowed import Allowed
from sidecar.errors import ConfigError, StoreError
from sidecar.options import Option, build, from_env, from_file, from_flags, is_loopback, option, table
from sidecar.sections import (
    PEERS_TAKE_BYTES,
    AgentOptions,
    FrontOptions,
    JournalOptions,
    LeaseOptions,
    LogOptions,
    PushOptions,
    StoreOptions,
    TakeoverOptions,
)

SECRET_LEAST = 16

# The formatter is off to keep the table compact.
# fmt: off


@dataclass(frozen=True, slots=True)
class Config:
    """All validated settings of one sidecar. Created by ``load``."""

    agent: AgentOptions = field(default_factory=AgentOptions)
    host: str = option("127.0.0.1", "address to listen on for clients and for the control port", flag="--host")
    port: int = option(8470, "port for A2A clients; 0 picks a free port", flag="--port", shape="port")
    public_url: str = option(
        "", "address that clients use; published in the agent card", flag="--public-url", shape="url",
        shown="http://HOST:PORT"
    )
    gateway: bool = option(
        False, "run without an agent and serve clients only; the group's other sidecars run the tasks",
        flag="--gateway"
    )
    name: str = option(
        "", "this sidecar's name; a newer process with the same name replaces the older one", flag="--name",
        shown="random, stored beside the store for this port"
    )
    group: str = option(
        "",
        "sidecars of one group take over each other's tasks; required for a gateway if the store has several "
        "groups",
        flag="--group", shown="the agent card's name"
    )
    mode: Literal["durable", "observe"] = option(
        "durable",
        "observe journals everything, but never runs a task again and never withholds a message from the agent",
        flag="--mode"
    )
    store: StoreOptions = field(default_factory=StoreOptions)
    control_port: int = option(
        8472, "port for /healthz, /readyz, /metrics and /cluster; 0 disables it", flag="--control-port",
        shape="port"
    )
    grpc_port: int = option(
        8474, "port for gRPC clients, opened if the agent's card offers gRPC; 0 disables it", flag="--grpc-port",
        shape="port"
    )
    public_grpc: str = option(
        "", "address that gRPC clients use; published in the agent card", flag="--public-grpc", shape="address",
        shown="the host of --public-url with the port of --grpc-port"
    )
    peers: str = option(
        "", "comma-separated peer-port URLs of the cluster's voters; give every voter the same list",
        flag="--peers", shape="urls", shown="none: journals are kept only in the store"
    )
    pair: str = option(
        "",
        "for two hosts, instead of --peers: both peer-port URLs, comma-separated and the same on both hosts; each "
        "host keeps a copy of the other's tasks", flag="--pair", shape="urls", shown="none"
    )
    join: str = option(
        "",
        "the cluster's --peers list, for a gateway or standby that joins without a vote; it stores no journals "
        "and reads from the voters", flag="--join", shape="urls", shown="none"
    )
    peer_port: int = option(
        8473, "port for the cluster's other sidecars; 0 picks a free port", flag="--peer-port", shape="port"
    )
    peer_host: str = option(
        "", "address to listen on for peers", flag="--peer-host",
        shown="127.0.0.1 if all peers are on this machine, else 0.0.0.0"
    )
    cluster_secret: str = option(
        "", "secret shared by all sidecars of the cluster; prefer --cluster-secret-file", in_file=False,
        secret=True
    )
    cluster_secret_file: str = option("", "file with the cluster's secret", flag="--cluster-secret-file")
    secret_key_file: str = option(
        "",
        "file with the secret that encrypts clients' credentials and webhooks; must be the same for sidecars that "
        "take over from each other", flag="--secret-key-file",
        shown="the cluster's secret, else a random one stored beside the store"
    )
    config: str = option("", "TOML file with any of these options", flag="--config", shown="none", in_file=False)
    insecure: bool = option(
        False, "allow listening on a non-loopback address although callers are not authenticated",
        flag="--insecure"
    )
    drain_s: float = option(
        25, "how long a stopping sidecar waits for its tasks to finish before it hands them over", unit="s",
        less="more tasks move at each stop", more="stops take longer; keep it below the supervisor's kill timeout"
    )
    log: LogOptions = field(default_factory=LogOptions)
    lease: LeaseOptions = field(default_factory=LeaseOptions)
    takeover: TakeoverOptions = field(default_factory=TakeoverOptions)
    front: FrontOptions = field(default_factory=FrontOptions)
    journal: JournalOptions = field(default_factory=JournalOptions)
    push: PushOptions = field(default_factory=PushOptions)

    @property
    def store_path(self) -> Path:
        """The store's file."""
        return Path(self.store.url.removeprefix("sqlite:///"))

    @property
    def grpc_address(self) -> str:
        """The ``host:port`` that gRPC clients call."""
        host = urlsplit(self.public_url).hostname or ""
        return self.public_grpc or f"{f'[{host}]' if ':' in host else host}:{self.grpc_port}"

    @property
    def peer_urls(self) -> tuple[str, ...]:
        """The configured peer URLs. They may include this sidecar's own, except with ``join``."""
        named = self.peers or self.pair or self.join
        return tuple(named.split(",")) if named else ()


# fmt: on
OPTIONS: tuple[Option, ...] = table(Config)


def load(flags: Mapping[str, str], env: Mapping[str, str]) -> Config:
    """Loads the configuration from flags, the environment, and the TOML file that either one names.

    Args:
        flags: dotted option names and the text given on the command line.
        env: the environment; only ``DHP_SIDECAR_*``, ``XDG_STATE_HOME``, ``HOME`` and ``NO_COLOR`` are read.

    Raises:
        ConfigError: an unknown name, an invalid value, or an unreadable file.
    """
    said = {**from_env(OPTIONS, env), **from_flags(OPTIONS, flags)}
    path = str(said.get("config", ""))
    content = read_toml(Path(path)) if path else {}
    found: dict[str, Any] = {"store.url": default_store(env)}
    if env.get("NO_COLOR"):
        found["log.colour"] = "never"
    values = {**found, **from_file(OPTIONS, content, path), **said}
    return _checked(build(Config, values))


def default_store(env: Mapping[str, str]) -> str:
    """Returns the default store URL, in the XDG state directory. A relative ``XDG_STATE_HOME`` is ignored."""
    state = env.get("XDG_STATE_HOME", "")
    base = Path(state) if state.startswith("/") else Path(env.get("HOME") or "/var/lib") / ".local/state"
    return f"sqlite:///{base / 'dhp-sidecar' / 'journal.db'}"


def read_toml(path: Path) -> dict[str, Any]:
    """Parses a configuration file.

    Raises:
        ConfigError: it cannot be read, or is not TOML.
    """
    try:
        return tomllib.loads(path.read_text(encoding="utf-8"))
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from error
    except ValueError as error:
        raise ConfigError(f"{path} is not valid TOML: {error}") from error


def ready_to_run(config: Config) -> Config:
    """Validates the settings that a running sidecar needs, and fills in its name and peer settings.

    Raises:
        ConfigError: the settings cannot work, for example no agent, or a public listener without ``--insecure``.
    """
    if config.gateway and config.agent.url:
        raise ConfigError("a gateway has no agent, but --agent is set", "remove --gateway or --agent")
    if not config.gateway and not config.agent.url:
        raise ConfigError(
            "no agent is configured",
            "give --agent http://HOST:PORT or set DHP_SIDECAR_AGENT; --gateway needs none",
        )
    if not is_loopback(config.host) and not config.insecure:
        raise ConfigError(
            f"host {config.host} is reachable from other machines and callers are not authenticated",
            "listen on 127.0.0.1, or pass --insecure if the network is trusted",
        )
    if config.host in ("0.0.0.0", "::", "[::]") and not config.public_url:  # noqa: S104 - compared, not bound
        raise ConfigError(
            f"clients cannot call the wildcard address {config.host}",
            "set --public-url to the address that clients use",
        )
    for url in (config.agent.url, config.agent.endpoint):
        if urlsplit(url).netloc == f"{config.host}:{config.port}":
            raise ConfigError(
                f"{url.partition('?')[0]} is this sidecar's own address", "give the agent another port"
            )
    config = replace(config, name=config.name or kept_name(config.store_path, config.port))
    return _ready_for_peers(config) if config.peer_urls else config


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
        try:
            secret = Path(config.cluster_secret_file).read_text(encoding="utf-8").strip()
        except (OSError, UnicodeDecodeError) as error:
            raise ConfigError(f"the cluster's secret cannot be read: {error}") from error
    return secret


def _ready_for_peers(config: Config) -> Config:
    local = all(is_loopback(urlsplit(url).hostname or "") for url in config.peer_urls)
    secret = cluster_secret(config)
    if not secret and not local:
        raise ConfigError(
            "some peers are on other machines and there is no cluster secret to authenticate them",
            "give every sidecar the same secret: DHP_SIDECAR_CLUSTER_SECRET_FILE or DHP_SIDECAR_CLUSTER_SECRET",
        )
    if secret and len(secret) < SECRET_LEAST:
        raise ConfigError(
            f"the cluster's secret has {len(secret)} characters, at least {SECRET_LEAST} are needed",
            "make one with: head -c 32 /dev/urandom | base64",
        )
    host = config.peer_host or ("127.0.0.1" if local else "0.0.0.0")  # noqa: S104 - authenticated
    if not secret and not is_loopback(host):
        raise ConfigError(f"peer_host {host} is reachable from other machines and there is no cluster secret")
    return replace(config, cluster_secret=secret, peer_host=host)


def kept_name(store: Path, port: int) -> str:
    """Returns the sidecar's generated name, which is persisted in a file beside the store.

    There is one file per port: two sidecars on one store must not share a name, or the newer would replace the
    older. Port 0 does not identify a sidecar, so its name is not persisted.

    Raises:
        StoreError: the store's directory cannot be used.
        ConfigError: the file is not valid text.
    """
    fresh, path = f"sidecar-{secrets.token_hex(4)}", store.with_name(f"{store.name}-{port}.name")
    if port == 0:
        return fresh
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        kept = path.read_text(encoding="utf-8").strip() if path.exists() else ""
        if not kept:
            path.touch(mode=0o600)
            path.write_text(fresh, encoding="utf-8")
    except OSError as error:
        raise StoreError(
            f"the directory of the store {store} cannot be used: {error}",
            "give this user write access to it, or use another --store",
        ) from error
    except UnicodeDecodeError as error:
        raise ConfigError(
            f"{path} does not contain a valid sidecar name: {error}", "delete it, or give --name"
        ) from error
    return kept or fresh


def _checked(config: Config) -> Config:
    Allowed.of(config.push.allow)
    if (config.agent.binding, config.agent.protocol_version) == ("GRPC", "0.3"):
        raise ConfigError("the sidecar cannot call an agent over gRPC with A2A 0.3", "use another --agent-binding")
    if config.lease.margin_ms * 2 >= config.lease.ttl_ms:
        raise ConfigError(
            f"lease.margin_ms {config.lease.margin_ms} is too large for lease.ttl_ms {config.lease.ttl_ms}",
            "the margin must be less than half of the ttl",
        )
    taken: dict[int, str] = {}
    for name in ("port", "control_port", "grpc_port", *(("peer_port",) if config.peer_urls else ())):
        port: int = getattr(config, name)
        if port and port in taken:
            flag = f"--{name.replace('_', '-')}"
            raise ConfigError(f"{taken[port]} and {name} are both {port}", f"give {flag} another port")
        taken[port] = name
    if config.join and (config.peers or config.pair):
        raise ConfigError(
            f"--{'peers' if config.peers else 'pair'} and --join are both given: a sidecar is either a voter or a "
            "non-voter",
            "remove --join if this sidecar is one of the listed addresses; otherwise keep only --join",
        )
    if config.peers and config.pair:
        raise ConfigError("--peers and --pair are both given", "three hosts or more need --peers, two need --pair")
    if config.pair and (count := len(config.peer_urls)) != 2:
        raise ConfigError(
            f"--pair needs 2 addresses but names {count}",
            "list both hosts' peer ports; use --peers for three or more hosts",
        )
    if config.peer_urls and config.front.request_bytes_max > PEERS_TAKE_BYTES:
        text = f"front.request_bytes_max is too large: peers accept at most {PEERS_TAKE_BYTES:,} bytes per request"
        raise ConfigError(text, "set it to 64MiB or less")
    return config
