"""Finds the agent's own function behind an unrecorded use, for ``show`` to suggest with ``--record-function``.

A replay skips a recorded function. So the function must leave no page, browser or transaction for a later one,
and must not end one that an earlier one began. That is judged by the names and texts in its code, and by its
arguments. In doubt nothing is suggested.
"""

from __future__ import annotations

import inspect
import re
import sys
from types import CodeType

from . import functions, named
from .drawn import askers
from .lazy import Any, Iterable, Iterator
from .patching import Harmless, locals_of
from .uses.reports import LEFT_OPEN, remember

CALLERS_MAX = 2
"""How far the search goes beyond the function that made the use."""

_OPENS = {"connect", "connection", "Connection", "create_connection", "create_pool", "get_connection", "acquire"}
_WORKS = {"execute", "executemany", "callproc", "send", "sendall", "write", "goto"}
_BEGINS = {"begin", "start_transaction"}
_CHANGES = {"execute", "executemany", "callproc", "flush"}
_COMMITS = {"commit", "commit_transaction"}
_ENDS = {*_COMMITS, "rollback", "abort_transaction"}
_PAGES = {"new_page", "new_context", "launch", "launch_persistent_context"}
_OWN_BROWSER = {"sync_playwright", "async_playwright"}
_READ = re.compile(r"(?is)\s*(select|show|describe)\s(?!.*\bfor\s+(update|share)\b)")
_WRITE = re.compile(
    r"(?is)\s*(insert|replace|delete|update|merge|call|begin|start|lock)\b|.*\bfor\s+(update|share)\b"
)
_HANDLE = re.compile(r"Page|Frame|Locator|BrowserContext|Cursor|Connection|Session|Transaction|^socket$")
_KEEPS = ("RETURN_VALUE", "STORE_GLOBAL", "STORE_DEREF", "BUILD_")
_SERVERS = ("a2a", "aiohttp", "fasta2a", "fastapi", "flask", "http", "python_a2a", "socketserver", "starlette")
_judged: dict[tuple[object, ...], str] = {}
harmless = Harmless("show may suggest no function")


def function_at_work() -> str:
    """Returns the option's item for the calling code, or ``LEFT_OPEN``, or "" if no function fits."""
    with harmless:
        frames = _own_frames()
        if (found := _judged.get(key := tuple((each.f_code, each.f_lasti) for each in frames))) is None:
            remember(_judged, key, found := _choose(frames))
        return found
    return ""


def _own_frames() -> list[Any]:
    """Returns the agent's innermost frame and its direct callers, without comprehensions and lambdas."""
    frame, origin, _ = askers.of(sys._getframe())
    while frame is not None and origin is not askers.AGENT:
        frame, origin, _ = askers.of(frame.f_back)
    found: list[Any] = []
    while origin is askers.AGENT and frame.f_code.co_name != "<module>" and len(found) <= CALLERS_MAX:
        found += [frame] * frame.f_code.co_name.isidentifier()
        frame, origin, _ = askers.of(frame.f_back)
    return found


def _choose(frames: list[Any]) -> str:
    """Returns the innermost function that does a whole piece of work, together with those that it has called."""
    codes: list[CodeType] = []
    held: list[object] = []
    verdict = ""
    for frame in frames:
        code, scope = frame.f_code, locals_of(frame)
        given = {name: scope.get(name) for name in (*named.parameters(code), *code.co_freevars)}
        codes += [code, *(each for _, each in named.definitions(code))]
        held += [*scope.values(), *map(frame.f_globals.get, code.co_names)]
        names = {name for each in codes for name in each.co_names}
        texts = [*_texts(each.co_consts for each in codes), *_texts(map(frame.f_globals.get, names))]
        if _is_handler(frame, given.values()):
            return LEFT_OPEN if _shares_state(names, texts, held) else verdict
        if _shares_state(names, texts, held) or any(map(_is_handle, given.values())) or _keeps_handle(frame):
            verdict = LEFT_OPEN
        elif not (code.co_flags & named.GENERATORS or _only_opens(code, names)):
            return _item(frame, given)
    return verdict


def _texts(constants: Iterable[object]) -> Iterator[str]:
    for each in constants:
        yield from _texts(each) if type(each) is tuple else [each] if type(each) is str else ()


def _is_handler(frame: Any, given: Iterable[object]) -> bool:
    """Whether a function is a task's executor or a request's handler, which must run again."""
    classes = [each for value in given for each in type(value).__mro__]
    modules = [
        str(frame.f_back and frame.f_back.f_globals.get("__name__")),
        *(each.__module__ for each in classes),
    ]
    return any(each.partition(".")[0] in _SERVERS for each in modules)


def _is_handle(value: object) -> bool:
    """Whether a value is a library's page, connection or transaction."""
    is_own = inspect.isclass(value) or functions.is_context(value)
    return not is_own and any(_HANDLE.search(each.__name__) for each in type(value).__mro__)


def _only_opens(code: CodeType, names: set[str]) -> bool:
    is_factory = re.search(r"(?i)(^|_)(init|connect|conn|connection|client|db|pool|channel)_*$", code.co_name)
    return bool(is_factory or (names & _OPENS and not names & (_WORKS | {"close"})))


def _shares_state(names: set[str], texts: list[str], held: list[object]) -> bool:
    """Whether some code leaves a page or a transaction open, or uses one that it has not opened."""
    if "goto" in names or names & _PAGES:
        return not (names & _PAGES and ("close" in names or (names & _OWN_BROWSER and "start" not in names)))
    if names & _ENDS:
        return not (names & _COMMITS and names & {*_BEGINS, *_CHANGES, "add"})
    if names & _BEGINS:
        return True
    is_read = any(map(_READ.match, texts)) and not any(map(_WRITE.match, texts))
    modes = (inspect.getattr_static(each, "autocommit_mode", None) for each in held)
    return bool(names & _CHANGES) and not (is_read or any(each is True for each in modes))


def _keeps_handle(frame: Any) -> bool:
    """Whether a function returns one of its pages or connections, or stores one in a variable outside it."""
    from dis import get_instructions

    scope, steps = locals_of(frame), [*get_instructions(frame.f_code)]
    handles = {name for name, value in scope.items() if _is_handle(value)}
    for step, after in zip(steps, steps[1:]):
        loaded = step.argval[-1:] if type(step.argval) is tuple else (step.argval,)
        is_handle = step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")) and handles.intersection(loaded)
        if is_handle and after.opname.startswith(_KEEPS):
            return True
    return False


def _item(frame: Any, given: dict[str, Any]) -> str:
    """Returns a function's item. It ignores the values that a re-run could not recognize, such as a client."""
    code, spec = frame.f_code, frame.f_globals.get("__spec__")
    defined = named.definitions(named.source_of(code.co_filename)) if not hasattr(code, "co_qualname") else ()
    name = getattr(code, "co_qualname", "").replace("<locals>.", "") or next(
        own for own, each in defined if (each.co_name, each.co_firstlineno) == (code.co_name, code.co_firstlineno)
    )
    place = named.place_of(str(getattr(spec, "name", frame.f_globals.get("__name__"))), code.co_filename)
    ignored = [each for each, value in given.items() if not functions.is_recognizable(value)]
    return f"{place}:{name}" + f":ignore={'+'.join(ignored)}" * bool(ignored)
