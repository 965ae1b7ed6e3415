"""The adapters' way to ``waits`` and ``monotonic``. It finds out whose code waits or reads the clock.

Every process loads this module, so it leaves at once without a run.
"""

import sys

from .. import runs
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import PACKAGES, Harmless
from ..runs import shift

if TYPE_CHECKING:
    from . import askers, monotonic, waits
else:
    askers = Lazy("drawn.askers")
    monotonic = Lazy("drawn.monotonic")
    waits = Lazy("drawn.waits")

_SERVERS = ("hypercorn", "langgraph_api", "langgraph_runtime_inmem", "sse_starlette", "uvicorn", "websockets")
"""Their waits belong to a connection or to the process."""
_METERS = frozenset(f"redis.{way}{name}" for way in ("", "asyncio.") for name in ("client", "connection"))
"""They time each command. Like asyncio, they read the clock often, and keep the real one."""
_TIME_OUTS = ("asyncio.tasks", "asyncio.timeouts")
_LOOPS = ("asyncio.events", "asyncio.runners", "uvloop")
_work, _harmless = runs.work.get, Harmless("a wait may be served again")


def _outside_hook(frame: Any) -> Any:
    while frame is not None and frame.f_globals.get("__package__") in PACKAGES:
        frame = frame.f_back
    return frame


def clock(original: Function) -> Function:
    """Returns the replacement of one of the monotonic clocks of ``time``."""
    is_ticker, in_ns = original.__name__ == "perf_counter", original.__name__.endswith("_ns")

    def call(*args: Any, **kwargs: Any) -> Any:
        taken = original(*args, **kwargs)
        if (run := _work().run) is None and not shift:
            return taken
        if in_ns:
            given = reading(seconds := taken / 1e9, sys._getframe())
            return taken if given is seconds else round(given * 1e9)
        given = reading(taken, sys._getframe())
        if is_ticker and run is not None:
            run.remember(run.ticks, given, None)
        return given

    return call


def reading(taken: float, frame: Any, *, is_loops: bool = False) -> float:
    """Returns the reading for the caller of one of the hook's frames. ``is_loops``: it asks an event loop."""
    if ((run := _work().run) is None and not shift) or (frame := frame.f_back) is None:
        return taken
    if frame.f_globals.get("__package__") == "asyncio" or frame.f_globals.get("__name__") in _METERS:
        return taken
    try:
        return monotonic.read(run, frame, taken, is_loops=is_loops)
    except Exception as error:
        Harmless("a clock reading cannot be replayed").log(error)
        return taken


def on_real_clock(when: Any, frame: Any, sign: int = 1) -> Any:
    """Moves a deadline of the agent's from its clock to the event loop's, or with a ``sign`` of -1 back."""
    run = _work().run
    lag = sign * (run.drawn.clock.lag if run and run.drawn and run.drawn.clock else -sum(shift))
    return (
        when + lag if lag and type(when) is float and askers.of(_outside_hook(frame))[1] is askers.AGENT else when
    )


def _begin(seconds: Any, frame: Any, *, is_sleep: bool, loop: Any = None) -> Any:
    """Returns the ``waits.Wait`` for the code in a frame, or None. A library's time-outs keep real time."""
    while frame is not None and (module := str(frame.f_globals.get("__name__"))).startswith(
        ("asyncio.", "anyio.")
    ):
        frame = None if module in _LOOPS else frame.f_back
    if frame is None or module == "uvloop":  # a task that consists of the wait
        return waits.begin("", None, seconds, is_sleep=is_sleep, loop=loop)
    frame, origin, _ = askers.of(frame)
    is_own = origin is askers.AGENT
    if is_own or (origin is askers.LIBRARY and is_sleep and module.partition(".")[0] not in _SERVERS):
        return waits.begin("" if is_own else module, frame, seconds, is_sleep=is_sleep, loop=loop)
    return None


def block(sleep: Function, seconds: Any, frame: Any, *, is_sleep: bool) -> Any:
    """Calls a function that blocks for some seconds, or until it has a true result."""
    wait = None
    if _work().run is not None and isinstance(seconds, (int, float)) and seconds > 0:
        with _harmless:
            wait = _begin(seconds, _outside_hook(frame), is_sleep=is_sleep)
    return sleep(seconds) if wait is None else wait.block(sleep)


def timer(loop: Any, seconds: Any, callback: Any, args: Any, options: Any, frame: Any) -> "tuple[Any, Function]":
    """Returns the callback for an event loop's timer, and a function through which its handle must pass."""
    if _work().run is not None and isinstance(seconds, (int, float)) and seconds > 0 and callable(callback):
        with _harmless:
            frame = _outside_hook(frame)
            frame = _outside_hook(frame.f_back) if frame.f_code.co_name == "call_later" else frame
            is_time_out = frame.f_globals.get("__name__") in _TIME_OUTS
            is_sleep = is_time_out and frame.f_code.co_name == "sleep"
            while is_time_out and frame.f_code.co_name == "reschedule":
                frame = _outside_hook(frame.f_back)
            if (is_time_out or askers.of(frame)[1] is askers.AGENT) and (
                wait := _begin(seconds, frame, is_sleep=is_sleep, loop=loop)
            ):
                return wait.timer(callback, args, options.get("context"))  # type: ignore[no-any-return]
    return callback, _same


def _same(handle: Any) -> Any:
    return handle
