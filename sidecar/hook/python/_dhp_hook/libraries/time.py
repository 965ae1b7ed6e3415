"""Covers the clocks of ``time``, and its ``sleep``."""

import sys

from .. import runs
from ..drawn import timers
from ..drawn.clocks import (
    from_seconds,
    is_left_alone,
    note_seconds,
    note_text,
    observed,
    origin_of_caller,
    rendered,
    replace_entry,
    restore,
)
from ..lazy import TYPE_CHECKING, Any, Function
from ..patching import StandIn, before_import, identity, wrap

if TYPE_CHECKING:
    from ..drawn.clocks import Observer


def patch(module: Any) -> None:
    """Covers the wall clocks."""

    def split(run: runs.Run, value: Any, args: "tuple[Any, ...]", _: object) -> None:
        if from_seconds(run, value, args) and origin_of_caller() != "python":
            run.remember(run.dates, identity(value), value)

    def ctime(run: runs.Run, text: str, args: "tuple[Any, ...]", _: object) -> None:
        if from_seconds(run, text, args):
            note_text(run, text)

    def asctime(run: runs.Run, text: str, args: "tuple[Any, ...]", _: object) -> None:
        if args:
            rendered(run, text, args, _)
        else:
            note_text(run, text)

    observers: dict[str, Observer] = {
        "time": note_seconds, "time_ns": note_seconds, "localtime": split, "gmtime": split, "ctime": ctime,
        "asctime": asctime, "strftime": lambda run, text, args, _: asctime(run, text, args[1:], _),
    }  # fmt: skip
    before_import["_time_machine"] = restore
    for name, observer in () if is_left_alone() else observers.items():
        if type(original := getattr(module, name)) is type(len):
            call = observed(original, observer, name, name == "strftime")
            replace_entry(vars(module), name, StandIn(original, call))


def patch_waits(module: Any) -> None:
    """Covers ``sleep`` and the monotonic clocks."""
    is_one_clock = module.get_clock_info("perf_counter") == module.get_clock_info("monotonic")
    for name in ("monotonic", "perf_counter") if is_one_clock and not is_left_alone() else ():
        for each in (name, f"{name}_ns"):
            if type(original := getattr(module, each)) is type(len):
                replace_entry(vars(module), each, StandIn(original, timers.clock(original)))

    @wrap(module, "sleep")
    def sleep(original: Function, seconds: Any, /) -> Any:
        return timers.block(original, seconds, sys._getframe(), is_sleep=True)
