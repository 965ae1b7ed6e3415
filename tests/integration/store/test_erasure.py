"""Erasing a finished task removes its content and keeps its hash chain valid."""

from __future__ import annotations

from pathlib import Path


def files_with(directory: Path, store: str, text: str) -> list[str]:
    """Names of a store's files in which a text stands."""
    return sorted(
        each.name for each in directory.glob(f"{store}*") if each.is_file() and text.encode() in each.read_bytes()
    )
