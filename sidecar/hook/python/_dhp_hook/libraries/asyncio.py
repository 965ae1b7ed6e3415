"""Covers asyncio: its tasks, timers, queues and child processes."""

import sys

from .. import runs
from ..drawn import timers
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import like, replace, wrap
from ..programs.processes import PIPE, options_of
from ..work.background import patch_loop
from ..work.queues import note_creator, patch_async_get, patch_get, patch_put

if TYPE_CHECKING:
    from ..programs import commands
else:
    commands = Lazy("programs.commands")


def patch_loops(module: Any) -> None:
    """Covers the tasks and timers of asyncio's event loops."""
    patch_loop(module.BaseEventLoop)


def patch_timers(module: Any) -> None:
    """Covers the clock and the timers of asyncio's event loops. Their ``call_later`` calls ``call_at``."""
    kind, now, work = module.BaseEventLoop, runs.monotonic, runs.work.get

    def time(self: Any) -> float:
        if module.time.monotonic is not monotonic:  # a test has replaced the clock
            return original_time(self)  # type: ignore[no-any-return]
        if work().run is None and not runs.shift:
            return now()
        return timers.reading(now(), sys._getframe(), is_loops=True)

    original_time, monotonic = kind.time, module.time.monotonic
    replace(kind, "time", like(original_time, time))

    @wrap(kind, "call_at")
    def call_at(original: Function, loop: Any, when: Any, callback: Any, *args: Any, **kwargs: Any) -> Any:
        when = timers.on_real_clock(when, frame := sys._getframe())
        if work().run is not None and type(when) is float:
            callback, started = timers.timer(loop, when - now(), callback, args, kwargs, frame)
            return started(original(loop, when, callback, *args, **kwargs))
        return original(loop, when, callback, *args, **kwargs)


def patch_timeouts(module: Any) -> None:
    """Covers the deadlines that the agent gives to ``asyncio.timeout_at``."""

    @wrap(module, "timeout_at")
    def timeout_at(original: Function, when: Any) -> Any:
        return original(timers.on_real_clock(when, sys._getframe()))

    @wrap(module.Timeout, "when")
    def when(original: Function, timeout: Any) -> Any:
        return timers.on_real_clock(original(timeout), sys._getframe(), -1)

    @wrap(module.Timeout, "reschedule")
    def reschedule(original: Function, timeout: Any, when: Any) -> Any:
        return original(timeout, timers.on_real_clock(when, sys._getframe()))


def patch_queues(module: Any) -> None:
    """Covers ``asyncio.Queue`` and its subclasses. ``put`` and ``get`` call their ``nowait`` forms."""
    note_creator(module.Queue)
    patch_put(module.Queue, "put_nowait")
    patch_get(module.Queue, "get_nowait", unless_from=module.Queue.get.__code__)
    patch_async_get(module.Queue, "get")


def patch_subprocess(module: Any) -> None:
    """Covers asyncio's functions, where the code that starts a process is still on the stack."""

    async def start(original: Function, /, *args: Any, **kwargs: Any) -> Any:
        kwargs = options_of(original, args, kwargs, serves=kwargs.get("stdin") == PIPE)
        commands.report_draws()
        before = runs.starter.set(commands.token())
        try:
            with runs.using(None):
                return await original(*args, **kwargs)
        finally:
            runs.starter.reset(before)

    wrap(module, "create_subprocess_exec")(start)
    wrap(module, "create_subprocess_shell")(start)
