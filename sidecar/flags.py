"""Conversion of the options in ``config`` to argparse flags, so that all commands describe them alike."""

from __future__ import annotations

import argparse

from sidecar.options import Option


def add(parser: argparse.ArgumentParser, row: Option) -> None:
    """Adds an option's flag to a parser."""
    if row.type is bool:
        parser.add_argument(row.flag, dest=row.name, action="store_const", const="true", help=row.text)
        return
    default = row.default_text if row.default_text == "required" else f"default: {row.default_text}"
    text = f"{row.text} ({default})".replace("%", "%%")
    parser.add_argument(row.flag, dest=row.name, metavar=_metavar(row), help=text)


def _metavar(row: Option) -> str:
    if row.shape in ("url", "agent", "store"):
        return "URL"
    if row.shape == "endpoint":
        return "PATH|URL"
    if row.expected.startswith("one of "):
        return row.expected.removeprefix("one of ").replace(", ", "|")
    return {"config": "FILE.toml", "host": "HOST"}.get(row.name, "PORT" if row.shape == "port" else "NAME")
