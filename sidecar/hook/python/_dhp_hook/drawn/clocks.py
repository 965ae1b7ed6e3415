"""Replays the readings of wall clocks, and notes their renderings, which a prompt may vary in."""

import sys

from .. import runs
from ..lazy import TYPE_CHECKING, Any, Callable, Function, Lazy
from ..patching import Harmless, identity, without_own_frames
from . import start

if TYPE_CHECKING:
    from . import askers, draws

    Observer = Callable[[runs.Run, Any, tuple[Any, ...], dict[str, Any]], None]
else:
    askers = Lazy("drawn.askers")
    draws = Lazy("drawn.draws")

SOURCES_MAX = 256
"""How many readings are kept behind one rendering."""

_originals: "list[tuple[dict[str, Any], str, object]]" = []
work, _getframe = runs.work.get, sys._getframe


def origin_of_caller() -> str:
    """Returns whose code has called the patched function: the ``agent``'s, a ``library``'s or ``python``'s."""
    origin = askers.of(_getframe(2).f_back)[1]
    return "python" if origin == "hook" else origin


def handle(value: Any) -> object:
    """Returns the key of a reading or a rendering in ``Draws.sources``."""
    kind = type(value)
    return (
        value.strip()
        if kind is str
        else value
        if kind is float
        else value / 1e9
        if kind is int
        else identity(value)
    )


def _inherit(run: runs.Run, value: Any, reading: Any) -> None:
    """Notes that a value is made from a reading, in case that is a library's."""
    if run.drawn is not None and (sources := run.drawn.sources) and (behind := sources.get(handle(reading))):
        others = sources.get(handle(value), ()) if type(value) is str else ()  # readings within one second
        run.remember(sources, handle(value), (*others[1 - SOURCES_MAX :], *behind))


def _drawn(run: runs.Run, frame: Any, name: str, value: Any) -> Any:
    """Returns the reading that the code in a frame gets: an earlier run's, or the one that was just taken."""
    frame, origin, _ = askers.of(frame)
    if origin == "hook" or frame is None:
        return value
    is_stored_anyway = type(value) in (float, int, str)
    is_stamp = origin != "agent" and frame.f_code.co_filename in askers.file_writers
    if origin == "python" and is_stored_anyway and not is_stamp:
        return value
    if (drawn := draws.of(run)) is None or ((origin == "agent" or is_stamp) and drawn.is_repeated(frame)):
        return value
    new = value if is_stored_anyway else _fields(value)
    key, chosen = (
        ("", drawn.own(frame, name, new, is_clock=True))
        if origin == "agent"
        else drawn.of_library(frame, name, new)
    )
    if chosen is not new:
        value = chosen if is_stored_anyway else _with_fields(value, chosen)
    elif is_stamp:
        drawn.note(key, new, is_clock=True)
    if key:
        run.remember(drawn.sources, handle(value), ((key, chosen),))
        if chosen is new:
            drawn.note_librarys_reading(frame, key, new, is_wall=True)
    return value


_FIELDS = ("year", "month", "day", "hour", "minute", "second", "microsecond", "fold")


def _fields(value: Any) -> "list[Any]":
    if isinstance(value, tuple):  # a struct_time
        return [*value, value.tm_zone, value.tm_gmtoff]  # type: ignore[attr-defined]
    return [getattr(value, each) for each in _FIELDS if hasattr(value, each)]


def _with_fields(value: Any, fields: "list[Any]") -> Any:
    return type(value)(fields) if isinstance(value, tuple) else value.replace(**dict(zip(_FIELDS, fields)))


def note_text(run: runs.Run, text: str, reading: Any = None) -> None:
    """Notes a rendering of the clock, and the reading behind it if that is known."""
    if (text := text.strip()) not in run.texts:
        run.remember(run.texts, text, None)
    if run.drawn is not None and identity(reading) in run.drawn.sources:
        _inherit(run, text, reading)


def note_reading(run: runs.Run, value: Any, *_: Any) -> None:
    run.remember(run.dates, identity(value), value)
    # Serialisers written in C or Rust call none of the object's methods.
    if (isoformat := ISOFORMAT.get(type(value))) or (isoformat := _isoformat_of(type(value))):
        try:
            text = isoformat(value)
        except (TypeError, ValueError, NotImplementedError):  # the program's own tzinfo is broken
            return
        note_text(run, text, value)
        if text.endswith("+00:00"):
            note_text(run, text[:-6] + "Z", value)


ISOFORMAT: "dict[type, Function]" = {}


def _isoformat_of(kind: type) -> "Function | None":
    return next(filter(None, map(ISOFORMAT.get, kind.__mro__)), None)


def derived(run: runs.Run, value: Any, args: "tuple[Any, ...]", kwargs: "dict[str, Any]") -> None:
    if identity(args[0]) in run.dates:
        _inherit(run, value, args[0])
        note_reading(run, value, args, kwargs)


def replaced(run: runs.Run, value: Any, args: "tuple[Any, ...]", kwargs: "dict[str, Any]") -> None:
    """A reading stays one when it is rounded or given a zone, but not when data replaces a field."""
    if len(args) == 1 and not any(each for name, each in kwargs.items() if name != "tzinfo"):
        derived(run, value, args, kwargs)


def rendered(run: runs.Run, text: str, args: "tuple[Any, ...]", _: object) -> None:
    if (key := identity(args[0])) in run.dates:
        note_text(run, text, args[0])
    if key in start.notes.dates:
        note_text(start.notes, text)


def note_seconds(run: runs.Run, value: float, *_: Any) -> None:
    if (origin := origin_of_caller()) == "agent" or (origin == "library" and run is not start.notes):
        run.remember(run.seconds, value / 1e9 if type(value) is int else value, origin == "library")


def timestamp(run: runs.Run, value: float, args: "tuple[Any, ...]", _: object) -> None:
    if identity(args[0]) in run.dates and (origin := origin_of_caller()) != "python":
        run.remember(run.seconds, value, origin == "library")
        _inherit(run, value, args[0])


def is_now(run: runs.Run, seconds: "tuple[Any, ...]") -> bool:
    """Whether an optional number of seconds is absent, or is a reading."""
    return not seconds or seconds[0] is None or (type(seconds[0]) is float and seconds[0] in run.seconds)


def from_seconds(run: runs.Run, value: Any, args: "tuple[Any, ...]") -> bool:
    """Returns whether a date or a text is of the present, because an optional number of seconds is."""
    if (found := is_now(run, args)) and args and args[0] is not None:
        _inherit(run, value, args[0])
    return found


def observed(original: Function, observer: "Observer", name: str = "", count: int = 0) -> Function:
    """Returns a function that also calls an observer.

    Args:
        original: the function.
        observer: is given the run, the result and the arguments.
        name: given for a function that reads the clock, so that a re-run gets the reading again.
        count: it reads the clock only if it has at most this many arguments other than None.
    """

    def call(*args: Any, **kwargs: Any) -> Any:
        try:
            value = original(*args, **kwargs)
        except BaseException as error:
            without_own_frames(error)
            raise
        if run := work().run or (start.calls_left and start.observing()):
            try:
                if run is not start.notes:
                    if name and (len(args) <= count or args[count] is None):
                        value = _drawn(run, _getframe().f_back, name, value)
                    observer(run, value, args, kwargs)
                if run is start.notes or (start.imports and start.is_importing(_getframe().f_back)):
                    observer(start.notes, value, args, kwargs)
                    start.note(value, _getframe().f_back)
            except Exception as error:  # the reading counts as data, which at worst costs a review
                Harmless("a clock reading cannot be replayed").log(error)
        return value

    return call


def replace_entry(namespace: "dict[str, Any]", name: str, replacement: object) -> None:
    _originals.append((namespace, name, namespace[name]))
    namespace[name] = replacement


def clear_method_cache() -> None:
    (getattr(sys, "_clear_internal_caches", None) or sys._clear_type_cache)()


def is_left_alone() -> bool:
    return "time_machine" in sys.modules or "_time_machine" in sys.modules


def restore() -> None:
    """Removes the patches. ``time_machine`` rewrites these functions in C, and would crash on ours."""
    while _originals:
        namespace, name, original = _originals.pop()
        namespace[name] = original
    clear_method_cache()
