"""Covers ``threading``."""

from __future__ import annotations

import sys
from weakref import WeakKeyDictionary

from .. import runs
from ..drawn import timers
from ..lazy import Any, Function
from ..patching import Harmless, wrap
from ..work import background
from ..work.background import bound


def patch(module: Any) -> None:
    """A thread works for the run that started it."""
    starts: WeakKeyDictionary[Any, tuple[background.Start, object]] = WeakKeyDictionary()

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
            if start is not None and runs.current() is None:
                starts[thread] = start, runs.work.get().request

    @wrap(module.Thread, "start")
    def start(original: Function, thread: Any) -> Any:
        if runs.is_followed():
            with Harmless("the calls of a thread may not be protected"):
                if thread.ident is None and "run" not in vars(thread):
                    bind(thread)
        return original(thread)

    @wrap(module.Thread, "join")
    def join(original: Function, thread: Any, /, *args: Any, **kwargs: Any) -> Any:
        if (request := runs.work.get().request) is not None:
            with Harmless("another user's request may count as a task's"):
                if thread in starts and starts[thread][1] is request:
                    starts[thread][0].is_joined = True
        return original(thread, *args, **kwargs)


def patch_events(module: Any) -> None:
    """Covers ``Event.wait``, with which a loop sleeps until it is told to stop."""

    @wrap(module.Event, "wait")
    def wait(original: Function, event: Any, timeout: Any = None) -> Any:
        return timers.block(lambda seconds: original(event, seconds), timeout, sys._getframe(), is_sleep=False)
