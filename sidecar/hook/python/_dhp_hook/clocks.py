"""Notes the clock readings of a run and their renderings. Every function returns what it did before."""

import os
import sys

from . import runs
from .patching import StandIn, before_import, without_own_frames

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from .patching import Function

    Observer = Callable[[runs.Run, Any, tuple[Any, ...], dict[str, Any]], None]

_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep
_originals: "list[tuple[dict[str, Any], str, object]]" = []
_origins: "dict[str, str]" = {}
_work, _getframe = runs.work.get, sys._getframe


def _origin() -> str:
    """Returns whose code has called the patched function: the ``agent``'s, a ``library``'s or ``python``'s."""
    file = _getframe(3).f_code.co_filename
    if (origin := _origins.get(file)) is None:
        is_library = "site-packages" in file or "dist-packages" in file
        is_standard = file.startswith((_STANDARD_LIBRARY, "<frozen"))
        origin = _origins[file] = "library" if is_library else "python" if is_standard else "agent"
    return origin


def _note_text(run: runs.Run, text: str) -> None:
    if (text := text.strip()) not in run.texts:
        run.remember(run.texts, text, None)


def _reading(run: runs.Run, value: "Any", *_: "Any") -> None:
    run.remember(run.dates, id(value), value)
    # Serialisers written in C or Rust call none of the object's methods.
    if (isoformat := _ISOFORMAT.get(type(value))) or (isoformat := _isoformat_of(type(value))):
        _note_text(run, text := isoformat(value))
        if text.endswith("+00:00"):
            _note_text(run, text[:-6] + "Z")


_ISOFORMAT: "dict[type, Function]" = {}


def _isoformat_of(kind: type) -> "Function | None":
    return next(filter(None, map(_ISOFORMAT.get, kind.__mro__)), None)


def _derived(run: runs.Run, value: "Any", args: "tuple[Any, ...]", kwargs: "dict[str, Any]") -> None:
    if id(args[0]) in run.dates:
        _reading(run, value, args, kwargs)


def _replaced(run: runs.Run, value: "Any", args: "tuple[Any, ...]", kwargs: "dict[str, Any]") -> None:
    """A reading stays one when it is rounded or given a zone, but not when data replaces a field."""
    if len(args) == 1 and not any(each for name, each in kwargs.items() if name != "tzinfo"):
        _derived(run, value, args, kwargs)


def _rendered(run: runs.Run, text: str, args: "tuple[Any, ...]", _: object) -> None:
    if id(args[0]) in run.dates:
        _note_text(run, text)


def _seconds(run: runs.Run, value: float, *_: "Any") -> None:
    if (origin := _origin()) != "python":
        run.remember(run.seconds, value / 1e9 if type(value) is int else value, origin == "library")


def _timestamp(run: runs.Run, value: float, args: "tuple[Any, ...]", _: object) -> None:
    if id(args[0]) in run.dates and (origin := _origin()) != "python":
        run.remember(run.seconds, value, origin == "library")


def _is_now(run: runs.Run, seconds: "tuple[Any, ...]") -> bool:
    """Whether an optional number of seconds is absent, or is a reading."""
    return not seconds or seconds[0] is None or (type(seconds[0]) is float and seconds[0] in run.seconds)


def _observed(original: "Function", observer: "Observer") -> "Function":
    def call(*args: "Any", **kwargs: "Any") -> "Any":
        try:
            value = original(*args, **kwargs)
        except BaseException as error:
            without_own_frames(error)
            raise
        if (run := _work().run) is not None:
            try:  # noqa: SIM105
                observer(run, value, args, kwargs)
            except Exception:  # noqa: S110 - the reading counts as data, which at worst costs a review
                pass
        return value

    return call


def _replace(namespace: "dict[str, Any]", name: str, replacement: object) -> None:
    _originals.append((namespace, name, namespace[name]))
    namespace[name] = replacement


def _clear_method_cache() -> None:
    (getattr(sys, "_clear_internal_caches", None) or sys._clear_type_cache)()


def patch_time(module: "Any") -> None:
    """Covers the ``time`` module."""

    def split(run: runs.Run, value: "Any", args: "tuple[Any, ...]", _: object) -> None:
        if _is_now(run, args) and _origin() != "python":
            run.remember(run.dates, id(value), value)

    def ctime(run: runs.Run, text: str, args: "tuple[Any, ...]", _: object) -> None:
        if _is_now(run, args):
            _note_text(run, text)

    def asctime(run: runs.Run, text: str, args: "tuple[Any, ...]", _: object) -> None:
        if not args or id(args[0]) in run.dates:
            _note_text(run, text)

    observers: dict[str, Observer] = {
        "time": _seconds, "time_ns": _seconds, "localtime": split, "gmtime": split, "ctime": ctime,
        "asctime": asctime, "strftime": lambda run, text, args, _: asctime(run, text, args[1:], _),
    }  # fmt: skip
    before_import["_time_machine"] = _restore
    for name, observer in () if _is_left_alone() else observers.items():
        if type(original := getattr(module, name)) is type(len):
            _replace(vars(module), name, StandIn(original, _observed(original, observer)))


class _Method(StandIn):
    """Replaces a method of a class in ``datetime``. An object that is no reading gets the original."""

    __slots__ = ()

    def __get__(self, instance: "Any", owner: "Any" = None) -> "Any":
        if instance is None:
            return self
        bound = self._original.__get__(instance, owner)
        if (run := _work().run) is None or id(instance) not in run.dates:
            return bound
        return StandIn(bound, _Bound(self._call, instance))


class _Constructor(StandIn):
    """Replaces a class method in ``datetime``. Its ``_call`` is the observer."""

    __slots__ = ()

    def __get__(self, instance: "Any", owner: "Any" = None) -> "Any":
        bound, observer = self._original.__get__(instance, owner), self._call
        if bound.__name__ != "utcnow":
            return StandIn(bound, _observed(bound, observer))
        # Python warns of this one. With no frame of ours below it, the warning names the program's line.
        return StandIn(bound, map(_observed(lambda value: value, observer), iter(bound, None)).__next__)


_Bound: "Any" = type(runs.Run("").remember)


def patch_datetime(module: "Any") -> None:
    """Covers ``datetime``. Its classes stay the same objects: only entries of their dictionaries are replaced."""
    import gc

    is_native = type(vars(module.date).get("isoformat")) is type(str.join)
    if sys.implementation.name != "cpython" or not is_native or _is_left_alone():
        return

    def from_seconds(run: runs.Run, value: "Any", args: "tuple[Any, ...]", _: object) -> None:
        if args and _is_now(run, args):
            _reading(run, value)

    constructors: dict[str, Observer] = dict.fromkeys(("now", "utcnow", "today"), _reading)
    constructors["fromtimestamp"] = from_seconds
    if sys.version_info < (3, 12):  # later ones warn of it
        constructors["utcfromtimestamp"] = from_seconds
    methods: dict[str, Observer] = {"timestamp": _timestamp, "replace": _replaced}
    methods |= dict.fromkeys(("isoformat", "strftime", "ctime"), _rendered)  # str() and format() call these
    methods |= dict.fromkeys(("astimezone", "date", "time", "timetz", "timetuple"), _derived)
    for kind in (module.date, module.datetime, module.time):
        (namespace,) = gc.get_referents(vars(kind))
        _ISOFORMAT[kind] = namespace["isoformat"]
        for name in filter(namespace.__contains__, constructors):
            _replace(namespace, name, _Constructor(namespace[name], constructors[name]))
        for name in filter(namespace.__contains__, methods):
            _replace(namespace, name, _Method(namespace[name], _observed(namespace[name], methods[name])))
    _clear_method_cache()


def _is_left_alone() -> bool:
    return "time_machine" in sys.modules or "_time_machine" in sys.modules


def _restore() -> None:
    """Removes the patches. ``time_machine`` rewrites these functions in C, and would crash on ours."""
    while _originals:
        namespace, name, original = _originals.pop()
        namespace[name] = original
    _clear_method_cache()
