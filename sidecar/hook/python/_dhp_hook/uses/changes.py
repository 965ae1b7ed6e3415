"""Reports the programs that a run starts and the files that it writes, with the facts that the gate asks for.

Python's audit events show both, whichever library is used. The report is committed before the action happens.
"""

from __future__ import annotations

import os
import sys

from .. import runs, system, variables
from ..lazy import TYPE_CHECKING, Any, Lazy
from ..patching import Harmless, caller, locals_of
from . import own_writes, reports

if TYPE_CHECKING:
    from . import sockets
else:
    sockets = Lazy("uses.sockets")

_PROGRAMS = {"subprocess.Popen": 0, "os.exec": 0, "os.posix_spawn": 0, "os.spawn": 1, "os.system": 0}
_FILES = {
    "open": 0, "os.remove": 0, "os.rename": 1, "os.mkdir": 0, "os.rmdir": 0, "os.symlink": 1, "os.link": 1,
    "os.truncate": 0, "os.chmod": 0, "shutil.rmtree": 0,
}  # fmt: skip
"""By event, the position of the argument that names the program or the file."""
_TEMPORARY = ("tempfile.mkstemp", "tempfile.mkdtemp")
_SOCKETS = frozenset(("socket.connect", "socket.sendto", "socket.sendmsg"))
"""They are for ``sockets``. A second audit hook would slow every event down."""
_EVENTS = frozenset((*_PROGRAMS, *_FILES, *_TEMPORARY, *_SOCKETS))
_WRITES = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC

_harmless = Harmless("a change to files cannot be inspected")
_watching: list[bool] = []
_temporary: dict[str, None] = {}
_locks: dict[str, None] = {}
_outputs: dict[str, str] = {}
"""The temporary files that commands were told to create, each with its run."""


def listen() -> None:
    """Adds the audit hook. Until ``watch``, it reports only the files that start-up code reads."""
    sys.addaudithook(_audit)


def watch() -> None:
    """Begins to watch, at a process's first message. A tool command has not listened before that."""
    if runs.IS_COMMAND and not _watching:
        listen()
    _watching[:] = [True]


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event not in _EVENTS:
        return
    if not _watching:
        if event == "open" and not (isinstance(arguments[0], int) or arguments[2] & os.O_WRONLY):
            with _harmless:
                own_writes.note_read(os.fsdecode(arguments[0]))
        return
    if (answers := reports.current()) is None:
        return
    if event not in _SOCKETS:
        with _harmless:
            _inspect(answers, event, arguments)
    elif not runs.IS_COMMAND:
        with sockets.harmless:
            sockets.on_audit(event, *arguments)


def _inspect(answers: reports.Answers, event: str, arguments: tuple[Any, ...]) -> None:
    run = runs.current()
    if event in _TEMPORARY:
        reports.remember(_temporary, system.abspath(arguments[0]), None)
        _note_change(answers, event, system.abspath(arguments[0]), 0)
    elif event in _PROGRAMS:
        # Without a run, ``commands`` reports the programs that are no steps. A relay's calls are steps.
        is_reported = variables.HOOK["DHP_COMMANDS"] or runs.starter.get()
        if run is not None or not (is_reported or "relay.py" in str(arguments[1:2])):
            note_program("sh" if event == "os.system" else arguments[_PROGRAMS[event]])
    elif isinstance(name := arguments[_FILES[event]], int) or (event == "os.chmod" and _has_mode(*arguments)):
        pass
    elif event != "open" or arguments[2] & _WRITES:
        _note_change(answers, event, system.abspath(name), arguments[2] if event == "open" else 0)
    elif run is not None and run.watched and (path := system.abspath(name)) in run.watched:
        reports.report("read", path)


def _note_change(answers: reports.Answers, event: str, path: str, flags: int) -> None:
    changes_nothing = path == os.devnull or (event == "os.mkdir" and system.isdir(path))
    if changes_nothing or path.startswith(answers.covered):
        return
    if root := temporary_root(path):
        fact = "temporary" if _is_in_temporary_directory(root) else "scratch"
        callers, is_library = reports.callers() if fact == "scratch" else ([], False)
        reports.report("wrote", root, [fact, *["library"] * is_library], callers)
        return
    (callers, is_library), run = reports.callers(), runs.current()
    facts = {
        "library": is_library,
        "lock": _is_lock(event, path, flags),
        "ensured": event == "os.mkdir" and _may_exist(),
        "output": event == "os.remove" and run is not None and _outputs.get(path) == run.token,
    }
    appends = flags & (os.O_APPEND | os.O_RDWR | os.O_TRUNC) == os.O_APPEND
    action = "appended" if appends else "created" if event == "os.mkdir" else "wrote"
    reports.report(action, path, [name for name, holds in facts.items() if holds], callers)


def _has_mode(path: Any, mode: int, directory: int) -> bool:
    """Whether a ``chmod`` would change nothing."""
    return directory < 0 and (found := system.status(path)) is not None and found.st_mode & 0o7777 == mode


def _may_exist() -> bool:
    """Whether ``os.makedirs`` or ``Path.mkdir`` was called with ``exist_ok``."""
    frame = caller()
    return (
        frame is not None
        and frame.f_code.co_name in ("makedirs", "mkdir")
        and locals_of(frame).get("exist_ok") is True
    )


def _is_lock(event: str, path: str, flags: int) -> bool:
    """Whether an event opens an empty lock file, or removes one that was opened so.

    A lock file that is only written, or is created exclusively, may be a marker that outlives a kill.
    """
    if not path.endswith(".lock") or ((found := system.status(path)) and found.st_size):
        return False
    if flags & (os.O_APPEND | os.O_RDWR) and not flags & os.O_EXCL:
        reports.remember(_locks, path, None)
        return True
    return event == "os.remove" and path in _locks


def _is_in_temporary_directory(path: str) -> bool:
    return os.path.dirname(path) in ("/tmp", "/var/tmp", os.environ.get("TMPDIR", "").rstrip("/"))  # noqa: S108


def note_outputs(words: list[str]) -> None:
    """Notes the new temporary files that a recorded command names, so that their removal is not reported."""
    import re

    run = runs.current()
    for path in re.findall(r"/[\w./-]+", " ".join(words)) if run else ():
        if run and _is_in_temporary_directory(path) and not system.status(path, follows=False):
            reports.remember(_outputs, path, run.token)


def temporary_root(path: str) -> str:
    """Returns the file of ``mkstemp`` or the directory of ``mkdtemp`` that a path is or is in, or ""."""
    names = path.split(os.sep)
    paths = (os.sep.join(names[: count + 1]) for count in range(len(names)))
    return next((each for each in paths if each in _temporary), "")


def note_program(program: Any) -> bool:
    """Reports that a program is started, without its arguments. Returns whether it only asks about the system."""
    name = "a program" if isinstance(program, int) else os.path.basename(os.fsdecode(program))
    return (
        bool(_watching) and reports.report("started", name, (), reports.callers()[0]).get("rule") == "system-probe"
    )
