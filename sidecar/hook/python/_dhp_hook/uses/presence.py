"""Tells the sidecar that the hook watches this process, and which of its drivers the hook cannot see into."""

from __future__ import annotations

import _socket
import errno
import os
import posix

from .. import proxy, runs
from ..patching import Refused
from . import own_writes, reports

_announced: list[bool] = []
_introduced: list[bool] = []
_drivers: list[str] = []


def on_message(run: runs.Run) -> None:
    """Makes the reports that must precede a run's work.

    Raises:
        Refused: the message is meant for a worker that has ended. Servers take this error for a lost connection.
    """
    if not _announced:
        _introduce(run)
        if not _is_admitted(run):
            raise Refused(errno.EPIPE, "dhp-sidecar sends this message again")
    reports.on_message()
    own_writes.reported.clear()
    _note_drivers(run)


def _introduce(run: runs.Run) -> None:
    """Names this process to the system check."""
    if is_first := not _introduced:
        reports.send_claims()  # beforehand, since the check begins at once
        _introduced.append(True)
    try:
        namespace = posix.readlink("/proc/self/ns/pid")
        answer = proxy.notify("local", "serves", str(os.getpid()), run.token, namespace=namespace)
        if b'"new"' in answer and not is_first:  # the agent has outlived its sidecar
            reports.send_claims()
    except OSError:  # ``show`` then says that there was no check
        pass


def _is_admitted(run: runs.Run) -> bool:
    try:
        answer = proxy.fetch(f"/.dhp/hook?pid={os.getpid()}", run.token)
    except _socket.timeout:
        return False  # a stalled sidecar may yet refuse it
    except OSError:  # the sidecar takes the run for one that was not watched, or gives it up
        return True
    if b'"refused"' in answer:
        return False
    reports.is_strict |= b'"strict"' in answer
    if answer and b'"again"' not in answer:
        _announced.append(True)
    return True


def _note_drivers(run: runs.Run) -> None:
    """A native driver's calls cannot be intercepted."""
    try:
        for name in _drivers:
            note_use(run, name, is_only_loaded=True)
    except OSError:  # as above
        pass


def note_driver(module: str) -> None:
    """Notes a library that is native, or that its adapter does not fit. Any run may use it from now on."""
    if (name := f"the driver {module}") in _drivers:
        return
    _drivers.append(name)
    if runs.IS_COMMAND:  # it is observed from outside
        return
    if (run := runs.current()) is not None:
        _note_drivers(run)
    if runs.has_served():
        try:  # noqa: SIM105
            proxy.notify("local", "loaded", name)  # for the other runs that are at work
        except OSError:
            pass


def note_use(run: runs.Run, name: str, *, is_only_loaded: bool = False) -> None:
    """Reports once in a round that a run uses something that is not recorded, or once in a run that it may.

    Raises:
        OSError: the sidecar has refused that, or has not answered.
    """
    if name not in (reported := run.drivers if is_only_loaded else run.addresses):
        reports.send("local", "used", name, run.token)
        reported.add(name)
