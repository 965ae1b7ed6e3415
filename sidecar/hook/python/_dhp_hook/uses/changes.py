"""Tells the sidecar of a run's first program and of its writes to files, which a re-run may repeat.

Python's audit events show both, whichever library is used. The report is committed before the action happens.
"""

from __future__ import annotations

import os
import sys

from .. import lazy, proxy, runs
from ..patching import PACKAGES, Refused, log_once

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

REMEMBERED_MAX = 4096

_PROGRAMS = {"subprocess.Popen": 0, "os.exec": 0, "os.posix_spawn": 0, "os.spawn": 1, "os.system": 0}
_FILES = {
    "open": 0, "os.remove": 0, "os.rename": 1, "os.mkdir": 0, "os.rmdir": 0, "os.symlink": 1, "os.link": 1,
    "os.truncate": 0, "os.chmod": 0, "shutil.rmtree": 0,
}  # fmt: skip
"""By event, the position of the argument that names the program or the file."""
_TEMPORARY = ("tempfile.mkstemp", "tempfile.mkdtemp")
_EVENTS = frozenset((*_PROGRAMS, *_FILES, *_TEMPORARY))
_SOCKETS = frozenset(("socket.connect", "socket.sendto", "socket.sendmsg"))
"""They are for ``unrecorded``. A second audit hook would slow every event down."""
_HARMLESS_CALLERS = (
    "platform.", "ctypes.util.", "uuid.", "logging.", "tempfile.", "shutil._rmtree",
    "importlib._bootstrap_external.", "_frozen_importlib_external.",
)  # fmt: skip
"""They ask about the system, keep a log, make temporary or compiled files, or follow another event."""
_FRAMES_MAX = 6
_NAME_MAX = 1000
_WRITES = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC

_watching: list[bool] = []
_reported: dict[str, None] = {}
_temporary: dict[str, None] = {}
_locks: dict[str, None] = {}
_outputs: dict[str, str] = {}
"""The temporary files that commands were told to create, each with its run."""
_saved: dict[str, str] = {}
"""By run, the directory whose files the sidecar needs to hear no more of."""


def watch() -> None:
    """Begins to watch. A tool command need not, because its start has been reported."""
    if not _watching:
        _watching.append(True)
        sys.addaudithook(_audit)


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _EVENTS and (run := runs.current()) is not None and f"wrote {run.token}" not in _reported:
        try:
            _inspect(run, event, arguments)
        except Refused:
            raise
        except Exception as error:  # it would fail the agent's own operation
            log_once(f"a change to files cannot be inspected: {type(error).__name__}")
    elif event in _SOCKETS and runs.current() is not None and not runs.IS_COMMAND:
        with (unrecorded := lazy.unrecorded).harmless:
            unrecorded.on_audit(event, *arguments)


def _inspect(run: runs.Run, event: str, arguments: tuple[Any, ...]) -> None:
    if event in _TEMPORARY:
        _remember(_temporary, os.fsdecode(arguments[0]))
    elif event in _PROGRAMS:
        if not has_harmless_caller():
            note_program("sh" if event == "os.system" else arguments[_PROGRAMS[event]])
    elif isinstance(name := arguments[_FILES[event]], int):
        pass
    elif event != "open" or arguments[2] & _WRITES:
        path = os.path.abspath(os.fsdecode(name))
        changes_nothing = _leaves_no_state(run, event, path, arguments[2] if event == "open" else 0)
        appends = event == "open" and arguments[2] & (os.O_APPEND | os.O_RDWR | os.O_TRUNC) == os.O_APPEND
        is_saved = run.token in _saved and path.startswith(_saved[run.token])
        if not (changes_nothing or is_saved or is_ignored(path) or has_harmless_caller()):
            _report("appended" if appends else "created" if event == "os.mkdir" else "wrote", path)
    elif run.watched and (path := os.path.abspath(os.fsdecode(name))) in run.watched:
        _report("read", path)


def _leaves_no_state(run: runs.Run, event: str, path: str, flags: int) -> bool:
    """Whether an event finds its directory made, removes a command's output, or uses an empty lock file.

    A lock file that is only written, or is created exclusively, may be a marker that outlives a kill.
    """
    if event == "os.mkdir":
        return os.path.isdir(path)
    if event == "os.remove" and _outputs.get(path) == run.token:
        return True
    if not path.endswith(".lock") or (os.path.exists(path) and os.path.getsize(path)):
        return False
    if event == "open" and flags & (os.O_APPEND | os.O_RDWR) and not flags & os.O_EXCL:
        _remember(_locks, path)
        return True
    return event == "os.remove" and path in _locks


def _is_in_temporary_directory(path: str) -> bool:
    return os.path.dirname(path) in ("/tmp", "/var/tmp", os.environ.get("TMPDIR", "").rstrip("/"))  # noqa: S108


def note_outputs(words: list[str]) -> None:
    """Notes the new temporary files that a recorded command names, so that their removal is not reported."""
    import re

    run = runs.current()
    for path in re.findall(r"/[\w./-]+", " ".join(words)) if run else ():
        if run and _is_in_temporary_directory(path) and not os.path.lexists(path):
            _remember(_outputs, path, run.token)


def is_ignored(path: str) -> bool:
    """Whether a file is a device, a compiled module or one that a run has made for a while."""
    if path.startswith(("/dev/", "/proc/", "/sys/")) and not path.startswith("/dev/shm/"):  # noqa: S108
        return True
    parts = path.split(os.sep)
    is_temporary = any(os.sep.join(parts[: count + 1]) in _temporary for count in range(len(parts)))
    return is_temporary or "__pycache__" in parts


def has_harmless_caller() -> bool:
    """Whether a harmless function is among the innermost callers that belong to the standard library."""
    frame: Any = sys._getframe(1)
    library, depth = os.path.dirname(os.__file__), _FRAMES_MAX
    while frame is not None and depth:
        if frame.f_globals.get("__package__") not in PACKAGES:
            file, module = frame.f_code.co_filename, frame.f_globals.get("__name__")
            if "-packages/" in file or not file.startswith((library, "<frozen ")):
                return False
            if f"{module}.{frame.f_code.co_name}".startswith(_HARMLESS_CALLERS):
                return True
            depth -= 1
        frame = frame.f_back
    return False


def note_program(program: Any) -> None:
    """Reports that the current run starts a program. Its arguments may be secret, and are left out."""
    _report("started", os.path.basename(os.fsdecode(program)) if not isinstance(program, int) else "a program")


def _remember(table: dict[str, Any], key: str, value: str | None = None) -> None:
    table[key] = value
    for old in [*table][:-REMEMBERED_MAX] if len(table) > 2 * REMEMBERED_MAX else ():
        table.pop(old, None)


def _report(action: str, name: str) -> None:
    run = runs.current()
    if run is None or runs.in_store.get() or not _watching:
        return
    key, last = f"{action} {run.token} {'' if action == 'started' else name}", f"wrote {run.token}"
    if key in _reported or last in _reported:
        return
    try:
        answer = proxy.report("local", action, name[-_NAME_MAX:], run.token)
    except Refused:
        raise
    except OSError:  # the sidecar may be back for the next change
        return
    _remember(_reported, key if "more" in answer or action in ("started", "read") else last)
    if "within" in answer:
        _remember(_saved, run.token, answer["within"] + os.sep)
