"""Replays the ids that a run makes, by the keys of the places where it makes them."""

from __future__ import annotations

import os
import sys

from .. import runs
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import Harmless, caller, wrap
from . import askers

if TYPE_CHECKING:
    from . import draws, keys
else:
    draws = Lazy("drawn.draws")
    keys = Lazy("drawn.keys")

harmless = Harmless("an id cannot be replayed")
UNNAMED_MAX = 50_000
_SERVERS = ("a2a.server.", "fasta2a.task_manager", "fasta2a.storage", "langgraph_api.", "langgraph_runtime")
"""The modules that name an A2A server's own tasks and contexts. A second task must not get the same id."""

stored_tasks: dict[str, None] = {}
"""The ids of the tasks that the A2A SDK has lately found in its database."""
replaced_tasks: set[str] = set()
"""The ids of the stored tasks that a re-run has been given, and has not saved yet."""


def name_pending(run: runs.Run) -> None:
    """Gives their keys to the ids that have none yet."""
    with runs.lock:
        pending, run.unnamed = run.unnamed, []
        for new, frame, directory in pending:
            for key in reversed(_of_process(run, keys.keys_at(run, frame, directory))):
                run.remember(run.ids, key, new)


def _of_process(run: runs.Run, names: list[str]) -> list[str]:
    """Returns keys with the name of a child process. Several processes of one command have the same scope."""
    drawn = draws.of(run) if run.scope else None
    return names if drawn is None else [f"{each}@{drawn.process}" for each in names]


def _server_id(run: runs.Run, frame: Any, new: str) -> str:
    """Returns the id for an A2A server. The sidecar offers an earlier run's, as ``stored`` if the agent has it.

    That says nothing about the ids of LangGraph's server, whose runs and threads are stored apart from its tasks.
    """
    places = [(each.f_code.co_name, each.f_lineno - each.f_code.co_firstlineno) for each in (frame, frame.f_back)]
    if (key := f"a2a:{keys.digest(places)}") in run.server_ids:
        return new
    old = (run.recorded or {}).get(key, new)
    stored = {each for name, each in (run.recorded or {}).items() if name.startswith("stored a2a:")}
    if not stored.isdisjoint(stored_tasks.copy()):  # the store is one in which the hook can hide the old task
        old = (run.recorded or {}).get(f"stored {key}", old)
    is_in_use = old != new and any(old in each.texts for each in runs.known())
    if old in stored_tasks and not is_in_use:
        replaced_tasks.add(old)
    return run.server_ids.setdefault(key, new if is_in_use else old)


def _recorded_id(run: runs.Run, names: list[str], new: str) -> str:
    """Returns the first id under these keys that the run has not been given yet, or else the new one."""
    with runs.lock:
        for found in map((run.recorded or {}).get, names):
            if found and found not in run.given:
                run.given.add(found)
                return found
    return new


def replayed(run: runs.Run, new: str) -> str:
    """Returns the id that ``uuid4`` gives to the calling code. A library too gets those that were in calls."""
    frame = caller(own=3)  # this function, the replacement and its wrapper
    module = str(frame.f_globals.get("__name__")) if frame else ""
    if module.startswith(_SERVERS) or (module.startswith("a2a.") and frame.f_code.co_name.startswith("new_task")):
        new = new if module.startswith("langgraph") else _server_id(run, frame, new)
        for text in (new, new.replace("-", "")):
            run.remember(run.texts, text, "")
        return new
    asker, origin, _ = askers.of_value(frame)
    drawn: Any = None if origin is askers.HOOK else draws.of(run)
    is_own = drawn is not None and origin is askers.AGENT
    if runs.IS_COMMAND and not run.rerun and frame is not None:
        if is_own:
            drawn.own_id(asker, "uuid4", new)
        # Keys are costly, and a test suite sends its ids to no recorded server. They are made at the first call.
        entry = new, keys.Snapshot(frame), keys.working_directory()
        with runs.lock:
            run.unnamed.append(entry)
        if len(run.unnamed) >= UNNAMED_MAX:
            name_pending(run)
        return new
    by_site = keys.keys_at(run, frame, keys.working_directory())
    if run.rerun and run.recorded is None:  # in a child process
        draws.fetch_ids(run)
    names = _of_process(run, by_site)
    chosen = _recorded_id(run, [*names, *by_site], new) if run.recorded else new
    if is_own:
        chosen = drawn.own_id(asker, "uuid4", chosen, is_given=chosen != new)
        run.remember(run.own_ids, chosen, None)
    elif drawn is not None and chosen == new:  # it may have been in a question
        _, asked = drawn.earlier(" ".join(names[:2])) or ("", new)
        if asked != new and asked not in run.given:
            run.given.add(chosen := asked)
    for key in names[:1] if names[0] == names[1] else reversed(names):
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
            with harmless:
                given = [each for each in (*args, *kwargs.values()) if type(each) in keys.PLAIN]
                kind = original.__name__ + (keys.digest(given) if given else "")
                if (text := draws.drawn_id(run, _caller_of_patch(), kind, str(new))) != str(new):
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
            with harmless:
                if (text := draws.drawn_id(run, _caller_of_patch(), kind.__name__, str(made))) != str(made):
                    original(made, argument_of(text))


def _caller_of_patch() -> Any:
    """Returns the frame above a replacement and its wrapper. In a nested one, it leads to the hook."""
    return sys._getframe(2).f_back
