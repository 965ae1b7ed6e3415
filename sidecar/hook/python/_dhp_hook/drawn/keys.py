"""Gives each id, draw and child process of a run a key that a re-run derives again: its place in the code."""

from __future__ import annotations

import marshal
import posix  # a guard against blocking calls may replace the functions of ``os``
import sys

from .. import runs
from ..lazy import TYPE_CHECKING, Any, Callable, Lazy
from ..patching import PACKAGES, caller, identity, locals_of

if TYPE_CHECKING:
    from . import sites
else:
    sites = Lazy("drawn.sites")

FRAMES_MAX = 4
BY_SITE = "s"
"""Begins the key of an id."""
PLAIN = frozenset((str, int, float, bool, list, tuple, dict))
_SCHEDULERS = ("asyncio.", "concurrent.", "threading", "anyio.", "multiprocessing.", "runpy")
_INLINED = ("<listcomp>", "<setcomp>", "<dictcomp>")
"""From Python 3.12, comprehensions have no frame of their own."""
_UNSTABLE = r"[0-9a-fA-F]{8}(-?[0-9a-fA-F]{4}){3}-?[0-9a-fA-F]{12}|\d{4}-\d\d-\d\d|\d\d:\d\d[\d:.]*|\d{10}[\d.]*"
_CACHED_MAX, _CACHED_BYTES_MAX = 512, 2048
_names: dict[object, list[str]] = {}
_functions: dict[int, _Function] = {}


def digest(value: object) -> str:
    """Returns a short digest of a value's ``repr``."""
    import hashlib

    return hashlib.sha256(ascii(value).encode()).hexdigest()[:16]


def stable(value: Any, directory: str = "", depth: int = 2) -> object:
    """Returns the part of an argument that a re-run passes again, or None. It runs none of the agent's code."""
    kind = type(value)
    if kind in (str, int, float, bool):
        if (kind is int and value.bit_length() > 64) or (kind is float and value != round(value, 4)):
            return None  # such a float is more often a time than an amount
        if kind is bool or (kind is int and -(10**9) < value < 10**9):  # nothing in it is unstable
            return repr(value)
        import re

        if kind is str and directory and directory in value:
            value = re.sub(rf"(?<![\w./-]){re.escape(directory)}(?![\w-])", "\0", value)
        return re.sub(_UNSTABLE, "", value if kind is str else repr(value))[:512]
    if depth and kind in (list, tuple, dict) and len(value) <= 16:
        items = list(value.values() if kind is dict else value)
        return sorted(ascii(part) for each in items if (part := stable(each, directory, depth - 1))) or None
    return None


class _Function:
    """What a key needs to know of a frame's code. It keeps that code, so that its id is not used again."""

    def __init__(self, frame: Any) -> None:
        code, module = frame.f_code, str(frame.f_globals.get("__name__"))
        self.code, self.is_inlined = code, code.co_name in _INLINED
        self.is_scheduler, self.in_library = module.startswith(_SCHEDULERS), _is_library(frame)
        self.is_counted = frame.f_globals.get("__package__") not in PACKAGES and module != "subprocess"
        count = code.co_argcount + code.co_kwonlyargcount + bool(code.co_flags & 4) + bool(code.co_flags & 8)
        self.parameters = () if self.is_inlined else code.co_varnames[:count]  # that has only its iterator


def _callers(frame: Any) -> list[tuple[Any, _Function, list[object]]]:
    """Returns the frames that make a key, with their arguments. Callers tell apart a helper without any."""
    found: list[tuple[Any, _Function, list[object]]] = []
    in_agent = False
    while frame is not None and len(found) < 2 * FRAMES_MAX:
        if (function := _functions.get(identity(frame.f_code))) is None:
            if len(_functions) >= runs.VALUES_MAX:
                _functions.clear()
            function = _functions[identity(frame.f_code)] = _Function(frame)
        if function.is_scheduler or (in_agent and function.in_library):  # a framework's arguments may vary
            break
        if function.is_counted:
            names = function.parameters
            arguments = [*map(_copy, map(locals_of(frame).get, names))] if names else []
            found.append((frame, function, arguments))
            in_agent = not function.in_library
            if names and any(map(stable, arguments)):
                break
        frame = frame.f_back
    return found


def _sites(frame: Any) -> list[Any]:
    """Returns the call site of each of a frame's callers, with the values of its loop variables and arguments."""
    found: list[Any] = []
    inner: list[Any] = []
    for caller_frame, function, arguments in _callers(frame):
        inner.append(caller_frame)
        if not function.is_inlined:
            name, variables = sites.of(inner[0])
            found.append((name, _values_of(variables, inner) if variables else [], arguments))
            inner = []
    return found[:FRAMES_MAX]


def _values_of(variables: tuple[str, ...], frames: list[Any]) -> list[object]:
    scope: dict[str, Any] = {}
    for frame in reversed(frames):
        scope.update(locals_of(frame))
    return [*map(_copy, map(scope.get, variables))]


def _stable_parts(values: list[object], directory: str = "") -> list[object]:
    return [part for each in values if (part := stable(each, directory))]


def _stable_sites(found: list[Any], directory: str) -> list[Any]:
    return [
        (name, [stable(each, directory) for each in values], _stable_parts(arguments, directory))
        for name, values, arguments in found
    ]


def _cached(make: Callable[..., list[str]], *arguments: Any) -> list[str]:
    """Returns the names that a function makes of plain values. A loop asks for the same ones again and again."""
    key = make, marshal.dumps(arguments, 2)  # unlike a tuple, this tells 1 from True
    if (names := _names.get(key)) is None:
        names = make(*arguments)
        if len(_names) >= _CACHED_MAX:
            _names.clear()
        if len(key[1]) <= _CACHED_BYTES_MAX:
            _names[key] = names
    return names


class Snapshot:
    """A frame with its plain variables as they were, and with its nearest callers."""

    def __init__(self, frame: Any, depth: int = 2 * FRAMES_MAX) -> None:
        self.f_code, self.f_lasti, self.f_lineno = frame.f_code, frame.f_lasti, frame.f_lineno
        self.f_globals, variables = frame.f_globals, locals_of(frame)
        self.f_locals = {name: _copy(each) for name, each in variables.items() if type(each) in PLAIN}
        # No caller of a function with a flag or a word among its arguments is part of a key.
        arguments = map(self.f_locals.get, self.f_code.co_varnames[: self.f_code.co_argcount])
        is_last = any(type(each) is bool or (type(each) is str and each.isalpha()) for each in arguments)
        back = frame.f_back
        is_last |= bool(back and _is_library(back) and not _is_library(frame))
        self.f_back = Snapshot(back, depth - 1) if back and depth > 1 and not is_last else None


def _is_library(frame: Any) -> bool:
    return "-packages/" in frame.f_code.co_filename


def _copy(value: Any, depth: int = 2) -> object:
    """Returns a copy of as much of a value as ``stable`` reads."""
    if (kind := type(value)) not in (list, tuple, dict):
        return value if kind in PLAIN else None
    if not depth or len(value) > 16:
        return None
    return [_copy(each, depth - 1) for each in list(value.values() if kind is dict else value)]


def working_directory() -> str:
    """Returns the working directory, or "" if it is gone."""
    try:
        return posix.getcwd().rstrip("/")
    except OSError:
        return ""


def scope_of_process(run: runs.Run) -> str:
    """Returns the names of a child's start and its arguments: as they are, and without the working directory."""
    import re

    words = getattr(sys, "orig_argv", ["", *sys.argv])[1:] if run.is_command else []
    words = [re.sub(r"/tmp/\S+", "", each) for each in words]  # noqa: S108 - a temporary name is new in each run
    parts = zip(run.scope.split("_"), ("", working_directory()))
    return "-".join(digest([part, [stable(each, directory) for each in words]])[:12] for part, directory in parts)


def places(frame: Any, kind: str) -> list[str]:
    """Returns the names of the code in a frame: with the values of its variables, and without them."""
    code = frame.f_code
    # Without the source, these are the only loop variables that are known.
    items = [*map(stable, map(locals_of(frame).get, code.co_varnames))] if code.co_name == "<genexpr>" else []
    return _cached(_places, kind, _sites(frame), items, working_directory())


def _places(kind: str, found: list[Any], items: list[object], directory: str) -> list[str]:
    named = _stable_sites(found, directory)
    return [digest([kind, named, items])[:12], digest([kind, [site for site, *_ in named[:1]]])[:10]]


def next_keys(run: runs.Run) -> list[str]:
    """Returns the keys of the calling code; see ``keys_at``."""
    return keys_at(run, caller(), working_directory())


def next_scope(run: runs.Run) -> str:
    """Returns the scope of a child process. A tool command finds it without reading its source, which is slow."""
    if not runs.IS_COMMAND:
        return "_".join(next_keys(run))
    frames = [(each.code.co_name, _stable_parts(given)) for _, each, given in _callers(caller())[:FRAMES_MAX]]
    with runs.lock:
        place = digest(frames)
        count = run.counters[place] = run.counters.get(place, -1) + 1
    return "_".join(f"{digest([each, place])}-{count}" for each in (run.scope or "_").split("_"))


def keys_at(run: runs.Run, frame: Any, directory: str) -> list[str]:
    """Returns the keys of some code: where it is, with which values, and how often it has been there.

    The first key has the values as they are, and the second has them without the working directory: a path may
    come from a replayed answer or from today's checkout.
    """
    exact, moved = _cached(_places_of_id, run.scope, _sites(frame), directory)
    with runs.lock:
        first, second = run.counters.get(exact, -1) + 1, run.counters.get(moved, -1) + 1
        run.counters[exact], run.counters[moved] = first, second
    key = f"{exact}-{first}"
    return [key, key if moved == exact else f"{moved}-{second}"]


def _places_of_id(scope: str, found: list[Any], directory: str) -> list[str]:
    parts = zip(scope.split("_") if scope else ("", ""), ("", directory))
    return [BY_SITE + digest([part, *_stable_sites(found, each)]) for part, each in parts]
