"""Finds the hooks in a coding agent's settings: programs that it starts without an order of its model."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

_FILES = ("settings.json", "settings.local.json", "managed-settings.json", "hooks.json", "config.toml")
_DECLARED = re.compile(
    r'"(?:hooks|enabledPlugins)"\s*:\s*\{\s*"|^[ \t]*(?:\[+hooks\b|notify\s*=\s*\[\s*["\'])', re.MULTILINE
)
_FILE_BYTES_MAX = 1 << 20


def has_hooks(name: str, arguments: Sequence[str], directory: str, env: Mapping[str, str]) -> bool:
    """Returns whether a coding agent's settings or arguments declare a hook, or a plugin that may have one."""
    stem = name.upper()
    homes = [directory, *Path(directory).parents, env.get("HOME"), env.get(f"{stem}_CLI_HOME")]
    places = [
        *(Path(each, f".{name}") for each in homes if each),
        *(Path(directory, env[each]) for each in (f"{stem}_HOME", f"{stem}_CONFIG_DIR") if each in env),
        *Path("/etc").glob(f"{name}*"),
    ]
    files = [place / each for place in places for each in _FILES]
    files += [Path(directory, each.rpartition("=")[2]) for each in arguments if each.endswith(".json")]
    return any(map(_DECLARED.search, (*arguments, *map(_text, files))))


def _text(file: Path) -> str:
    with suppress(OSError):
        if file.is_file() and file.stat().st_size < _FILE_BYTES_MAX:
            return file.read_text("utf-8-sig", "replace")
    return ""
