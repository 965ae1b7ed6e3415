"""Covers the wall clocks of ``datetime``."""

import sys

from .. import runs
from ..drawn import start
from ..drawn.clocks import (
    ISOFORMAT,
    clear_method_cache,
    derived,
    from_seconds,
    is_left_alone,
    note_reading,
    observed,
    rendered,
    replace_entry,
    replaced,
    timestamp,
    work,
)
from ..lazy import TYPE_CHECKING, Any
from ..patching import StandIn, identity

if TYPE_CHECKING:
    from ..drawn.clocks import Observer

_original_of, _call_of = (vars(StandIn)[slot].__get__ for slot in ("_original", "__call__"))
"""These read the slots without a call of ``__getattribute__``."""
_constructors: "dict[tuple[Any, type], StandIn]" = {}
"""The bound constructors of the native classes. A subclass is not kept alive."""


class _Method(StandIn):
    """Replaces a method of a class in ``datetime``. An object that is no reading gets the original."""

    __slots__ = ()

    def __get__(self, instance: Any, owner: Any = None) -> Any:
        if instance is None:
            return self
        bound, key = _original_of(self).__get__(instance, owner), identity(instance)
        if key in start.notes.dates or ((run := work().run) is not None and key in run.dates):
            return StandIn(bound, _Bound(_call_of(self), instance))
        return bound


class _Constructor(StandIn):
    """Replaces a class method in ``datetime``. Its ``__call__`` is the observer."""

    __slots__ = ()

    def __get__(self, instance: Any, owner: Any = None) -> Any:
        original, is_native = _original_of(self), type(owner) is type and owner in ISOFORMAT
        if is_native and (known := _constructors.get((original, owner))) is not None:
            return known
        bound, observer = original.__get__(instance, owner), _call_of(self)
        name = bound.__name__ if observer is note_reading else ""
        if name != "utcnow":
            made = StandIn(bound, observed(bound, observer, name, count=1))
            return _constructors.setdefault((original, owner), made) if is_native else made
        # Python warns of this one. With no frame of ours below it, the warning names the program's line.
        return StandIn(
            bound, map(observed(lambda value: value, observer, name, count=1), iter(bound, None)).__next__
        )


_Bound: Any = type(runs.Run("").remember)


def patch(module: Any) -> None:
    """Covers ``datetime``. Its classes stay the same objects: only entries of their dictionaries are replaced."""
    import gc

    is_native = type(vars(module.date).get("isoformat")) is type(str.join)
    if sys.implementation.name != "cpython" or not is_native or is_left_alone():
        return

    def converted(run: runs.Run, value: Any, args: "tuple[Any, ...]", _: object) -> None:
        if args and from_seconds(run, value, args):
            note_reading(run, value)

    constructors: dict[str, Observer] = dict.fromkeys(("now", "utcnow", "today"), note_reading)
    constructors["fromtimestamp"] = converted
    if sys.version_info < (3, 12):  # later ones warn of it
        constructors["utcfromtimestamp"] = converted
    methods: dict[str, Observer] = {"timestamp": timestamp, "replace": replaced}
    methods |= dict.fromkeys(("isoformat", "strftime", "ctime"), rendered)  # str() and format() call these
    methods |= dict.fromkeys(("astimezone", "date", "time", "timetz", "timetuple"), derived)
    for kind in (module.date, module.datetime, module.time):
        (namespace,) = gc.get_referents(vars(kind))
        ISOFORMAT[kind] = namespace["isoformat"]
        for name in filter(namespace.__contains__, constructors):
            replace_entry(namespace, name, _Constructor(namespace[name], constructors[name]))
        for name in filter(namespace.__contains__, methods):
            replace_entry(namespace, name, _Method(namespace[name], observed(namespace[name], methods[name])))
    clear_method_cache()
