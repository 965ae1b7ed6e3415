"""Lets a run's quick writes go without waiting; ``sidecar/recorder/proxy/bursts.py`` describes the lines."""

from __future__ import annotations

import json
from _thread import allocate_lock
from contextlib import suppress
from itertools import count

from . import proxy, runs
from .lazy import Any

LASTS_S, WRITES_MIN = 0.1, 4
"""``WRITES_MIN`` writes within ``LASTS_S`` open a burst for ``LASTS_S``. Slower runs risk no review for one."""
LINE_BYTES_MAX = 32 << 10

_encode = json.JSONEncoder(check_circular=False, separators=(",", ":")).encode
_numbers = count()
_connected: set[Bursts] = set()


class Bursts:
    """The bursts of one run in this process."""

    def __init__(self) -> None:
        self._lock, self._path, self._name = allocate_lock(), "", ""
        self._channel: proxy.Channel | None = None
        self._permits: dict[str, tuple[float, dict[str, Any]]] = {}  # by target: its end, and the sidecar's ``go``
        self._times = [-LASTS_S] * (WRITES_MIN - 1)  # of the last writes

    def _note_write(self) -> None:
        self._times = [*self._times[1:], runs.monotonic()]

    def ask(self) -> dict[str, Any]:
        """Returns the members with which a request that waits names a burst, or only asks for the channel."""
        now = runs.monotonic()
        for other in [other for other in _connected.copy() if now > other._times[-1] + LASTS_S]:
            other.close()
        if not self._path or now > self._times[0] + LASTS_S:
            return {"burst": ""}
        if not self._tell({}):
            with self._lock:
                self._close()
                self._channel, self._name = proxy.Channel(self._path), runs.ORIGINALS[0](8).hex()
            _connected.add(self)
            self._tell({})
        return {"burst": self._name, "asked_at": now}

    def note_go(self, target: str, request: dict[str, Any], go: dict[str, Any]) -> None:
        """Takes the sidecar's answer to such a request."""
        if "channel" not in go:  # it is no write that a burst could take
            return
        self._path = go["channel"]
        self._note_write()
        with self._lock:
            if "burst" in go and request["burst"] == self._name:
                self._permits[target] = request["asked_at"] + LASTS_S, go

    def permit(self, target: str) -> dict[str, Any] | None:
        """Returns the ``go`` under which the run may write to a target without asking, if it has one."""
        end, go = self._permits.get(target, (0.0, None))
        return go if runs.monotonic() < end else None

    def begin(self, target: str, request: dict[str, Any]) -> dict[str, Any] | None:
        """Announces a write. Returns its mark for ``end``, or None if it must ask."""
        name, number = self._name, next(_numbers)
        if not (self.permit(target) and self._tell({"begin": number, "request": request}, name)):
            return None
        self._note_write()
        return {"burst": name, "end": number}

    def note_reply(self, mark: dict[str, Any], report: dict[str, Any]) -> None:
        """Reports a write's reply ahead of its ``end``, so that a kill in between does not lose it."""
        self._tell(mark | {"report": report, "is_early": True}, mark["burst"])

    def end(self, mark: dict[str, Any], report: dict[str, Any], *, has_failed: bool) -> None:
        """Reports a write's outcome. The sidecar must decide about a retry, so a failure ends the burst."""
        if not self._tell(mark | {"report": report}, mark["burst"]):
            with suppress(OSError):  # the write is then in doubt
                proxy.fetch("/.dhp/burst", body=_encode(mark | {"report": report}).encode())
        if has_failed:
            self.close()

    def add_reads(self, request: dict[str, Any]) -> bool:
        """Sends a request ``reads`` without waiting, if the run has a burst on a file. Returns whether it has."""
        has_file = any(target.startswith("sql:") and self.permit(target) for target in [*self._permits])
        return has_file and self._tell({"reads": request})

    def _tell(self, members: dict[str, Any], name: str = "") -> bool:
        """Sends a line, and returns whether it was taken. With a ``name``, only that burst may take it."""
        name = name or self._name
        line = _encode({"burst": name, **members}).encode()
        with self._lock:
            if self._channel is None or name != self._name or len(line) > LINE_BYTES_MAX:
                return False
            if self._channel.append(line):
                return True
            self._close()  # no line may follow one that is cut off
        return False

    def close(self) -> None:
        """Ends the open burst."""
        with self._lock:
            self._close()

    def _close(self) -> None:
        if self._channel is not None:
            self._channel.close()
        self._channel, self._name, self._permits = None, "", {}
        _connected.discard(self)


def of(run: runs.Run) -> Bursts:
    """Returns a run's ``Bursts``, which is created at the first use."""
    with runs.lock:
        found: Bursts = run.bursts or Bursts()
        run.bursts = found
    return found
