"""Covers the wall clocks of ``time``."""

from .. import runs
from ..clocks import (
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
from ..patching import StandIn, before_import

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ..clocks import Observer


def patch(module: "Any") -> None:
    """Covers the ``time`` module."""

    def split(run: runs.Run, value: "Any", args: "tuple[Any, ...]", _: object) -> None:
        if from_seconds(run, value, args) and origin_of_caller() != "python":
            run.remember(run.dates, id(value), value)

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
            replace_entry(
                vars(module), name, StandIn(original, observed(original, observer, name, name == "strftime"))
            )
