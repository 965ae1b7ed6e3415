"""Carries the run into threads, pools, and the run queue of LangGraph's server."""

from __future__ import annotations

import os
from contextlib import nullcontext

from . import background, processes, runs
from .patching import Harmless, load, without_own_frames, wrap

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .patching import Function


def _bound(function: Function, start: background.Start | None = None) -> Function:
    """Returns a function that works for the current run in whichever thread calls it."""
    run, starts = runs.current(), background.starts_with(start)

    def call(*args: Any, **kwargs: Any) -> Any:
        try:
            with runs.using(run, starts), start.in_this_thread() if start else nullcontext():
                return function(*args, **kwargs)
        except BaseException as error:
            without_own_frames(error)
            raise

    return call


def patch_threading(module: Any) -> None:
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
                thread.run = _bound(begin)
        else:
            thread.run = _bound(begin, start)

    @wrap(module.Thread, "start")
    def start(original: Function, thread: Any) -> Any:
        if runs.current() is not None:
            with Harmless("the calls of a thread may not be protected"):
                if thread.ident is None and "run" not in vars(thread):
                    bind(thread)
        return original(thread)


def patch_thread_executor(module: Any) -> None:
    """A job works for the run that submitted it. The pool's threads belong to no run."""

    @wrap(module.ThreadPoolExecutor, "submit")
    def submit(original: Function, pool: Any, function: Function, /, *args: Any, **kwargs: Any) -> Any:
        if type(pool).__name__ != "InterpreterPoolExecutor":  # that pool pickles its jobs
            start = background.start_of_call(function, [*args, *kwargs.values()]) if runs.current() else None
            function = _bound(load("queues").on_behalf(function), start)
        with runs.using(None):
            return original(pool, function, *args, **kwargs)


def patch_process_executor(module: Any) -> None:
    """As for threads."""

    @wrap(module.ProcessPoolExecutor, "submit")
    def submit(original: Function, pool: Any, function: Function, /, *args: Any, **kwargs: Any) -> Any:
        job = processes.portable(function, args)
        with runs.using(None):
            return original(pool, job, *args, **kwargs)


def patch_pool(module: Any) -> None:
    """As for executors, in the pools of ``multiprocessing``."""

    @wrap(module.Pool, "__init__")
    def create(original: Function, *args: Any, **kwargs: Any) -> None:
        with runs.using(None):
            original(*args, **kwargs)

    def submit(original: Function, pool: Any, func: Function, *args: Any, **kwargs: Any) -> Any:
        in_thread = isinstance(pool, module.ThreadPool)
        job = _bound(func, background.start_of_call(func, args)) if in_thread else processes.portable(func, ())
        with runs.using(None):
            return original(pool, job, *args, **kwargs)

    for name in ("apply_async", "_map_async", "imap", "imap_unordered"):
        wrap(module.Pool, name)(submit)


_queued: dict[str, runs.Run] = {}
"""By the id that LangGraph's server gives a run of a graph."""
_PROCESS = os.urandom(8).hex()
_MEMBER = "__dhp_run__"
"""A member of the server's record of a graph's run. ``langgraph dev`` saves these, and resumes them after a kill.

The sidecar runs such a task again, so the hook has the server roll the old run back. Otherwise the two would mix
their calls, and the re-run would find half a turn in its thread.
"""


def patch_langgraph_runs(module: Any) -> None:
    """Notes which run queued a graph. The server's queue is a table, which no context follows."""

    @wrap(module, "create_valid_run")
    async def create(original: Function, *args: Any, **kwargs: Any) -> Any:
        created = await original(*args, **kwargs)
        if (run := runs.current()) is not None and isinstance(created, dict):
            _queued[str(created.get("run_id"))], created[_MEMBER] = run, [run.token, _PROCESS]
            if len(_queued) > runs.VALUES_MAX:  # those that were canceled while queued
                del _queued[next(iter(_queued))]
        return created


def patch_langgraph_worker(module: Any) -> None:
    """A graph works for the run that queued it, and is rolled back if that was in an earlier process."""
    lost: set[str] = set()

    @wrap(module, "worker")
    async def worker(original: Function, run: Any, *args: Any, **kwargs: Any) -> Any:
        key = str(run.get("run_id"))
        token, process = run.get(_MEMBER) or (None, _PROCESS)
        if process != _PROCESS:
            lost.add(key)
        with runs.using(_queued.get(key) or runs.of_message(token, None)):
            result = await original(run, *args, **kwargs)
        if not isinstance(result, dict) or result.get("status") != "retry":
            _queued.pop(key, None)
        return result

    rollback = module.UserRollback

    @wrap(module, "consume")
    async def consume(original: Function, stream: Any, run_id: Any, *args: Any, **kwargs: Any) -> Any:
        if str(run_id) in lost:
            raise rollback
        return await original(stream, run_id, *args, **kwargs)
