"""Gives each id, draw and child process of a run a key that a re-run derives again: its place in the code."""

from __future__ import annotations

import posix  # a guard against blocking calls may replace the functions of ``os``
import sys
from itertools import islice

from .. import runs
from ..lazy import TYPE_CHECKING, Any, Iterator, Lazy
from ..patching import PACKAGES, caller, locals_of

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


def digest(value: object) -> str:
    """Returns a short digest of a value's ``repr``."""
    from hashlib import sha256

    return sha256(ascii(value).encode()).hexdigest()[:16]


def stable(value: Any, directory: str = "", depth: int = 2) -> object:
    """Returns the part of an argument that a re-run passes again, or None. It runs none of the agent's code."""
    import re

    kind = type(value)
    if kind in (str, int, float, bool):
        if (kind is int and value.bit_length() > 64) or (kind is float and value != round(value, 4)):
            return None  # such a float is more often a time than an amount
        if kind is str and directory and directory in value:
            value = re.sub(rf"(?<![\w./-]){re.escape(directory)}(?![\w-])", "\0", value)
        return re.sub(_UNSTABLE, "", value if kind is str else repr(value))[:512]
    if depth and kind in (list, tuple, dict) and len(value) <= 16:
        items = list(value.values() if kind is dict else value)
        return sorted(ascii(part) for each in items if (part := stable(each, directory, depth - 1))) or None
    return None


def _arguments(frame: Any, directory: str = "") -> list[object]:
    code = frame.f_code
    count = code.co_argcount + code.co_kwonlyargcount + bool(code.co_flags & 4) + bool(code.co_flags & 8)
    values = locals_of(frame) if count else {}
    return [part for name in code.co_varnames[:count] if (part := stable(values.get(name), directory))]


def _callers(frame: Any) -> Iterator[Any]:
    """Yields the frames that make a key. A helper without arguments is told apart by its callers."""
    in_agent = False
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        in_library = _is_library(frame)
        if module.startswith(_SCHEDULERS) or (in_agent and in_library):  # a framework's arguments may vary
            return
        if frame.f_globals.get("__package__") not in PACKAGES and module != "subprocess":
            yield frame
            in_agent = not in_library
            if _arguments(frame):
                return
        frame = frame.f_back


def _sites(frames: list[Any], directory: str) -> list[object]:
    """Returns each frame's call site, with the values of its loop variables and arguments."""
    found: list[object] = []
    inner: list[Any] = []
    for frame in frames:
        inner.append(frame)
        if frame.f_code.co_name not in _INLINED:
            name, variables = sites.of(inner[0])
            scopes = [locals_of(each) for each in inner] if variables else []
            values = (next((scope[each] for scope in scopes if each in scope), None) for each in variables)
            found.append((name, [stable(each, directory) for each in values], _arguments(frame, directory)))
            inner = []
    return found[:FRAMES_MAX]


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
    if type(value) not in (list, tuple, dict):
        return value if type(value) in PLAIN else None
    if not depth or len(value) > 16:
        return None
    return [_copy(each, depth - 1) for each in (value.values() if type(value) is dict else value)]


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
    named: list[Any] = _sites([*islice(_callers(frame), 2 * FRAMES_MAX)], working_directory())
    code = frame.f_code
    # Without the source, these are the only loop variables that are known.
    items = [*map(stable, map(locals_of(frame).get, code.co_varnames))] if code.co_name == "<genexpr>" else []
    return [digest([kind, named, items])[:12], digest([kind, [site for site, *_ in named[:1]]])[:10]]


def next_keys(run: runs.Run) -> list[str]:
    """Returns the keys of the calling code; see ``keys_at``."""
    return keys_at(run, caller(), working_directory())


def next_scope(run: runs.Run) -> str:
    """Returns the scope of a child process. A tool command finds it without reading its source, which is slow."""
    if not runs.IS_COMMAND:
        return "_".join(next_keys(run))
    frames = [(each.f_code.co_name, _arguments(each)) for each in islice(_callers(caller()), FRAMES_MAX)]
    with runs.lock:
        place = digest(frames)
        count = run.counters[place] = run.counters.get(place, -1) + 1
    return "_".join(f"{digest([each, place])}-{count}" for each in (run.scope or "_").split("_"))


def keys_at(run: runs.Run, frame: Any, directory: str) -> list[str]:
    """Returns the keys of some code: where it is, with which values, and how often it has been there.

    The first key has the values as they are, and the second has them without the working directory: a path may
    come from a replayed answer or from today's checkout.
    """
    frames = [*islice(_callers(frame), 2 * FRAMES_MAX)]
    exact, moved = run.scope.split("_") if run.scope else ("", "")
    places = [
        BY_SITE + digest([exact, *_sites(frames, "")]),
        BY_SITE + digest([moved, *_sites(frames, directory)]),
    ]
    with runs.lock:
        run.counters.update({each: run.counters.get(each, -1) + 1 for each in places})
        return [f"{each}-{run.counters[each]}" for each in places]
