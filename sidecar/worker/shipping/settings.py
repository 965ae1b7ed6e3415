"""The settings that both ends of the transport share, and the checks of their arguments."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, TypeGuard

from bridge.transport.records import LINE_MAX
from sidecar.base.config.paths import expanded
from sidecar.base.errors import BadInput, ConfigError
from sidecar.base.util import units

DEFAULT_PORT: Final = 8471
TOKEN_VARIABLE: Final = "DHP_TRANSPORT_TOKEN"  # noqa: S105 - the name, not the token
LINE_VARIABLE: Final = "DHP_TRANSPORT_MAX_LINE_BYTES"
HELLO_MAX: Final = 8192

_ID: Final = re.compile(r"[0-9a-f]{64}")


def _line_max() -> int:
    text = os.environ.get(LINE_VARIABLE, "").strip() or str(LINE_MAX)
    try:
        return units.size(text)
    except ValueError:
        raise BadInput(f"{LINE_VARIABLE}: {text!r:.80} is not a size, such as 2000000 or 2MB") from None


@dataclass(frozen=True)
class DHPConfig:
    """The ``cfg`` argument of ``TransportServer``, ``NetShipper`` and the functions for log files.

    Attributes:
        transport_max_line_bytes: the longest line of an envelope or a checkpoint.
    """

    transport_max_line_bytes: int = field(default_factory=_line_max)


def line_limit(cfg: object) -> int:
    """Returns the line limit of a ``cfg`` argument, which may be None."""
    limit = getattr(DHPConfig() if cfg is None else cfg, "transport_max_line_bytes", None)
    if type(limit) is not int or limit < 1:
        raise BadInput("cfg: transport_max_line_bytes is not a positive number", "give a DHPConfig, or None")
    return limit


def token_of(value: object) -> str:
    """Returns the token of a ``token`` argument, or else that of the environment."""
    token = value or os.environ.get(TOKEN_VARIABLE, "")
    if not isinstance(token, str) or len(token) > HELLO_MAX // 8 or not token.strip().isprintable():
        raise BadInput(f"the transport's token must be printable text of up to {HELLO_MAX // 8} characters")
    return token


def address_of(host: object, port: object) -> tuple[str, int]:
    """Validates a host and a port. An IPv6 address may be in brackets."""
    if not isinstance(host, str) or not host.isprintable():
        raise BadInput(f"host: {host!r:.80} is not a host name or an IP address")
    if type(port) is not int or not 0 <= port <= 65535:
        raise BadInput(f"port: {port!r:.80} is not a number from 0 to 65535")
    return host.strip().strip("[]"), port


def path_of(label: str, value: object) -> Path:
    """Validates a path, and returns it as an absolute one with ``~`` and variables expanded."""
    text = os.fspath(value) if isinstance(value, str | os.PathLike) else None
    if not isinstance(text, str) or not text or "\0" in text:
        raise BadInput(f"{label}: {value!r:.80} is not a path")
    try:
        return Path(expanded(text, os.environ)).absolute()
    except ConfigError as error:
        raise BadInput(f"{label}: {error.message}", error.hint) from None


def is_handoff_id(value: object) -> TypeGuard[str]:
    """Returns whether a value has the form of a handoff id, which makes it safe as a file name."""
    return isinstance(value, str) and _ID.fullmatch(value) is not None
