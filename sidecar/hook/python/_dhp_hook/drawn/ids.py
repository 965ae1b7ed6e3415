"""Gives each id and draw of a run a key that a re-run derives again, and returns the recorded id for that key."""

from __future__ import annotations

import os
import posix  # a guard against blocking calls may replace the functions of ``os``
import sys
from itertools import islice

from .. import lazy, runs
from ..patching import PACKAGES, Harmless, caller, locals_of, wrap
from ..runs import BY_SITE
from . import askers

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

    from ..patching import Function


FRAMES_MAX = 4
_harmless = Harmless("an id cannot be replayed")
UNNAMED_MAX = 50_000
_PLAIN = frozenset((str, int, float, bool, list, tuple, dict))
_SERVERS = ("a2a.server.", "fasta2a.task_manager", "fasta2a.storage", "langgraph_api.", "langgraph_runtime")
"""The modules that name an A2A server's own tasks and contexts. A second task must not get the same id."""
_SCHEDULERS = ("asyncio.", "concurrent.", "threading", "anyio.", "multiprocessing.", "runpy")
_INLINED = ("<listcomp>", "<setcomp>", "<dictcomp>")
"""From Python 3.12, these have no frame of their own."""
_UNSTABLE = r"[0-9a-fA-F]{8}(-?[0-9a-fA-F]{4}){3}-?[0-9a-fA-F]{12}|\d{4}-\d\d-\d\d|\d\d:\d\d[\d:.]*|\d{10}[\d.]*"

stored_tasks: dict[str, None] = {}
"""The ids of the tasks that the A2A SDK has lately found in its database."""
replaced_tasks: set[str] = set()
"""Those that a re-run has been given, and has not saved yet."""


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
    sites = lazy.sites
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


class _Snapshot:
    """A frame with its plain variables as they were, and with its nearest callers."""

    def __init__(self, frame: Any, depth: int = 2 * FRAMES_MAX) -> None:
        self.f_code, self.f_lasti, self.f_lineno = frame.f_code, frame.f_lasti, frame.f_lineno
        self.f_globals, variables = frame.f_globals, locals_of(frame)
        self.f_locals = {name: _copy(each) for name, each in variables.items() if type(each) in _PLAIN}
        # No caller of a function with a flag or a word among its arguments is part of a key.
        arguments = map(self.f_locals.get, self.f_code.co_varnames[: self.f_code.co_argcount])
        is_last = any(type(each) is bool or (type(each) is str and each.isalpha()) for each in arguments)
        back = frame.f_back
        is_last |= bool(back and _is_library(back) and not _is_library(frame))
        self.f_back = _Snapshot(back, depth - 1) if back and depth > 1 and not is_last else None


def _is_library(frame: Any) -> bool:
    return "-packages/" in frame.f_code.co_filename


def _copy(value: Any, depth: int = 2) -> object:
    """Returns a copy of as much of a value as ``stable`` reads."""
    if type(value) not in (list, tuple, dict):
        return value if type(value) in _PLAIN else None
    if not depth or len(value) > 16:
        return None
    return [_copy(each, depth - 1) for each in (value.values() if type(value) is dict else value)]


def _directory() -> str:
    try:
        return posix.getcwd().rstrip("/")
    except OSError:
        return ""


def name_pending(run: runs.Run) -> None:
    """Gives their keys to the ids that have none yet."""
    with runs.lock:
        pending, run.unnamed = run.unnamed, []
        for new, frame, directory in pending:
            for key in reversed(_of_process(run, _keys(run, frame, directory))):
                run.remember(run.ids, key, new)


def _of_process(run: runs.Run, keys: list[str]) -> list[str]:
    """Returns keys with the name of a child process. Several processes of one command have the same scope."""
    draws = run.draws() if run.scope else None
    return keys if draws is None else [f"{each}@{draws.process}" for each in keys]


def scope_of_process(run: runs.Run) -> str:
    """Returns the names of a child's start and its arguments: as they are, and without the working directory."""
    import re

    words = getattr(sys, "orig_argv", ["", *sys.argv])[1:] if run.is_command else []
    words = [re.sub(r"/tmp/\S+", "", each) for each in words]  # noqa: S108 - a temporary name is new in each run
    parts = zip(run.scope.split("_"), ("", _directory()))
    return "-".join(digest([part, [stable(each, directory) for each in words]])[:12] for part, directory in parts)


def places(frame: Any, kind: str) -> list[str]:
    """Returns the names of the code in a frame: with the values of its variables, and without them."""
    sites: list[Any] = _sites([*islice(_callers(frame), 2 * FRAMES_MAX)], _directory())
    code = frame.f_code
    # Without the source, these are the only loop variables that are known.
    items = [*map(stable, map(locals_of(frame).get, code.co_varnames))] if code.co_name == "<genexpr>" else []
    return [digest([kind, sites, items])[:12], digest([kind, [each[0] for each in sites[:1]]])[:10]]


def next_keys(run: runs.Run) -> list[str]:
    """Returns the keys of the calling code; see ``_keys``."""
    return _keys(run, caller(), _directory())


def next_scope(run: runs.Run) -> str:
    """Returns the scope of a child process. A tool command finds it without reading its source, which is slow."""
    if not runs.IS_COMMAND:
        return "_".join(next_keys(run))
    frames = [(each.f_code.co_name, _arguments(each)) for each in islice(_callers(caller()), FRAMES_MAX)]
    with runs.lock:
        place = digest(frames)
        count = run.counters[place] = run.counters.get(place, -1) + 1
    return "_".join(f"{digest([each, place])}-{count}" for each in (run.scope or "__").split("_"))


def _keys(run: runs.Run, frame: Any, directory: str) -> list[str]:
    """Returns the keys of some code: where it is, with which values, and how often it has been there.

    The first key has the values as they are, and the second has them without the working directory: a path may
    come from a replayed answer or from today's checkout. The third, by line numbers, is that of older hooks.
    """
    frames = [*islice(_callers(frame), 2 * FRAMES_MAX)]
    lines = [
        (each.f_code.co_filename.rpartition("/")[2], each.f_code.co_name, each.f_lineno, _arguments(each))
        for each in frames[:FRAMES_MAX]
    ]
    exact, moved, old = run.scope.split("_") if run.scope else ("", "", "")
    places = [
        BY_SITE + digest([exact, *_sites(frames, "")]),
        BY_SITE + digest([moved, *_sites(frames, directory)]),
        digest([old, *lines]),
    ]
    with runs.lock:
        run.counters.update({each: run.counters.get(each, -1) + 1 for each in places})
        return [f"{each}-{run.counters[each]}" for each in places]


def _server_id(run: runs.Run, frame: Any, new: str) -> str:
    """Returns the id for an A2A server. The sidecar offers an earlier run's, as ``stored`` if the agent has it.

    That says nothing about the ids of LangGraph's server, whose runs and threads are stored apart from its tasks.
    """
    places = [(each.f_code.co_name, each.f_lineno - each.f_code.co_firstlineno) for each in (frame, frame.f_back)]
    if (key := f"a2a:{digest(places)}") in run.server_ids:
        return new
    old = (run.recorded or {}).get(key, new)
    stored = {each for name, each in (run.recorded or {}).items() if name.startswith("stored a2a:")}
    if not stored.isdisjoint(stored_tasks.copy()):  # the store is one in which the hook can hide the old task
        old = (run.recorded or {}).get(f"stored {key}", old)
    is_in_use = old != new and any(old in each.texts for each in runs.known())
    if old in stored_tasks and not is_in_use:
        replaced_tasks.add(old)
    return run.server_ids.setdefault(key, new if is_in_use else old)


def replayed(run: runs.Run, new: str) -> str:
    """Returns the id that ``uuid4`` gives to the calling code. A library too gets those that were in calls."""
    frame = caller()
    module, function = (str(frame.f_globals.get("__name__")), frame.f_code.co_name) if frame else ("", "")
    if module.startswith(_SERVERS) or (module.startswith("a2a.") and function.startswith("new_task")):
        new = new if module.startswith("langgraph") else _server_id(run, frame, new)
        for text in (new, new.replace("-", "")):
            run.remember(run.texts, text, "")
        return new
    asker, origin, _ = askers.of_value(frame)
    draws: Any = None if origin is askers.HOOK else run.draws()
    is_own = draws is not None and origin is askers.AGENT
    if runs.IS_COMMAND and not run.rerun and frame is not None:
        if is_own:
            draws.own_id(asker, "uuid4", new)
        # Keys are costly, and a test suite sends its ids to no recorded server. They are made at the first call.
        entry = new, _Snapshot(frame), _directory()
        with runs.lock:
            run.unnamed.append(entry)
        if len(run.unnamed) >= UNNAMED_MAX:
            name_pending(run)
        return new
    keys = next_keys(run)
    if run.rerun and run.recorded is None:  # in a child process
        run.fetch_ids()
    keys, older = _of_process(run, keys), keys
    with runs.lock:
        found = ((run.recorded or {}).get(each) for each in (*keys, *older))
        chosen = next((each for each in found if each and each not in run.given), new)
        if chosen != new:
            run.given.add(chosen)
    if is_own:
        chosen = draws.own_id(asker, "uuid4", chosen, is_given=chosen != new)
        run.remember(run.own_ids, chosen, None)
    elif draws is not None and chosen == new:  # it may have been in a question
        _, asked = draws.earlier(" ".join(keys[:2])) or ("", new)
        if asked != new and asked not in run.given:
            run.given.add(chosen := asked)
    for key in reversed(keys):
        run.remember(run.ids, key, chosen)
    return chosen


def is_mocked() -> bool:
    """Whether a test has replaced the source of randomness. It then expects its own ids."""
    return getattr(os.urandom, "_original", os.urandom) is not runs.ORIGINALS[0]


def cover_generators(owner: Any, *names: str) -> None:
    """Replays the ids of functions that return a text, or an object that can be made from its text."""

    def generate(original: Function, /, *args: Any, **kwargs: Any) -> Any:
        new = original(*args, **kwargs)
        if (run := runs.current()) is not None and type(new) not in (int, bytes) and not is_mocked():
            with _harmless:
                given = [each for each in (*args, *kwargs.values()) if type(each) in _PLAIN]
                kind = original.__name__ + (digest(given) if given else "")
                if (text := lazy.draws.drawn_id(run, _caller_of_patch(), kind, str(new))) != str(new):
                    return type(new)(text)
        return new

    for name in names:
        if hasattr(owner, name):
            wrap(owner, name)(generate)


def cover_constructor(kind: Any, argument_of: Function) -> None:
    """Replays the ids that a class makes without arguments. ``argument_of`` turns a text into its argument."""

    @wrap(kind, "__init__")
    def create(original: Function, made: Any, /, *args: Any, **kwargs: Any) -> None:
        original(made, *args, **kwargs)
        if not (args or kwargs) and (run := runs.current()) is not None and not is_mocked():
            with _harmless:
                if (text := lazy.draws.drawn_id(run, _caller_of_patch(), kind.__name__, str(made))) != str(made):
                    original(made, argument_of(text))


def _caller_of_patch() -> Any:
    """Returns the frame above a replacement and its wrapper. In a nested one, it leads to the hook."""
    return sys._getframe(2).f_back
