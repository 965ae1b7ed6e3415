"""Finds the hooks in a coding agent's settings: programs that it starts without an order of its model."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

_FILES = (
    "settings*.json", "system-defaults.json", "managed-settings.json", "managed-settings.d/*.json", "hooks.json",
    "*.toml", "opencode.json*", "agent/settings.json", "agents/*.md", "commands/*.md", "skills/*/SKILL.md",
)  # fmt: skip
_EXTENSIONS = ("extensions/*/*", "extensions/*.[jt]s", "agent/extensions/*", "plugin*/*.[jt]s")
_DECLARED = re.compile(
    r'"(?:hooks|enabledPlugins)"\s*:\s*\{\s*"|"(?:plugin|extensions|packages)"\s*:\s*\[\s*["{\[]'
    r'|^[ \t]*(?:\[+(?:hooks|plugins)\b|notify\s*=\s*\[\s*["\'])|^hooks[:.]|\A(?:--plugin-|--extension|-e\Z)',
    re.MULTILINE,
)
_FILE_BYTES_MAX = 1 << 20


def has_hooks(name: str, arguments: Sequence[str], directory: str, env: Mapping[str, str]) -> bool:
    """Returns whether a coding agent's settings declare a hook, or it has an extension or plugin, which may."""
    stem = name.upper()
    homes = [directory, *Path(directory).parents, env.get("HOME"), env.get(f"{stem}_CLI_HOME")]
    places = [
        *(Path(each, f".{name}") for each in homes if each),
        *(Path(directory, env[each]) for each in (f"{stem}_HOME", f"{stem}_CONFIG_DIR") if each in env),
        Path(env.get("XDG_CONFIG_HOME") or Path(env.get("HOME", "/"), ".config"), name),
        *Path("/etc").glob(f"{name}*"),
    ]
    if _matching(places, _EXTENSIONS):
        return True
    files = _matching(places, _FILES) + _matching([Path(directory)], [f"{name}.json*"])
    files += [Path(directory, each.rpartition("=")[2]) for each in arguments if each.endswith(".json")]
    return any(map(_DECLARED.search, (*arguments, *map(_text, files))))


def _matching(places: Sequence[Path], patterns: Sequence[str]) -> list[Path]:
    readable = (each for each in places if os.access(each, os.R_OK))
    return [path for place in readable for each in patterns for path in place.glob(each)]


def _text(file: Path) -> str:
    with suppress(OSError):
        if file.is_file() and file.stat().st_size < _FILE_BYTES_MAX:
            return file.read_text("utf-8-sig", "replace")
    return ""
