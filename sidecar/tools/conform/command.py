"""The ``dhp-conform`` command: argument parsing, output and exit status."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Mapping, Sequence
from typing import Any, Final

import sidecar
from sidecar.base.config.store_url import is_postgres, redacted
from sidecar.base.util.command_line import (
    CommandParser,
    Parser,
    paint,
    place,
    print_line,
)
from sidecar.tools.conform.actors import silence_logs
from sidecar.tools.conform.catalog import KINDS
from sidecar.tools.conform.runner import Verdict, run_checks

_ABOUT: Final = """\
Tests a workers' store against five guarantees (G1 to G5) and 24 kinds of fault. Workers are paused before each
of their store calls, hang, are killed with SIGKILL and come back; files are torn and clocks jump. A run takes
about half a minute."""

_EXAMPLES: Final = """\
STORE is
  a directory        as for sidecar.worker.Store, or sqlite:///FILE. The checks run in a new directory inside it
                     (for a file: beside it), which is removed afterwards. Your data is not touched.
  postgresql://...   a database. The checks run in a new schema, which is dropped afterwards.
  module:factory     a function that returns a sidecar.worker.Voter, for your own store. Each call stands for one
                     more process. The test handoffs stay in that store; all are ended or given up.
  omitted            a temporary directory

examples:
  dhp-conform ./demo-dhp             is this disk good enough?
  dhp-conform --only 2,3,G1          run some kinds; --list describes each
  dhp-conform mystore:open_voter     does my own store keep the guarantees?
  dhp-conform --json | jq .failed    for scripts

exit codes: 0 all guarantees held, 1 one was violated, 2 usage error, 3 the store cannot be opened

docs/reference/guarantees.md describes each kind."""

_COLOURS: Final = {"passed": "32", "failed": "31;1", "not here": "33"}


def carry_out(arguments: Sequence[str], env: Mapping[str, str]) -> int:
    """Runs the selected checks and returns the exit code.

    Args:
        arguments: the command-line arguments.
        env: the environment; only ``NO_COLOR`` is read.

    Raises:
        SidecarError: the arguments or the store are unusable.
    """
    args = _parser().parse_args(arguments)
    if args.list:
        return _print_list()
    silence_logs()
    colour, verdicts = sys.stdout.isatty() and not env.get("NO_COLOR"), list[Verdict]()
    for verdict in run_checks(args.store, [number for number in KINDS if number in args.only]):
        verdicts.append(verdict)
        if not args.json:
            print_line(line(verdict, colour=colour))
    totals = summary(args.store, verdicts)
    counted = f"{totals['passed']} passed, {totals['failed']} failed, {totals['not_here']} cannot be shown here"
    print_line(json.dumps(totals, indent=1) if args.json else counted)
    return 1 if totals["failed"] else 0


def line(verdict: Verdict, *, colour: bool = False) -> str:
    """Formats a verdict as one line, plus a line with the reason if there is one."""
    result = paint(f"{verdict.result:<8}", _COLOURS[verdict.result], on=colour)
    reason = f"\n{'':14}{verdict.reason}" if verdict.reason else ""
    return f"{verdict.number:>2}  {result}  {KINDS[verdict.number].promise}{reason}"


def summary(where: str, verdicts: Sequence[Verdict]) -> dict[str, Any]:
    """Returns all verdicts and their counts as one JSON object."""
    counts = {
        name.replace(" ", "_"): sum(each.result == name for each in verdicts)
        for name in ("passed", "failed", "not here")
    }
    kinds = [
        {
            "kind": each.number, "promise": KINDS[each.number].promise, "result": each.result.replace(" ", "_"),
            "why": each.reason, "later": KINDS[each.number].deferred_interface, "seconds": round(each.seconds, 2),
        }
        for each in verdicts
    ]  # fmt: skip
    return {
        "store": redacted(where) if is_postgres(where) else where,
        "version": sidecar.__version__,
        **counts,
        "kinds": kinds,
    }


def _parser() -> Parser:
    parser = CommandParser("dhp-conform", _ABOUT, _EXAMPLES)
    parser.add_argument(
        "store", metavar="STORE", type=place, nargs="?", default="", help="the store to test (see below)"
    )
    parser.add_argument(
        "--only", type=_kinds, default=frozenset(KINDS), metavar="N,N", help="run only these kinds"
    )
    parser.add_argument("--json", action="store_true", help="print one JSON document instead of lines")
    parser.add_argument("--list", action="store_true", help="describe each kind and exit")
    parser.add_argument("--version", action="version", version=f"dhp-conform {sidecar.__version__}")
    return parser


def _kinds(text: str) -> frozenset[str]:
    selected = frozenset(text.upper().replace(",", " ").split() or [repr(text)])
    if unknown := sorted(selected - {*KINDS}):
        raise argparse.ArgumentTypeError(f"{', '.join(unknown)}: no such kind; there are G1 to G5 and 1 to 24")
    return selected


def _print_list() -> int:
    for number, kind in KINDS.items():
        description = (kind.check.__doc__ or "").partition("\n")[0]
        print_line(
            f"{number:>2}  {kind.promise}\n    {description}"
            + (f"\n    {kind.deferred_interface}" if kind.deferred_interface else "")
        )
    return 0
