"""Options as flags of a command: how a row of the table in ``config`` is offered, and a number that must fit.

This file must not know commands. The failure it prevents: one option that two commands describe in two ways.
"""

from __future__ import annotations

import argparse

from sidecar.options import Option


def add(parser: argparse.ArgumentParser, row: Option) -> None:
    """Offer an option."""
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
