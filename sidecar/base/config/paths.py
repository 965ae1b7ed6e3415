"""Paths as people type them, with ``~`` and variables that no shell has expanded."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from string import Template

from sidecar.base.errors import ConfigError

WORKER_FILE, SIDECAR_FILE = "handoffs.db", "journal.db"
SQLITE = "sqlite:///"

_LEADING_VARIABLE = re.compile(r"\$\{?([A-Za-z_]\w*)\}?(?:/|\Z)")


def state_home(env: Mapping[str, str]) -> Path:
    """Returns the XDG state directory. A relative ``XDG_STATE_HOME`` is ignored."""
    state = env.get("XDG_STATE_HOME", "")
    return Path(state) if state.startswith("/") else Path(env.get("HOME") or "/var/lib") / ".local/state"


def expanded(path: str, env: Mapping[str, str], exists: Callable[[str], bool] = os.path.exists) -> str:
    """Expands ``~`` and ``$NAME``, unless the literal path exists: release 0.1 created such paths.

    Raises:
        ConfigError: the path begins with a variable that is not set.
    """
    if not (path.startswith("~") or "$" in path) or exists(path):
        return path
    known = {name: value for name, value in env.items() if value} | {"XDG_STATE_HOME": str(state_home(env))}
    if (leading := _LEADING_VARIABLE.match(path)) and leading[1] not in known:
        raise ConfigError(f"{path} begins with ${leading[1]}, which is not set", "set it, or give the full path")
    if "HOME" in known:
        path = re.sub(r"\A~(?=/|\Z)", "${HOME}", path)
    return os.path.expanduser(Template(path).safe_substitute(known))  # noqa: PTH111 - Path would drop a final /


def argument(text: str) -> str:
    """Parses a command's path argument. A service manager or an MCP client passes it without a shell."""
    return expanded(text, os.environ)


def store_location(where: str, env: Mapping[str, str]) -> str:
    """Expands a directory, a file or a ``sqlite:///`` URL. Other URLs are returned unchanged.

    Raises:
        ConfigError: a variable is not set, or the URL's path is relative but reads like an absolute one.
    """
    if not where.startswith(SQLITE):
        return where if "://" in where else expanded(where, env, _holds_store)
    path = expanded(where.removeprefix(SQLITE), env, _holds_store)
    if _looks_absolute(path):
        here = Path(path).absolute()
        raise ConfigError(
            f"{where} may mean /{path} or {here}" + ", which holds a store" * _holds_store(path),
            f"write {SQLITE}/{path} for the first, or {SQLITE}./{path} for the second",
        )
    return SQLITE + path


def sqlite_url(where: str, env: Mapping[str, str]) -> str:
    """Returns the URL of the SQLite store at a URL, in a file or in a directory.

    A path that does not exist is a file if its name has a suffix, and otherwise a worker's directory.

    Raises:
        ValueError: ``where`` is none of these.
    """
    where = re.sub(r"\A(?i:sqlite3?(?:\+\w+)?):///", SQLITE, where)
    is_url, path = where.startswith(SQLITE), store_location(where, env).removeprefix(SQLITE)
    # A plain path must not be a mistyped URL, or the "host=… dbname=…" form of Postgres.
    if not path or re.search(r"[?#]" if is_url else r"\A[\w+]*[:=]|://", path):
        raise ValueError(where)
    if os.path.isdir(path) or path.endswith("/") or not (is_url or os.path.exists(path) or Path(path).suffix):  # noqa: PTH110, PTH112 - they do not raise
        path = str(_file_in(path))
    return SQLITE + (f"./{path}" if _looks_absolute(path) else path)


def _looks_absolute(path: str) -> bool:
    """Whether a relative path begins with the name of a directory at the root, and so may lack its slash."""
    first, slash, _ = path.partition("/")
    is_named = bool(slash) and first not in ("", ".", "..")
    return is_named and os.path.isdir(f"/{first}") and Path.cwd() != Path("/")  # noqa: PTH112 - it does not raise


def _file_in(directory: str) -> Path:
    workers, sidecars = Path(directory, WORKER_FILE), Path(directory, SIDECAR_FILE)
    return sidecars if os.path.exists(sidecars) and not os.path.exists(workers) else workers  # noqa: PTH110


def _holds_store(path: str) -> bool:
    return any(os.path.isfile(each) for each in (path, str(_file_in(path))))  # noqa: PTH113
