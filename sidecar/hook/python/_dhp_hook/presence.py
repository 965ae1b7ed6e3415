"""Tells the sidecar that the hook watches this process, and which of its drivers the hook cannot see into."""

from __future__ import annotations

from . import proxy, runs

_announced: list[bool] = []
_drivers: list[str] = []


def on_message(run: runs.Run) -> None:
    """Makes the reports that must precede a run's work. A native driver's calls cannot be intercepted."""
    try:
        if not _announced:
            answer = proxy.fetch("/.dhp/hook", run.token)
            proxy.is_strict = b'"strict"' in answer
            if answer and b'"again"' not in answer:
                _announced.append(True)
        for name in _drivers:
            note_use(run, name)
    except OSError:  # the sidecar takes the run for one that was not watched, or gives it up
        pass


def note_driver(module: str) -> None:
    """Notes a library that is native, or that its adapter does not fit. Any run may use it from now on."""
    if (name := f"the driver {module}") in _drivers:
        return
    _drivers.append(name)
    if runs.IS_COMMAND:  # it is observed from outside
        return
    if (run := runs.current()) is not None:
        on_message(run)
    if runs.has_served():
        try:  # noqa: SIM105
            proxy.notify("local", "loaded", name)  # for the other runs that are at work
        except OSError:
            pass


def note_use(run: runs.Run, name: str) -> None:
    """Reports once that a run uses something that is not recorded.

    Raises:
        OSError: the sidecar has refused that, or has not answered.
    """
    if name not in run.addresses:
        proxy.report("local", "used", name, run.token)
        run.addresses.add(name)
