"""The argument parsers of ``dhp-sidecar cluster`` show, add, remove and force. Help texts are in ``manual``."""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from sidecar.flags import add
from sidecar.ops import manual
from sidecar.options import Option

Actions = Any
"""The result of ``add_subparsers``, for which argparse has no public type."""


def add_cluster(commands: Actions, options: Sequence[Option], asking: Mapping[str, str]) -> None:
    """Adds the ``cluster`` command.

    Args:
        commands: the subparsers to add it to.
        options: the sidecar's options.
        asking: help texts, by name, for the options that select the sidecar to contact.
    """
    text = "inspect or change the cluster of a running sidecar"
    parser = commands.add_parser("cluster", help=text, description=manual.CLUSTER)
    actions = parser.add_subparsers(dest="action", metavar="ACTION", parser_class=type(parser), required=True)
    rows = [replace(row, text=asking[row.name]) for row in options if row.name in asking]
    secret = [row for row in options if row.name == "cluster_secret_file"]
    showing = _action(
        actions, "show", "show members, sidecars, owners and problems", manual.CLUSTER_SHOW,
        manual.CLUSTER_SHOW_EXAMPLES,
    )  # fmt: skip
    showing.add_argument("--all", action="store_true", help="include ended sessions")
    _ends(showing, rows)
    for action, (what, about) in manual.CLUSTER_CHANGES.items():
        changing = _action(actions, action, about.partition(".")[0].lower(), about, manual.CLUSTER_CHANGES_MORE)
        changing.add_argument("what", metavar=what, help="see below")
        _ends(changing, [*rows, *secret])
    forcing = _action(
        actions, "force", "continue without permanently lost members when no majority is left",
        manual.CLUSTER_FORCE, manual.CLUSTER_FORCE_MORE,
    )  # fmt: skip
    forcing.add_argument(
        "--lost", dest="what", metavar="HOST,HOST", required=True, help="all permanently lost members"
    )
    forcing.add_argument(
        "--yes", action="store_true", help="apply the change; without this flag, only show what would be lost"
    )
    _ends(forcing, [*rows, *secret])


def _action(actions: Actions, name: str, text: str, about: str, more: str) -> argparse.ArgumentParser:
    parser: argparse.ArgumentParser = actions.add_parser(
        name, help=text, description=about, epilog=more, allow_abbrev=False,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )  # fmt: skip
    return parser


def _ends(parser: argparse.ArgumentParser, rows: Sequence[Option]) -> None:
    for row in rows:
        add(parser, row)
    parser.add_argument("--json", action="store_true", help="print one JSON object")
