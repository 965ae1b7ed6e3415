"""Notes the clock readings of a run and their renderings. Every function returns what it did before."""

import os
import sys

from . import runs
from .patching import without_own_frames

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from .patching import Function

    Observer = Callable[[runs.Run, Any, tuple[Any, ...], dict[str, Any]], None]

_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep
_originals: "list[tuple[dict[str, Any], str, object]]" = []
_origins: "dict[str, str]" = {}
work, _getframe = runs.work.get, sys._getframe


def origin_of_caller() -> str:
    """Returns whose code has called the patched function: the ``agent``'s, a ``library``'s or ``python``'s."""
    file = _getframe(3).f_code.co_filename
    if (origin := _origins.get(file)) is None:
        is_library = "site-packages" in file or "dist-packages" in file
        is_standard = file.startswith((_STANDARD_LIBRARY, "<frozen"))
        origin = _origins[file] = "library" if is_library else "python" if is_standard else "agent"
    return origin


def note_text(run: runs.Run, text: str) -> None:
    if (text := text.strip()) not in run.texts:
        run.remember(run.texts, text, None)


def note_reading(run: runs.Run, value: "Any", *_: "Any") -> None:
    run.remember(run.dates, id(value), value)
    # Serialisers written in C or Rust call none of the object's methods.
    if (isoformat := ISOFORMAT.get(type(value))) or (isoformat := _isoformat_of(type(value))):
        note_text(run, text := isoformat(value))
        if text.endswith("+00:00"):
            note_text(run, text[:-6] + "Z")


ISOFORMAT: "dict[type, Function]" = {}


def _isoformat_of(kind: type) -> "Function | None":
    return next(filter(None, map(ISOFORMAT.get, kind.__mro__)), None)


def derived(run: runs.Run, value: "Any", args: "tuple[Any, ...]", kwargs: "dict[str, Any]") -> None:
    if id(args[0]) in run.dates:
        note_reading(run, value, args, kwargs)


def replaced(run: runs.Run, value: "Any", args: "tuple[Any, ...]", kwargs: "dict[str, Any]") -> None:
    """A reading stays one when it is rounded or given a zone, but not when data replaces a field."""
    if len(args) == 1 and not any(each for name, each in kwargs.items() if name != "tzinfo"):
        derived(run, value, args, kwargs)


def rendered(run: runs.Run, text: str, args: "tuple[Any, ...]", _: object) -> None:
    if id(args[0]) in run.dates:
        note_text(run, text)


def note_seconds(run: runs.Run, value: float, *_: "Any") -> None:
    if (origin := origin_of_caller()) != "python":
        run.remember(run.seconds, value / 1e9 if type(value) is int else value, origin == "library")


def timestamp(run: runs.Run, value: float, args: "tuple[Any, ...]", _: object) -> None:
    if id(args[0]) in run.dates and (origin := origin_of_caller()) != "python":
        run.remember(run.seconds, value, origin == "library")


def is_now(run: runs.Run, seconds: "tuple[Any, ...]") -> bool:
    """Whether an optional number of seconds is absent, or is a reading."""
    return not seconds or seconds[0] is None or (type(seconds[0]) is float and seconds[0] in run.seconds)


def observed(original: "Function", observer: "Observer") -> "Function":
    def call(*args: "Any", **kwargs: "Any") -> "Any":
        try:
            value = original(*args, **kwargs)
        except BaseException as error:
            without_own_frames(error)
            raise
        if (run := work().run) is not None:
            try:  # noqa: SIM105
                observer(run, value, args, kwargs)
            except Exception:  # noqa: S110 - the reading counts as data, which at worst costs a review
                pass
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
