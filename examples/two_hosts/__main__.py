"""A demo that destroys a host in the middle of a crawl, and finishes the crawl on another.

    python -m examples.two_hosts                 print what happened
    python -m examples.two_hosts --csv FILE      also keep the 60 rows

Each host is a directory and a worker process; they share only a TCP connection. The web server counts the fetches
itself. The exit status reports whether every check passed. The worker's code is in ``worker.py``.
"""

from __future__ import annotations

import argparse
import csv
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack
from pathlib import Path

from examples.pages import MODULES, Pages
from sidecar import worker as dhp
from sidecar.base.util.command_line import file

KILLED_AT = 20
WAIT_S = 120


class PausingPages(Pages):
    """Holds back the first response after ``KILLED_AT`` pages, so that the kill meets a fetch in flight."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0))
        self.reached, self.killed = threading.Event(), threading.Event()

    def page(self, name: str) -> bytes:
        """Returns a page."""
        page = super().page(name)
        if name == MODULES[KILLED_AT]:
            self.reached.set()
            self.killed.wait(WAIT_S)
        return page

    def handle_error(self, *_: object) -> None:
        """Ignores the killed worker's broken connection."""


def start(stack: ExitStack, *arguments: object) -> subprocess.Popen[bytes]:
    """Starts a worker process, which ends with the demo at the latest."""
    command = [sys.executable, "-m", "examples.two_hosts.worker", *map(str, arguments)]
    worker = stack.enter_context(subprocess.Popen(command))  # noqa: S603 - our own worker
    stack.callback(worker.kill)
    return worker


def perform(stack: ExitStack, directory: Path, output: Path) -> dict[str, bool]:
    """Runs the scenario and returns the result of each check."""
    host_a, host_b, pages = directory / "host-A", directory / "host-B", stack.enter_context(PausingPages())
    threading.Thread(target=pages.serve_forever, daemon=True).start()
    stack.callback(pages.shutdown)
    server = stack.enter_context(dhp.TransportServer(host_b / "logs", port=0).start_background())
    urls = [f"{pages.base}/{name}.html" for name in MODULES]
    with dhp.Store(host_a) as store:
        hid = dhp.dispatch(store, "pages.fetch", {"urls": urls})

    first = start(stack, host_a, hid, output, server.port)
    pages.reached.wait(WAIT_S)
    first.kill()
    first.wait()
    pages.killed.set()
    shutil.rmtree(host_a)
    print(f"SIGKILL to host-A's worker after page {KILLED_AT}; its disk is deleted", flush=True)

    with dhp.Store(host_b) as store:
        ingested = dhp.transport_ingest(store, host_b / "logs" / f"{hid}.log")
        count = ingested["checkpoints_ingested"]
        print(f"host-B ingested {count} checkpoints and skipped {ingested['lines_skipped']} lines", flush=True)
        start(stack, host_b, hid, output).wait(WAIT_S)
        found = dhp.status(store, hid)
    with output.open(newline="") as rows:
        fetched = [row["url"] for row in csv.DictReader(rows)]
    in_flight = MODULES[KILLED_AT]
    expected = {**dict.fromkeys(MODULES, 1), in_flight: 2}
    return {
        "host-A's worker was killed": first.returncode == -signal.SIGKILL,
        f"host-B resumed at page {count}": count == KILLED_AT,
        f"the handoff is {found['status']}, with {len(fetched)} rows": found["result"] == {"rows": len(urls)},
        "each page has one row, in order": fetched == urls,
        f"{pages.counts.total()} fetches: none twice but {in_flight}, which was in flight": pages.counts
        == expected,
    }


def main() -> int:
    """Runs the demo and returns 0 if every check passed."""
    parser = argparse.ArgumentParser(
        prog="python -m examples.two_hosts", description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )  # fmt: skip
    parser.add_argument("--csv", type=file, metavar="FILE", help="keep the rows in this file")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        checks = perform(stack, Path(directory), given.csv or Path(directory) / "pages.csv")
    for text, passed in checks.items():
        print("ok    " if passed else "FAILED", text)
    return 0 if all(checks.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
