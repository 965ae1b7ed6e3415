"""Carries a run into the threads and tasks that it starts, and tells whether one is a worker for other runs too.

Such a worker inherits its starter's run, and the hook does not see every queue: a ``deque``, Redis, a table.
So the inherited run is in doubt while the code is inside a loop or on a timer. The doubt ends when two runs have
each started that function with inputs of their own, since it then runs once per task. There is none while the run
awaits the asyncio task that it has started.
"""

from __future__ import annotations

import functools
import os
import sys
import time
from _thread import get_ident
from contextlib import contextmanager, nullcontext
from types import CoroutineType, FunctionType, MethodType
from weakref import ref

from .. import runs, system
from ..lazy import TYPE_CHECKING, Any, Function
from ..patching import PACKAGES, Harmless, caller, identity, locals_of, without_own_frames, wrap

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sized

STARTS_MAX = 16
"""How many nested starts a thread or task remembers."""

_FRAMEWORKS = tuple(
    f"{name}."
    for name in (
        "a2a", "ag2", "agents", "aiohttp", "anyio", "autogen", "fasta2a", "google.adk", "google.genai", "grpc",
        "hypercorn", "langchain", "langchain_core", "langgraph", "langgraph_api", "langgraph_runtime_inmem", "mcp",
        "pydantic_ai", "pydantic_graph", "sse_starlette", "starlette", "strands", "uvicorn", "websockets",
    )
)  # fmt: skip
"""Their threads and tasks serve one run, or take their work from queues that the hook sees."""
_CLIENTS = ("asyncpg", "psycopg", "sqlalchemy", "sqlmodel", "tortoise")
"""A task that begins in one of these makes one call for its starter, such as a shielded commit."""
_WAITING = {"gather", "wait", "wait_for", "as_completed", "to_thread", "map", "sleep"}
"""Functions of the standard library that wait for what they start."""
_SPAWNING = {"create_task", "_spawn", "start_soon", "start"}
_TASK_GROUPS = ("asyncio.taskgroups", "anyio.")
_CALLBACKS = {("asyncio.events", "_run"), ("asyncio.tasks", "callback")}
"""An event loop runs these for code that is no longer on the stack, such as ``run_coroutine_threadsafe``."""
_WAITERS = ("gather.", "_wait.", "shield.", "as_completed.", "_AsCompletedIterator.", "_release_waiter")
"""The callbacks with which asyncio's functions wait for a future."""
_HAND_OVER_S = 0.2
"""A thread may begin before its starter has begun to wait for it."""
_STANDARD_LIBRARY = os.path.dirname(os.__file__)

_latest: dict[object, tuple[str, list[int], ref[Start]]] = {}
"""By function: the run, the identity of the inputs, and the start of its latest execution."""
_per_task: set[object] = set()
_harmless = Harmless("a call's task may not be known")


class Start:
    """One thread, asyncio task, timer or process that a run has started and may not wait for.

    Attributes:
        function: the code that it runs.
        producers: the runs that fill a queue from which it takes its own run's items. If others do too, that
            queue is where its work comes from, and ``queues`` will see it change runs.
        future: returns its task or its job's future, or None.
        thread, task: where its stack is, if it has one.
        is_joined: the request that has started it waits for its thread.
    """

    is_thread = is_joined = False
    producers: Sized = ()
    _hand_over_until = 0.0

    def __init__(self, function: object = None, thread: int = 0) -> None:
        self.function, self.thread = function, thread
        self.future: Callable[[], Any] = type(None)
        self.task: ref[Any] | None = None

    def frames(self) -> list[Any]:
        """Returns its stack, outermost frame first. A timer has none, and neither has code that has ended."""
        if (task := self.task) is not None:
            return _frames_of_task(task, self.thread)
        return frames_of_thread(self.thread) if self.thread else []

    @contextmanager
    def in_this_thread(self) -> Iterator[None]:
        """Makes the calling thread's stack its stack for the time of a block."""
        self.thread, self.task = get_ident(), None
        self._hand_over_until = time.monotonic() + _HAND_OVER_S
        try:
            yield
        finally:
            self.thread = 0

    def may_serve_others(self) -> bool:
        """Whether it may have gone on to another run's work."""
        if self.function in _per_task or len(self.producers) > 1 or _is_awaited_by_run(self.future()):
            return False
        frames = [each for each in self.frames() if not _is_plumbing(each)]
        # The loops of a library that it merely calls, such as an HTTP client's retries, do not count.
        root = frames and _module(frames[0]).partition(".")[0]
        root = "" if root in _CLIENTS else root
        own = [each for each in frames if not _is_library(each) or _module(each).partition(".")[0] == root]
        return not frames or any(each.f_lineno in _lines_in_loops(each.f_code) for each in own)

    def serves(self, request: Any) -> bool:
        """Whether it still does the work of the request that has started it: it is in no loop, or is awaited."""
        if not self.may_serve_others():
            return True
        while request.is_open and not (self.is_joined or _is_awaited(self.future(), request)):
            if time.monotonic() > self._hand_over_until:
                return False
            system.sleep(0.001)
        return bool(request.is_open)


def _is_awaited(future: Any, request: object) -> bool:
    if hasattr(future, "_done_callbacks"):  # of ``concurrent.futures``; asyncio chains its own to it
        cells = [cell for each in future._done_callbacks for cell in getattr(each, "__closure__", None) or ()]
        chained = [each.cell_contents for each in cells if hasattr(each.cell_contents, "_asyncio_future_blocking")]
        return bool(future._waiters or future._condition._waiters) or any(
            _is_awaited(each, request) for each in chained
        )
    waiters = [work for _, work in _waiters_of(future)]
    return bool(waiters) and all(each and each.run is None and each.request is request for each in waiters)


def _is_awaited_by_run(task: Any) -> bool:
    """Whether the calling code's run waits for an asyncio task's end, and no other code waits for that task."""
    run, waiters = runs.current(), _waiters_of(task)
    is_own = run is not None and all(work and work.run is run for _, work in waiters)
    return is_own and any(_waits_for_end(each) for each, _ in waiters)


def _waiters_of(future: Any) -> list[tuple[Any, runs.Work | None]]:
    callbacks = getattr(future, "_callbacks", None) or ()
    return [(each, context.get(runs.work)) for each, context in callbacks if _wakes(each)]


def _waits_for_end(callback: Any) -> bool:
    """A shield lets a shared worker outlive its waiter, and so does a race with the waiter's own result."""
    if type(callback) is not FunctionType:
        return True
    cells = dict(zip(callback.__code__.co_freevars, callback.__closure__ or ()))
    if "return_when" in cells and cells["counter"].cell_contents > 1:
        return bool(cells["return_when"].cell_contents == "ALL_COMPLETED")
    return not callback.__qualname__.startswith("shield.")


def _wakes(callback: Any) -> bool:
    is_task = hasattr(getattr(callback, "__self__", None), "get_coro")
    return is_task or getattr(getattr(callback, "func", callback), "__qualname__", "").startswith(_WAITERS)


def is_in_doubt() -> bool:
    """Returns whether the calling code may be working for another run than the one that it has inherited."""
    if not runs.work.get().starts:
        return False
    with _harmless:
        return any(
            _process_may_serve_others(each) if type(each) is runs.ProcessStart else each.may_serve_others()
            for each in runs.work.get().starts
        )
    return True


def token_of(run: runs.Run) -> str:
    """Returns the value of ``DHP-Run`` for a call that is being made now."""
    return run.token + "?" * is_in_doubt()


def _process_may_serve_others(process: runs.ProcessStart) -> bool:
    """Like ``Start.may_serve_others``, for this process.

    In a tool command, the hook does not see threads, tasks and timers start. So any of them may be the worker.
    """
    if process.is_doubtful:
        return True
    import threading

    start = Start(thread=(main := threading.main_thread().ident or 0))
    start.producers = process.producers
    starts = [start]
    if runs.IS_COMMAND:
        asyncio: Any = sys.modules.get("asyncio")
        loop = asyncio and asyncio._get_running_loop()
        if get_ident() != main or (loop and asyncio.current_task() is None):
            return True
        for task in asyncio.all_tasks() if loop else ():
            starts.append(start := Start(thread=main))
            start.task = ref(task)
        starts = [each for each in starts if each is starts[0] or not all(map(_is_plumbing, each.frames()))]
    return any(each.may_serve_others() for each in starts)


def start_of(function: object, inputs: Iterable[object]) -> Start | None:
    """Returns a ``Start`` for code that the caller is about to start, or None if it serves the caller alone."""
    if runs.is_followed():
        with _harmless:
            if _is_started_for_one_run():
                return None
            return Start() if (run := runs.current()) is None else _new_start(run, function, inputs)
        return Start()
    return None


def _new_start(run: runs.Run, function: object, inputs: Iterable[object]) -> Start:
    inputs = [*inputs]
    # A helper or a decorator may start a task's own work at one time, and a worker at another.
    if codes := [*filter(None, map(_code_of, inputs))]:
        function = (function, *codes)
    start, identities = Start(function), [*map(identity, inputs)]
    if (latest := _latest.get(function)) and latest[0] != run.token and latest[1] != identities:
        earlier = latest[2]()
        if earlier is not None and earlier.frames():
            _per_task.add(function)
    if len(_latest) >= runs.VALUES_MAX:
        _latest.clear()
    _latest[function] = (run.token, identities, ref(start))
    return start


def start_of_call(function: Any, arguments: Iterable[object]) -> Start | None:
    """Like ``start_of``, for a function and its arguments."""
    inputs = [*arguments] if type(arguments) in (list, tuple) else []
    while type(function) is functools.partial:
        function, inputs = function.func, [*inputs, *function.args, *function.keywords.values()]
    if type(function) is MethodType:
        function, inputs = function.__func__, [*inputs, function.__self__]
    for cell in (type(function) is FunctionType and function.__closure__) or ():
        try:  # noqa: SIM105
            inputs.append(cell.cell_contents)
        except ValueError:  # the variable is not bound yet
            pass
    return start_of(_code_of(function) or object(), inputs)


def _code_of(value: Any) -> object:
    """Returns the code of a function or a coroutine. It asks no other object, since that could run its code."""
    value = value.__func__ if type(value) is MethodType else value
    return value.cr_code if type(value) is CoroutineType else type(value) is FunctionType and value.__code__


def starts_with(start: Start | None) -> tuple[Start, ...]:
    """Returns the starts of new code: those of the calling code, and its own."""
    starts = runs.work.get().starts
    if start is None:
        return starts
    return (*starts, start) if len(starts) < STARTS_MAX else (starts[0], *starts[2 - STARTS_MAX :], start)


def bound(function: Function, start: Start | None = None) -> Function:
    """Returns a function that works for the current run in whichever thread calls it."""
    run, starts = runs.current(), starts_with(start)
    request = runs.current_request()
    if request is not None and start is not None:
        request.token()  # the thread may outlast the client's connection
        start.is_thread, starts = True, (start,)
    elif start is None and starts and _only_waits_for_thread(starts[-1]):
        start = starts[-1]

    def call(*args: Any, **kwargs: Any) -> Any:
        try:
            with runs.using(run, starts, request), start.in_this_thread() if start else nullcontext():
                return function(*args, **kwargs)
        except BaseException as error:
            without_own_frames(error)
            raise

    return as_job(call)


def _only_waits_for_thread(start: Any) -> bool:
    """Whether the calling code is a task such as ``create_task(to_thread(f))``. Its work is that of the thread."""
    task: Any = start.future() if type(start) is Start else None
    is_calling = hasattr(task, "get_coro") and getattr(task.get_coro(), "cr_running", False)
    return is_calling and all(map(_is_plumbing, start.frames()))


def as_job(function: Function) -> Function:
    """Returns a function for another thread. Until it has ended, a re-run's waits may be waiting for it."""
    if (run := runs.current()) is None or (jobs := run.jobs) is None:
        return function
    job = Start()  # ``jobs`` holds it weakly, so a function that is never called drops out

    def call(*args: Any, **kwargs: Any) -> Any:
        jobs[job] = get_ident()
        try:
            return function(*args, **kwargs)
        finally:
            jobs.pop(job, None)

    jobs[job] = 0
    return call


def _is_started_for_one_run() -> bool:
    frame = caller(own=4)  # this function, ``start_of``, and at least a replacement and its wrapper
    while frame is not None:
        code, module = frame.f_code, _module(frame)  # each read of ``f_code`` is an audit event
        if code.co_name in _SPAWNING and module.startswith(_TASK_GROUPS):
            return not _adds_to_foreign_group(frame)
        if not (_is_standard(code.co_filename) or frame.f_globals.get("__package__") in PACKAGES):
            return _is_framework(frame)
        if code.co_name in _WAITING or module == "socketserver":
            return True
        if (module, code.co_name) in _CALLBACKS:
            return False
        if code.co_name in ("run", "run_until_complete") and module.startswith("asyncio."):
            if sys.modules["asyncio"]._get_running_loop() is not None:  # a callback, for which uvloop has no frame
                return False
            return not runs.work.get().starts  # a worker's loop may be in this task, off its thread's stack
        frame = frame.f_back
    return False


def _is_task_group(frame: Any) -> bool:
    return frame.f_code.co_name in _SPAWNING and _module(frame).startswith(_TASK_GROUPS)


def _adds_to_foreign_group(frame: Any) -> bool:
    """Whether code outside the known frameworks adds to a task group that another asyncio task waits for."""
    group = locals_of(frame).get("self")
    host = getattr(group, "_parent_task", None) or getattr(
        getattr(group, "cancel_scope", None), "_host_task", None
    )
    while frame is not None and _is_task_group(frame):
        frame = frame.f_back
    is_foreign = host is not None and host is not sys.modules["asyncio"].current_task(host.get_loop())
    return is_foreign and not (frame is not None and _is_framework(frame))


def _is_framework(frame: Any) -> bool:
    return f"{_module(frame)}.".startswith(_FRAMEWORKS) and _is_library(frame)


def _module(frame: Any) -> str:
    return str(frame.f_globals.get("__name__"))


def _is_library(frame: Any) -> bool:
    return "-packages/" in frame.f_code.co_filename


def _is_plumbing(frame: Any) -> bool:
    """Whether a frame is the hook's or the standard library's."""
    return _is_standard(frame.f_code.co_filename) or frame.f_globals.get("__package__") in PACKAGES


@functools.lru_cache(maxsize=1024)
def _is_standard(file: str) -> bool:
    return file.startswith((_STANDARD_LIBRARY, "<frozen")) and "-packages/" not in file


@functools.lru_cache(maxsize=1024)
def _lines_in_loops(code: Any) -> frozenset[int]:
    import dis

    lines, previous = set[int](), ""
    for each in dis.get_instructions(code):
        jumps_back = each.opcode in (*dis.hasjrel, *dis.hasjabs) and each.argval <= each.offset
        # An await jumps back too, and so does an exception handler that the compiler has moved to the end.
        if jumps_back and "NO_INTERRUPT" not in each.opname and previous not in ("CLEANUP_THROW", "POP_EXCEPT"):
            starts = [(at, line) for at, line in dis.findlinestarts(code) if line and at <= each.offset]
            body = [line for at, line in starts if at >= each.argval] or [starts[-1][1]]
            lines.update(range(min(body), max(body) + 1))
        previous = previous if each.opname == "EXTENDED_ARG" else each.opname
    return frozenset(lines)


def frames_of_thread(ident: int) -> list[Any]:
    """Returns a thread's stack, outermost frame first."""
    frames, frame = [], sys._current_frames().get(ident)
    while frame is not None:
        frames.append(frame)
        frame = None if frame.f_code.co_name == "_bootstrap" else frame.f_back  # a fork keeps its parent's
    return frames[::-1]


def _frames_of_task(task: ref[Any], ident: int) -> list[Any]:
    alive = task()
    waiting: Any = alive and alive.get_coro()
    if getattr(waiting, "cr_running", False):
        frames = frames_of_thread(ident)
        if waiting.cr_frame in frames:
            return frames[frames.index(waiting.cr_frame) :]
    frames = []
    while (frame := getattr(waiting, "cr_frame", None)) is not None:
        frames.append(frame)
        waiting = waiting.cr_await
    return frames


def _values_in(coroutine: Any) -> Iterator[object]:
    """Reads a coroutine's variables only if they are asked for. Most tasks are a framework's."""
    if (frame := coroutine.cr_frame) is not None:
        yield from locals_of(frame).values()


def patch_loop(kind: Any) -> None:
    @wrap(kind, "create_task")
    def create_task(original: Function, loop: Any, coro: Any, **kwargs: Any) -> Any:
        is_followed = runs.is_followed() and type(coro) is CoroutineType
        if not is_followed or (start := start_of(coro.cr_code, _values_in(coro))) is None:
            return original(loop, coro, **kwargs)
        task = _call_within(start, original, loop, coro, **kwargs)
        with _harmless:
            start.future = start.task = ref(task)
            start.thread = get_ident()
        return task

    @wrap(kind, "call_later")
    def call_later(original: Function, loop: Any, delay: float, callback: Any, *args: Any, **kwargs: Any) -> Any:
        start = start_of_call(callback, args) if runs.is_followed() else None
        return _call_within(start, original, loop, delay, callback, *args, **kwargs)


def _call_within(start: Start | None, schedule: Function, *args: Any, **kwargs: Any) -> Any:
    """Calls a function that schedules code in the current context, or in the one that it is given."""
    if start is None:
        return schedule(*args, **kwargs)
    if kwargs.get("context") is not None:
        try:  # noqa: SIM105
            kwargs["context"].run(lambda: runs.enter(runs.current(), starts_with(start), runs.work.get().request))
        except RuntimeError:  # other code is running in that context
            pass
    outer = runs.work.get()
    work = runs.Work(outer.run, starts_with(start), outer.request)
    work.visited = outer.visited  # a shielded task may return its starter's connection to the pool
    token = runs.work.set(work)
    try:
        return schedule(*args, **kwargs)
    finally:
        runs.work.reset(token)
