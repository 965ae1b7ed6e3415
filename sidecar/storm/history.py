"""The history of a storm: one timestamped JSON line for each client operation, received event and fault.

It is written during the storm and read by the checker afterwards.
"""

from __future__ import annotations

import itertools
import time
from pathlib import Path
from typing import Any

import orjson

Json = dict[str, Any]


class History:
    """Writes a history. Times are seconds since it was opened or restarted."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.began = time.monotonic()
        self._file = path.open("wb")
        self._ops = itertools.count(1)

    def restart(self) -> None:
        """Resets the history's clock to zero."""
        self.began = time.monotonic()

    def now(self) -> float:
        """Returns the history's current time."""
        return time.monotonic() - self.began

    def note(self, what: str, **more: Any) -> None:
        """Appends a line. Does nothing once the file is closed, as after an interruption."""
        if self._file.closed:
            return
        self._file.write(orjson.dumps({"t": round(self.now(), 4), "what": what, **more}) + b"\n")

    def begin(self, client: str, gate: str, method: str, **more: Any) -> int:
        """Records the start of a client operation and returns its number."""
        op = next(self._ops)
        self.note("begin", op=op, client=client, gate=gate, method=method, **more)
        return op

    def close(self) -> None:
        """Flushes and closes the file."""
        self._file.close()


def read(path: Path) -> list[Json]:
    """Returns all lines of a history, parsed."""
    with path.open("rb") as file:
        return [orjson.loads(line) for line in file]
