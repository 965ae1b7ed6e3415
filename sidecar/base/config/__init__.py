"""The option table: every setting with its default, its meaning and the cost of a smaller or larger value.

The dataclasses of ``settings`` and ``sections`` are the single source for flags, ``DHP_SIDECAR_*`` variables, TOML
keys, ``--help`` and docs/reference/options.md. A flag overrides a variable, a variable the file, and the file
the default. Other modules take their settings from ``Config``, not from the environment.
"""

from sidecar.base.config.loading import default_store, load
from sidecar.base.config.sections import FrontOptions, JournalOptions, LogOptions
from sidecar.base.config.settings import OPTIONS, Config
from sidecar.base.config.startup import (
    AUTHENTICATE,
    WILDCARDS,
    cluster_secret,
    fallback_secrets,
    listener_name,
    peer_secrets,
    persistent_name,
    validate_for_run,
)

__all__ = [
    "AUTHENTICATE",
    "OPTIONS",
    "WILDCARDS",
    "Config",
    "FrontOptions",
    "JournalOptions",
    "LogOptions",
    "cluster_secret",
    "default_store",
    "fallback_secrets",
    "listener_name",
    "load",
    "peer_secrets",
    "persistent_name",
    "validate_for_run",
]
