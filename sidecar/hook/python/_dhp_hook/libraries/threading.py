"""Covers ``threading``."""

from __future__ import annotations

from .. import runs
from ..patching import Harmless, wrap
from ..work import background
from ..work.workers import bound

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ..patching import Function


def patch(module: Any) -> None:
    """A thread works for the run that started it."""

    def bind(thread: Any) -> None:
        def begin() -> Any:
            del thread.run
            return thread.run()

        members = vars(thread)
        inputs = [value for name, value in members.items() if not name.startswith("_")]
        args, kwargs, target = map(members.get, ("_args", "_kwargs", "_target"))
        inputs += args if isinstance(args, (tuple, list)) else ()  # a generator must not be used up
        inputs += kwargs.values() if isinstance(kwargs, dict) else ()
        start = background.start_of_call(type(thread).run if target is None else target, inputs)
        if start is not None and isinstance(thread, module.Timer):
            with runs.using(runs.current(), background.starts_with(background.Start())):
                thread.run = bound(begin)
        else:
            thread.run = bound(begin, start)

    @wrap(module.Thread, "start")
    def start(original: Function, thread: Any) -> Any:
        if runs.current() is not None:
            with Harmless("the calls of a thread may not be protected"):
                if thread.ident is None and "run" not in vars(thread):
                    bind(thread)
        return original(thread)
