"""Takes the sidecar's secrets out of the environment that its agent inherits."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress

from sidecar.base.config import OPTIONS, Config
from sidecar.base.config.options import Option, env_name, options_by_name
from sidecar.base.config.secret_files import WORKER_TOKEN, read_tokens, worker_token
from sidecar.base.config.store_url import PostgresUrl
from sidecar.base.errors import ConfigError

_CREDENTIALS = re.compile(r"://[^/]*:.*@|://.*\?|password=", re.IGNORECASE | re.DOTALL)
_CLIENT_CERTIFICATE = ("DHP_SIDECAR_TLS_CERT_FILE", "DHP_SIDECAR_TLS_KEY_FILE")
"""The worker library presents it."""


def for_agent(config: Config, env: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables without the sidecar's secrets, and with the worker library's credentials."""
    found = config.agent_user.environment(without_secrets(env))
    if config.store.remote and "password" not in PostgresUrl.parse(config.store.url).parameters:
        found.pop("PGPASSWORD", None)  # it is the store's
    if config.agent_user.is_other:  # the sidecar knows it by its user
        return found
    control = config.tls_of("control")
    if not config.command or (control is not None and control.require_certificate):
        found |= {name: env[name] for name in _CLIENT_CERTIFICATE if name in env}
    if config.operator_token_file:
        with suppress(ConfigError):  # exec may run where that file is not
            found[WORKER_TOKEN] = worker_token(read_tokens(config.operator_token_file)[0])
    return found


def without_secrets(env: Mapping[str, str]) -> dict[str, str]:
    """Leaves out every spelling of an option that holds a secret or may name a file with one."""
    rows = options_by_name(OPTIONS, env_name)
    return {name: value for name, value in env.items() if name not in rows or not _is_secret(rows[name], value)}


def _is_secret(row: Option, value: str) -> bool:
    if row.name.endswith("_file") or row.name == "config":
        return not row.name.endswith("ca_file")
    return row.secret or bool(_CREDENTIALS.search(value))
