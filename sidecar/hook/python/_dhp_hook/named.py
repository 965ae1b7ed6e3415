"""Records the functions that ``--record-function`` names, as ``@recorded`` directly above their ``def`` would.

A framework keeps the function that it has decorated, so replacing a module's attribute would not do. Instead the
function's code is replaced with a *trampoline*: code with the same parameters and closure that calls ``_Target``.
A module's code is changed before it runs. A script is not imported, so its functions are changed at its first
request.
"""

from __future__ import annotations

import gc
import os
import sys
from _thread import RLock
from importlib.machinery import SourceFileLoader
from types import CodeType, FunctionType

from . import runs, system, variables
from .lazy import TYPE_CHECKING, Any, Function, Iterator, Lazy
from .patching import Harmless, log_once, original_code, wrap

if TYPE_CHECKING:
    from . import functions, proxy
else:
    functions = Lazy("functions")
    proxy = Lazy("proxy")

OPTIMIZED, VARARGS, VARKEYWORDS, COROUTINE, GENERATORS = 0x1, 0x4, 0x8, 0x80, 0x220
"""Flags of a code object. A class's body is not optimized."""
_TRAMPOLINE = """
def enclosing({free}):
    {define} trampoline({parameters}): {doc!r}; return {wait} b"target".call(lambda: ({free}), ({values}))
"""
_PLAIN = (str, bytes, int, float)
harmless = Harmless("a function of --record-function may not be recorded")


class Name:
    """One item of the option. ``place`` is a module or the end of a file's path."""

    def __init__(self, place: str, name: str, repeatable: bool, ignore: list[str]) -> None:
        self.place, self.name, self.repeatable, self.ignore = place, name, repeatable, tuple(ignore)
        self.path = place.removesuffix(".py") if place.endswith(".py") else place.replace(".", "/")
        self.is_found = False

    def is_in(self, module: str, file: str) -> bool:
        """Whether it names a module. A script, or a module that has a random name, is known by its file."""
        is_by_file = self.place.endswith(".py") or not is_named_after(module, file)
        return module == self.place or (is_by_file and _ends_with(file, self.path))

    def fits(self, code: CodeType) -> bool:
        """Whether the function that it names can be recorded. Logs why not."""
        self.is_found = True
        if code.co_flags & GENERATORS:
            self.log("is not recorded, because it is a generator; name a function that returns its result")
            return False
        known = sorted({*parameters(code), *code.co_freevars})
        for each in sorted({*self.ignore} - {*known, "self"}):
            self.log(f"cannot ignore {each}, because the function has only: {', '.join(known)}")
        return True

    def log(self, predicate: str) -> None:
        log_once(f"--record-function {self.place}:{self.name} {predicate}")


_names = [Name(*each) for each in variables.parse(variables.HOOK["DHP_HOOK_FUNCTIONS"] or "[]")]
_targets: list[_Target] = []
_has_checked: list[bool] = []
_lock = RLock()


def _ends_with(file: str, path: str) -> bool:
    stem = "/" + system.abspath(file).removesuffix(".py").removesuffix("/__init__")
    return stem.endswith(f"/{path}")


def is_named_after(module: str, file: str) -> bool:
    """Whether a module has the name under which its file is imported."""
    return _ends_with(file, module.replace(".", "/"))


def parameters(code: CodeType) -> tuple[str, ...]:
    """Returns the names of the positional parameters, the keyword-only ones, and those with stars."""
    starred = bool(code.co_flags & VARARGS) + bool(code.co_flags & VARKEYWORDS)
    return code.co_varnames[: code.co_argcount + code.co_kwonlyargcount + starred]


def definitions(code: CodeType, prefix: str = "") -> Iterator[tuple[str, CodeType]]:
    """Yields the functions that some code defines, at any depth, with their names."""
    for each in code.co_consts:
        if type(each) is CodeType:
            if _is_def(each):
                yield prefix + each.co_name, each
            yield from definitions(each, _inner_prefix(prefix, each))


def _is_def(code: CodeType) -> bool:
    return bool(code.co_flags & OPTIMIZED) and code.co_name.isidentifier()


def _inner_prefix(prefix: str, code: CodeType) -> str:
    return f"{prefix}{code.co_name}." if code.co_name.isidentifier() else prefix


def source_of(file: str) -> CodeType:
    """Compiles a file without running it."""
    return compile(system.read(file), file, "exec", dont_inherit=True)


class _Target:
    """Takes the calls of one trampoline."""

    def __init__(self, code: CodeType, qualified: str, name: Name) -> None:
        self._code, self._qualified, self._name = _noted(code.replace(), code), qualified, name
        self._defaults: dict[str, Any] = {}
        self._annotations: dict[str, Any] | None = None
        self.trampoline = _trampoline(code, self)
        _targets.append(self)

    def learn_signature(self) -> None:
        """Reads the annotations and defaults from a function that has the trampoline."""
        found = gc.get_referrers(self.trampoline) if self._annotations is None else []
        for function in [each for each in found if type(each) is FunctionType][:1]:
            if "<locals>" not in function.__qualname__:  # a nested function's defaults may hold its state
                names = reversed(self._code.co_varnames[: self._code.co_argcount])
                self._defaults = dict(zip(names, reversed(function.__defaults__ or ())))
                self._defaults.update(function.__kwdefaults__ or {})
            self._annotations = function.__annotations__

    def call(self, capture: Any, values: tuple[Any, ...]) -> Any:
        """Calls the original code through the sidecar. ``capture`` is a function with its globals and closure."""
        self.learn_signature()
        code, names = self._code, parameters(self._code)
        function = FunctionType(code, capture.__globals__, None, None, capture.__closure__)
        function.__qualname__, function.__annotations__ = self._qualified, self._annotations or {}
        positional, named = code.co_argcount, code.co_argcount + code.co_kwonlyargcount
        args = values[:positional] + (values[named] if code.co_flags & VARARGS else ())
        kwargs = dict(zip(names[positional:named], values[positional:named]))
        kwargs.update(values[-1] if code.co_flags & VARKEYWORDS else {})
        omitted = [name for name, value in zip(names, values) if self._is_default(name, value)]
        ignore = (*self._name.ignore, *omitted)
        recorded = functions.Recorded(function, repeatable=self._name.repeatable, ignore=ignore)
        return (recorded.call_async if code.co_flags & COROUTINE else recorded.call)(args, kwargs)

    def _is_default(self, name: str, value: object) -> bool:
        """A replay gives copies, so for a text or a number only its value may count."""
        default = self._defaults.get(name, self)
        return value is default or (type(value) in _PLAIN and type(value) is type(default) and value == default)


def _trampoline(code: CodeType, target: _Target) -> CodeType:
    names, is_async = parameters(code), code.co_flags & COROUTINE
    positional, named = code.co_argcount, code.co_argcount + code.co_kwonlyargcount
    listed = [*names[:positional]]
    if code.co_posonlyargcount:
        listed.insert(code.co_posonlyargcount, "/")
    listed += [f"*{names[named]}"] if code.co_flags & VARARGS else ["*"] * (named > positional)
    listed += [*names[positional:named], *([f"**{names[-1]}"] if code.co_flags & VARKEYWORDS else [])]
    has_doc = sys.version_info < (3, 14) or code.co_flags & 0x4000000
    source = _TRAMPOLINE.format(
        define="async def" if is_async else "def", wait="await" if is_async else "", parameters=", ".join(listed),
        free="".join(f"{each}," for each in code.co_freevars), values="".join(f"{each}," for each in names),
        doc=next((each for each in code.co_consts[:1] if has_doc and type(each) is str), None),
    )  # fmt: skip
    made = dict(definitions(compile(source, code.co_filename, "exec", dont_inherit=True)))["enclosing.trampoline"]
    if made.co_freevars != code.co_freevars:
        raise TypeError("the closure has another order")
    constants = tuple(target if type(each) is bytes else each for each in made.co_consts)
    more: dict[str, Any] = {"co_qualname": code.co_qualname} if hasattr(code, "co_qualname") else {}
    return made.replace(co_consts=constants, co_name=code.co_name, co_firstlineno=code.co_firstlineno, **more)


def _changed(code: CodeType, qualified: str, names: list[Name]) -> CodeType:
    """Returns code with trampolines for the named functions, which may be that code itself or nested in it."""
    if id(code) in original_code:
        return code
    own = qualified.replace("<locals>.", "")
    prefix = qualified and qualified + (".<locals>." if code.co_flags & OPTIMIZED else ".")
    constants = [
        _changed(each, _inner_prefix(prefix, each).removesuffix(".").removesuffix(".<locals>"), names)
        if type(each) is CodeType else each
        for each in code.co_consts
    ]  # fmt: skip
    if any(new is not old for new, old in zip(constants, code.co_consts)):
        code = _noted(code.replace(co_consts=tuple(constants)), code)
    name = next((each for each in names if each.name == own and _is_def(code)), None)
    return _noted(_Target(code, qualified, name).trampoline, code) if name and name.fits(code) else code


def _noted(code: CodeType, original: CodeType) -> CodeType:
    original_code[id(code)] = code, original_code.get(id(original), (original,))[-1]
    return code


def _live_functions() -> Iterator[tuple[Any, str, str]]:
    """Yields each function, with its module's name and its own. ``functools.wraps`` must not change either."""
    for function in [each for each in gc.get_objects() if type(each) is FunctionType]:
        code, qualified = function.__code__, function.__qualname__
        if qualified.rpartition(".")[2] != code.co_name:
            qualified = code.co_name
        yield function, str(function.__globals__.get("__name__")), getattr(code, "co_qualname", qualified)


def _change_live_functions() -> None:
    """Covers the code that was not imported from a source file."""
    by_file: dict[tuple[str, str], list[Name]] = {}
    changed: dict[int, CodeType] = {}
    for function, module, qualified in _live_functions():
        code = function.__code__
        if (place := (module, code.co_filename)) not in by_file:
            by_file[place] = [each for each in _names if each.is_in(*place)]
        if by_file[place]:
            changed[id(code)] = changed.get(id(code)) or _changed(code, qualified, by_file[place])
            function.__code__ = changed[id(code)]


def _file_of(name: Name) -> str:
    """Returns the file that a name's module would be imported from, or "". Nothing is imported."""
    from importlib.util import find_spec

    roots, top = ["", *map(str, sys.path)], name.path.partition("/")[0]
    if top.isidentifier() and top not in sys.modules and (spec := find_spec(top)) is not None:
        roots += map(os.path.dirname, spec.submodule_search_locations or [spec.origin or ""])
    roots += map(os.path.dirname, getattr(sys.modules.get(top), "__path__", ()))
    files = (os.path.join(root, name.path + end) for root in roots for end in (".py", "/__init__.py"))
    return next(filter(system.isfile, files), "")


def _check(name: Name) -> None:
    """Logs a name that matches nothing, with the names that may be meant."""
    from difflib import get_close_matches

    defined = dict(definitions(source_of(file))) if (file := _file_of(name)) else {}
    if name.name in defined:
        name.fits(defined[name.name])
        name.is_found = False  # until its module is loaded
        return
    candidates = {(name.place, each) for each in defined}
    for function, module, qualified in _live_functions():
        file, own = function.__code__.co_filename, qualified.replace("<locals>.", "")
        is_library = "-packages/" in file or file.startswith((os.path.dirname(os.__file__), "<"))
        if "<" not in own and not module.startswith(__package__) and (not is_library or own == name.name):
            candidates.add((place_of(module, file), own))
    last = get_close_matches(name.name.rpartition(".")[2], {own.rpartition(".")[2] for _, own in candidates})
    similar = [f"{place}:{own}" for place, own in candidates if own.rpartition(".")[2] in last]
    near = get_close_matches(f"{name.place}:{name.name}", similar, cutoff=0)
    name.log("matches no function, so it records nothing" + f"; did you mean {' or '.join(near)}?" * bool(near))


def place_of(module: str, file: str) -> str:
    """Returns the first part of the option's item for a module."""
    if module != "__main__" and is_named_after(module, file):
        return module
    return "/".join(system.abspath(file).split("/")[-2 if file.endswith("/__init__.py") else -1 :])


def _at_request() -> None:
    """A server's first request is the sidecar's, for the card. Others wait until the functions are changed."""
    with harmless, _lock:
        if not _has_checked:
            _has_checked.append(True)
            _change_live_functions()
            for name in [each for each in _names if not each.is_found]:
                with harmless:
                    _check(name)
            proxy.notify("note", "functions", "checked")


def _at_first_message() -> None:
    """A script may define functions after its server has begun."""
    with harmless, _lock:
        if not all(each.is_found for each in _names):
            _change_live_functions()


def install() -> None:
    """Begins to record the named functions."""

    @wrap(SourceFileLoader, "get_code")
    def get_code(original: Function, loader: Any, fullname: str) -> Any:
        code = original(loader, fullname)
        with harmless:
            if code is not None and (names := [each for each in _names if each.is_in(fullname, code.co_filename)]):
                return _changed(code, "", names)
        return code

    @wrap(gc, "freeze")
    def freeze(original: Function) -> None:  # it hides all present objects from ``gc``
        with harmless:
            _change_live_functions()
            for target in _targets:
                target.learn_signature()
        original()

    runs.at_request.append(_at_request)
    runs.at_first_message.append(_at_first_message)
