"""The cluster's secret and its fallbacks, from their options or files."""

from __future__ import annotations

from sidecar.config.secret_files import MAKE_ONE, SECRET_LEAST, read_secret, read_secrets
from sidecar.config.settings import Config
from sidecar.errors import ConfigError
from sidecar.util.text_files import BOM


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


def fallback_secrets(config: Config) -> list[str]:
    """Returns the secrets of ``cluster_secret_fallback_file``, however short."""
    return read_secrets(config.cluster_secret_fallback_file, "--cluster-secret-fallback-file", 1)


def peer_secrets(config: Config) -> tuple[bytes, ...]:
    """Returns the secrets that a peer may prove, the preferred one first. ``config`` is validated for a run."""
    configured = [config.cluster_secret, *(each for each in fallback_secrets(config) if len(each) >= SECRET_LEAST)]
    # Release 0.1 takes a byte order mark for a part of the secret.
    return tuple(dict.fromkeys(text.encode() for each in configured for text in (each, each.removeprefix(BOM))))


def strong_cluster_secret(config: Config) -> str:
    """Returns the cluster secret. Raises ConfigError if it is too short, or if there are only fallbacks."""
    secret = cluster_secret(config)
    if secret and len(secret) < SECRET_LEAST:
        raise ConfigError(
            f"the cluster's secret has {len(secret)} characters, at least {SECRET_LEAST} are needed",
            f"{MAKE_ONE}; what the short one has encrypted stays readable with --cluster-secret-fallback-file",
        )
    if fallback_secrets(config) and not secret:
        raise ConfigError("there are fallback secrets, but no cluster secret", "give --cluster-secret-file too")
    return secret
