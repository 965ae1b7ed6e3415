"""The command line of ``dhp-supervisor ROOT ID [SECONDS]``: arguments, main loop, and text or JSON output.

The store is imported lazily, so that ``--help`` does not load it.
"""

from __future__ import annotations

import argparse
import json
import shlex
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from typing import Final

from sidecar.base.errors import BadInput, ConfigError, StoreError
from sidecar.base.records import Json
from sidecar.base.util.command_line import CommandParser, Parser, duration, ended, place, positive, print_line

NAME: Final = "dhp-supervisor"
AT_ONCE: Final = 4
STORE_ERROR: Final = "trouble"

_ABOUT = """\
Supervises a workers' store: the directory given to sidecar.worker's Store. A supervisor is optional, because a
worker that claims a handoff checks for itself whether the owner is alive. The supervisor handles the cases that
no worker would handle in time:

  orphaned      a worker died, hung or gave up, and no other worker took over: this is recorded and reported
  dead_letter   an unclaimed handoff has no attempt left or is past its deadline: it is ended
  started       with --start, a worker is started for every orphan

Any number of supervisors may run. The oldest acts; the others stand by and learn of its death from the kernel.
It is safe to kill a supervisor at any time."""

_EXAMPLES = """\
examples:
  dhp-supervisor ./demo-dhp sup1                                   until it is stopped
  dhp-supervisor ./demo-dhp sup1 3600                              for an hour
  dhp-supervisor ./demo-dhp sup1 --start "python worker.py"        runs: python worker.py HANDOFF_ID
  dhp-supervisor ./demo-dhp sup1 --start "sh -c 'work {} >> log'"  {} is replaced by the handoff's id
  dhp-supervisor ./demo-dhp sup1 --json | jq 'select(.event == "dead_letter")'

A started worker claims the handoff itself and outlives the supervisor; its output goes to standard error.
If it exits without claiming, it is restarted with a growing delay of up to one minute.

exit codes: 0 the time is up or the supervisor was stopped; 2 usage error; 3 the store cannot be opened"""


def main(argv: Sequence[str] | None = None) -> int:
    """Runs the supervisor and returns the process's exit code."""
    return ended(NAME, lambda: supervise(build().parse_args(argv)))


def build() -> Parser:
    """Returns the argument parser."""
    parser = CommandParser(NAME, _ABOUT, _EXAMPLES)
    parser.add_argument(
        "root", metavar="ROOT", type=place, help="the store's directory, created if missing, or postgresql://..."
    )
    parser.add_argument("id", metavar="ID", help="display name of this supervisor")
    parser.add_argument(
        "seconds", metavar="SECONDS", nargs="?", type=duration, help="how long to run (default: until stopped)"
    )
    parser.add_argument("--start", metavar="COMMAND", type=_split_command, help="command to run for every orphan")
    parser.add_argument(
        "--at-once",
        metavar="N",
        type=positive,
        default=AT_ONCE,
        help=f"maximum number of started workers at once (default: {AT_ONCE})",
    )
    parser.add_argument("--json", action="store_true", help="print JSON, one object per line")
    return parser


def supervise(args: argparse.Namespace) -> int:
    """Monitors the store until the time limit is reached or SIGTERM or SIGINT arrives.

    Raises:
        ConfigError, StoreError: the supervisor cannot start.
    """
    from sidecar.store.backends import backend_for  # noqa: PLC0415 - not needed for --help
    from sidecar.worker import Store  # noqa: PLC0415
    from sidecar.worker.storage.store import file_of  # noqa: PLC0415
    from sidecar.worker.supervisor.starter import WorkerLauncher  # noqa: PLC0415
    from sidecar.worker.supervisor.watch import POLL_S, OrphanMonitor  # noqa: PLC0415
    from sidecar.worker.validation import name  # noqa: PLC0415

    stopped = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stopped.set())
    until = time.monotonic() + (args.seconds or float("inf"))
    print_event = _print_json if args.json else _print_text
    try:
        where, called = file_of(args.root), name("ID", args.id)
        store = Store(args.root)
    except BadInput as error:
        raise ConfigError(error.message, error.hint) from None
    store_monitor = backend_for(where).open_monitor(where, called)
    watch = OrphanMonitor(
        store, store_monitor, WorkerLauncher(args.start or [], args.at_once if args.start else 0), called
    )
    print_event({"event": "watches", "store": store_monitor.location})
    last_error = ""
    while not stopped.is_set() and time.monotonic() < until:
        last_error = _poll(watch.poll, print_event, last_error)
        stopped.wait(min(POLL_S, max(0.0, until - time.monotonic())))
    store_monitor.close()
    store.close()
    return 0


def _poll(poll: Callable[[], Iterator[Json]], report: Callable[[Json], None], last_error: str) -> str:
    """Polls the store once and returns its error code, or "". Prints an error only if the code has changed."""
    try:
        for event in poll():
            report(event)
    except StoreError as error:
        if error.code != last_error:
            report({"event": STORE_ERROR, "reason": error.code, "detail": str(error)})
        return error.code
    return ""


def _print_json(event: Json) -> None:
    at = datetime.now(UTC).isoformat(timespec="milliseconds")
    print_line(json.dumps({"at": at, **event}))


def _print_text(event: Json) -> None:
    known = [event["event"], event.get("handoff", "")[:12], event.get("kind", ""), event.get("reason", "")]
    rest = [event.get("detail", ""), event.get("store", ""), f"process {event['pid']}" if "pid" in event else ""]
    text = "  ".join(filter(None, [*known[1:], *rest]))
    clean = "".join(each if each.isprintable() else "?" for each in text)
    print_line(f"{datetime.now(UTC):%H:%M:%S}  {known[0]:<12} {clean}".rstrip())


def _split_command(text: str) -> list[str]:
    try:
        arguments = shlex.split(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"{text!r}: {error}") from None
    if not arguments:
        raise argparse.ArgumentTypeError("the command is empty")
    return arguments


if __name__ == "__main__":
    sys.exit(main())
