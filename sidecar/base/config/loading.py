"""Builds a ``Config`` from flags, variables and a file, and refuses options that contradict each other."""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from sidecar.base.config.options import (
    build,
    from_env,
    from_file,
    parse,
    with_scheme,
)
from sidecar.base.config.paths import SIDECAR_FILE, SQLITE, state_home
from sidecar.base.config.recording import RecordOptions
from sidecar.base.config.sections import PEERS_TAKE_BYTES
from sidecar.base.config.settings import OPTIONS, Config
from sidecar.base.errors import ConfigError
from sidecar.base.net.egress import AllowList
from sidecar.base.util.text_files import decoded

LAUNCHED_ATTEMPTS_MAX = 30


def load(flags: Mapping[str, str], env: Mapping[str, str], command: Sequence[str] = ()) -> Config:
    """Loads the configuration from flags, the environment, and the TOML file that either one names.

    Args:
        flags: dotted option names and the text given on the command line.
        env: the environment: ``DHP_SIDECAR_*``, ``NO_COLOR``, and the variables that paths contain.
        command: the agent's command, for ``run -- COMMAND``.

    Raises:
        ConfigError: an unknown name, an invalid value, or an unreadable file.
    """
    overrides, rows = from_env(OPTIONS, env), {row.name: row for row in OPTIONS}
    overrides |= {name: parse(rows[name], text, rows[name].flag, env) for name, text in flags.items()}
    path = str(overrides.get("config", ""))
    content = read_toml(Path(path)) if path else {}
    found: dict[str, Any] = {"store.url": default_store(env)}
    if env.get("NO_COLOR"):
        found["log.colour"] = "never"
    settings = {**from_file(OPTIONS, content, path, env), **overrides}
    found["workspace.state_directory"] = str(_workspace_state(env, settings.get("record.directory", "")))
    if command or settings.get("attach"):  # a kill costs every task of the process an attempt; see ``CrashGuard``
        found["takeover.attempts_max"] = LAUNCHED_ATTEMPTS_MAX
    values = {**found, **settings, "command": tuple(command), "explicit": frozenset(settings)}
    values |= {"record.starts_agent": bool(command), "record.is_attached": bool(settings.get("attach"))}
    return _validate(_with_schemes(build(Config, values)))


def _workspace_state(env: Mapping[str, str], record: str) -> Path:
    """Returns the default state directory. Without a writable home, as in our image, it is beside ``record``."""
    usual = (state_home(env) / "dhp-sidecar" / "workspaces").absolute()
    existing = next(each for each in (usual, *usual.parents) if os.access(each, os.F_OK))
    return Path(record).parent / "workspaces" if record and not os.access(existing, os.W_OK) else usual


def _with_schemes(config: Config) -> Config:
    """Completes the sidecars' addresses with the scheme of their ports."""

    def peers(urls: str) -> str:
        return ",".join(dict.fromkeys(with_scheme(each, config.tls.scheme("peer")) for each in urls.split(",")))

    scheme = "https" if re.match(r"[^/]*:443(?:/|\Z)", config.public_url) else config.tls.scheme("a2a")
    public_url = with_scheme(config.public_url, scheme)
    scheme = "https" if re.match(r"[^/]*:443(?:/|\Z)", config.console_url) else config.tls.scheme("control")
    config = replace(config, console_url=with_scheme(config.console_url, scheme).removesuffix("/console"))
    return replace(
        config, public_url=public_url, peers=peers(config.peers), pair=peers(config.pair), join=peers(config.join)
    )


def record_directory(record: RecordOptions, env: Mapping[str, str]) -> Path:
    """Returns ``record.directory``, which by default is beside the default store."""
    state = Path(default_store(env).removeprefix("sqlite:///")).parent
    return Path(record.directory or state / "record").expanduser().absolute()


def default_store(env: Mapping[str, str]) -> str:
    """Returns the default store URL, in the XDG state directory."""
    return SQLITE + str(state_home(env) / "dhp-sidecar" / SIDECAR_FILE)


def read_toml(path: Path) -> dict[str, Any]:
    """Parses a configuration file.

    Raises:
        ConfigError: it cannot be read, or is not TOML.
    """
    try:
        return tomllib.loads(decoded(path.read_bytes()))
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from error
    except ValueError as error:
        raise ConfigError(f"{path} is not valid TOML: {error}") from error


def _validate(config: Config) -> Config:
    if config.max_running and (config.observes or config.store.on_failure == "bypass"):
        other = "--mode observe" if config.observes else "store.on_failure=bypass"
        raise ConfigError(f"--max-running cannot hold with {other}, which holds no message back", "remove one")
    AllowList.parse(config.push.allow)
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
    if config.recording and (port := config.record.port) and port in taken:
        raise ConfigError(f"{taken[port]} and record.port are both {port}", "give --record-port another port")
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
