"""The argument parsers of the task commands: review, dlq, cancel, fail, release, move and erase."""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from dataclasses import replace

from sidecar.console import moment, reason, said
from sidecar.flags import add
from sidecar.ops import manual
from sidecar.ops.arguments import Actions
from sidecar.options import Option

COMMANDS = ("review", "dlq", "cancel", "fail", "release", "move", "erase")


def add_orders(
    commands: Actions, options: Sequence[Option], reading: Sequence[str], asking: Mapping[str, str]
) -> None:
    """Adds the task commands.

    Args:
        commands: the subparsers to add them to.
        options: the sidecar's options.
        reading: the names of the options that select the store.
        asking: help texts, by name, for the options that select the sidecar to contact.
    """
    store = [row for row in options if row.name in reading]
    whom = [replace(row, text=asking[row.name]) for row in options if row.name in asking and row not in store]
    rows = [*store, *whom, *(row for row in options if row.name == "cluster_secret_file")]
    for name, (text, actions) in manual.WAITING.items():
        parser = commands.add_parser(name, help=text, description=text[0].upper() + text[1:] + ".")
        known = parser.add_subparsers(dest="action", metavar="ACTION", parser_class=type(parser), required=True)
        for action, (about, more) in actions.items():
            _settling(_command(known, action, about, more, store if action in ("list", "show") else rows), action)
    for name, (about, more) in manual.ORDERS.items():
        parser = _command(commands, name, about, more, rows)
        parser.add_argument("task", metavar="TASK", help=_TASK)
        if name == "cancel":
            parser.add_argument(
                "--force", action="store_true", help="end the task immediately, without asking its agent first"
            )
        if name == "erase":
            parser.add_argument(
                "--yes", action="store_true", help="confirm the erasure; without this flag nothing is changed"
            )
        if name == "fail":
            parser.add_argument(
                "--why", metavar="TEXT", required=True, type=reason, help="the reason reported to the client"
            )
        if name == "move":
            parser.add_argument(
                "to", metavar="SIDECAR", type=said, help="name of the sidecar that should take the task"
            )


def _settling(parser: argparse.ArgumentParser, action: str) -> None:
    if action != "list":
        parser.add_argument("task", metavar="TASK", help=_TASK)
    if action == "resolve":
        parser.add_argument(
            "--done", metavar="STEP[=JSON]", type=said, action="append", default=[],
            help="the effect happened, with this result",
        )  # fmt: skip
        parser.add_argument(
            "--not-done", metavar="STEP", type=said, action="append", default=[], help="the effect did not happen"
        )
    if action == "retry":
        parser.add_argument(
            "--deadline",
            metavar="MOMENT",
            type=moment,
            help="deadline of the new handoff; required if a worker's handoff is past its deadline",
        )


def _command(
    commands: Actions, name: str, about: str, more: str, rows: Sequence[Option]
) -> argparse.ArgumentParser:
    parser: argparse.ArgumentParser = commands.add_parser(
        name, help=about, description=about[0].upper() + about[1:] + ".", epilog=more, allow_abbrev=False,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )  # fmt: skip
    for row in rows:
        add(parser, row)
    parser.add_argument("--json", action="store_true", help="print JSON, one object per line")
    return parser


_TASK = "a task id, or a unique prefix of one"
