"""Evicts a re-run's old answers from the agent's caches, before a task's first run could take them for new."""

import gc
import sys
from functools import partial
from opcode import opname

from .. import runs
from ..lazy import Any, Callable
from ..patching import Harmless, locals_of
from . import askers

_harmless = Harmless("a cache may keep a replayed answer")
_evictions: "dict[object, tuple[Any, Callable[[], object]]]" = {}
"""By cache or entry: the frame that computes the value, and the function that evicts it."""


def note_read(run: Any, request: str) -> None:
    """Notes the caches in which the calling functions may keep the answer to a read."""
    frame: Any = sys._getframe() if run.rerun else None
    with _harmless:
        while frame is not None:
            if askers.of(frame)[:2] == (frame, askers.AGENT):
                _note_function(frame, request, run.is_rehearsal)
            frame = frame.f_back


def _note_function(frame: Any, request: str, is_rehearsal: bool) -> None:
    """A cache is the function's decorator, or a dict in which it maps what the request names to a value.

    An interrupted task may still need its dicts, so for it only one that is named as a cache counts.
    """
    code, variables = frame.f_code, locals_of(frame)
    owner = variables.get("self")
    visible = {**frame.f_globals, **vars(type(owner)), **getattr(owner, "__dict__", {})}
    cached: Any = visible.get(code.co_name)
    if callable(cached) and hasattr(cached, "cache_clear"):
        note_entry(id(cached), lambda: _holds_only_data(cached, owner) and cached.cache_clear(), frame)
    keys = [value for value in variables.values() if type(value) is str and value and value in request]
    constants = [value for value in code.co_consts if type(value) is str]
    is_unary = code.co_argcount - (owner is not None) == 1
    for name in code.co_names:
        table, is_named = visible.get(name), "cache" in name.lower()
        if isinstance(table, dict) and (is_named or (is_unary and is_rehearsal)):
            for key in (key for key in constants if is_named and key not in table):
                note_entry((id(table), key), partial(_remove_numbers, table, key), frame)
            for key in (key for key in keys if key not in table):
                note_entry((id(table), key), partial(_remove, table, key, is_named), frame)
            if is_named and not table:
                note_entry(id(table), partial(_clear_numbers, table), frame)


def _remove(table: "dict[str, object]", key: str, is_named_cache: bool) -> None:
    """Another dict's value may be a conversation's state, unless it is a plain number."""
    if is_named_cache or _is_number(table.get(key)):
        table.pop(key, None)


def _remove_numbers(table: "dict[str, object]", key: str) -> None:
    """A fixed key may have a price or a price list. Any other value may hold the conversations' state."""
    value = table.get(key)
    if all(map(_is_number, [*value.values()] if isinstance(value, dict) else [value])):
        table.pop(key, None)


def _clear_numbers(table: "dict[str, object]") -> None:
    """One answer may fill a whole cache, as a price list does."""
    if all(map(_is_number, [*table.values()])):
        table.clear()


def _is_number(value: object) -> bool:
    return type(value).__name__ in ("int", "float", "Decimal")


def _holds_only_data(cached: Any, owner: object) -> bool:
    """``functools`` also keeps singletons, such as an agent with its conversations. Those must stay."""
    if type(cached).__module__ != "functools":
        return True
    pending, seen = gc.get_referents(cached), {id(owner), id(vars(cached))}
    while pending:
        if id(item := pending.pop()) in seen or isinstance(item, type) or hasattr(item, "__code__"):
            continue
        seen.add(id(item))
        if isinstance(item, (dict, list, tuple)):
            pending += gc.get_referents(item)
        elif hasattr(item, "__dict__"):
            return False
    return True


def note_entry(name: object, remove: "Callable[[], object]", frame: Any = None) -> None:
    """Has an entry evicted, once the function in a frame has returned."""
    _evictions[name] = frame, remove


def evict(run: "runs.Run | None") -> None:
    """Carries out the evictions if a first run is about to go on. A re-run uses a cache as it did before."""
    for name, (frame, remove) in [*_evictions.items()] if run is not None and not run.rerun else ():
        if frame is None or opname[frame.f_code.co_code[frame.f_lasti]].startswith("RETURN_"):
            with _harmless:
                remove()
            _evictions.pop(name, None)
