"""Reports the tables that start-up code and background loops change, and what start-up code loads."""

from __future__ import annotations

from .. import proxy, runs, system

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

_SAMPLES_MAX, _SAMPLE_CHARS = 30, 1000
reported: dict[tuple[str, str, str], int] = {}
"""By target, table and verb, the number of reports since the last message."""
_CODE, _OF_SYSTEM = (".py", ".pyc"), ("/proc/", "/sys/")
_files: set[str] = set()
_has_started: list[bool] = []


def is_own_code() -> bool:
    """Returns whether the calling code works for no run and no request, and outside a store that is protected."""
    is_exempt = runs.IS_COMMAND or runs.in_store.get()
    return not is_exempt and runs.current() is None and runs.current_request() is None


def begin_round() -> None:
    """Has each table reported at least once more."""
    reported.update({key: min(count, _SAMPLES_MAX - 1) for key, count in [*reported.items()]})


def report(target: str, name: str, verb: str, values: Callable[[], object]) -> None:
    """Reports a use. The first writes between two messages show whether the table keeps the conversation."""
    if (count := reported.get((target, name, verb), 0)) < _SAMPLES_MAX:
        text = str(values())
        sample = text[:_SAMPLE_CHARS] + text[_SAMPLE_CHARS:][-_SAMPLE_CHARS:]
        try:  # noqa: SIM105
            proxy.notify("local", "changed", f"{target}#{name}", verb=verb, sample=sample)
        except OSError:  # the store must work without the sidecar
            pass
        reported[target, name, verb] = count + 1  # only now, or another thread could go on unreported


def note_read(name: str) -> None:
    """Reports a file that the calling code reads, if it is start-up code. The file may hold conversations."""
    if _has_started or name.endswith(_CODE) or "-packages/" in name or not is_own_code():
        return
    path = system.abspath(name)
    if path not in _files and not path.startswith(_OF_SYSTEM) and system.isfile(path):
        _files.add(path)
        try:
            has_started = b"idle" in proxy.notify("local", "opened", path)
        except OSError:
            return
        if has_started:  # another process serves the agent's messages
            _has_started.append(True)
