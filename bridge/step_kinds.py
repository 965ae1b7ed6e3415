"""The names of the kinds of step. ``bridge.steps.kinds`` has each kind's rules.

A step carries its kind, and so does its intent. Only this module derives a kind from a target or a label. It
imports nothing of ours, because the ledger, the advice and the options need it as well as ``bridge.steps``.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

FUNCTIONS: Final = "@recorded"
"""The target of the calls to the agent's ``@recorded`` functions. No route or host can have this name."""
COMMANDS: Final = "@commands"
"""The target of the programs that the agent starts."""
DATABASES: Final = "sql:"
"""Begins the target of a database, which goes on with a file's path or with ``HOST:PORT/NAME``."""
STDIO_SERVERS: Final = "stdio:"
"""Begins the target of an MCP server over stdio."""


class StepKind(StrEnum):
    """A kind of step. Its value is stored as the member ``kind``."""

    HTTP = "http"
    MODEL = "model"
    MCP = "mcp"
    CHILD = "child"
    STDIO = "stdio"
    FUNCTION = "function"
    COMMAND = "command"
    SQL = "sql"
    MAIL = "mail"
    REDIS = "redis"
    CONNECTION = "connection"


OVER_HTTP: Final = frozenset({StepKind.HTTP, StepKind.MODEL, StepKind.MCP, StepKind.CHILD})

_BY_TARGET: Final = {
    FUNCTIONS: StepKind.FUNCTION, COMMANDS: StepKind.COMMAND, DATABASES: StepKind.SQL,
    STDIO_SERVERS: StepKind.STDIO,
}  # fmt: skip
# For entries that name no kind. A new kind needs no row here.
_BY_VERB: Final = {
    "RUN": StepKind.COMMAND, "SQL": StepKind.SQL, "SMTP": StepKind.MAIL, "CONNECT": StepKind.CONNECTION,
}  # fmt: skip


def kind_of_target(target: str) -> StepKind | None:
    """Returns the kind for which a target's name is reserved, or None for a route or a host."""
    return next((kind for start, kind in _BY_TARGET.items() if target.startswith(start)), None)


def kind_of_entry(body: Mapping[str, Any]) -> StepKind:
    """Returns the kind of an intent, or of a review's mark, which has its label as ``call``."""
    if stored := StepKind.__members__.get(str(body.get("kind")).upper()):
        return stored
    verb, _, name = str(body.get("label", body.get("call"))).partition(" ")
    found = _BY_VERB.get(verb) or kind_of_target(body.get("target", name))
    return found or (StepKind.MCP if "#" in name else StepKind.HTTP)


def database_of(target: str) -> str:
    """Returns the path or the address in a database's target, or "" for any other target."""
    return target.removeprefix(DATABASES) if target.startswith(DATABASES) else ""


def split_at_command(declared: str) -> tuple[str, str, str]:
    """Partitions a list of declarations at the first command, whose text may have spaces."""
    return declared.partition(f"{COMMANDS}#")
