"""Covers the run queue of LangGraph's server."""

from __future__ import annotations

import os

from .. import runs
from ..lazy import Any, Function
from ..patching import Refused, wrap

_queued: dict[str, runs.Run] = {}
"""By the id that LangGraph's server gives a run of a graph."""
_PROCESS = os.urandom(8).hex()
_MEMBER = "__dhp_run__"
"""A member of the server's record of a graph's run. ``langgraph dev`` saves these, and resumes them after a kill.

The sidecar runs such a task again, so the hook has the server roll the old run back. Otherwise the two would mix
their calls, and the re-run would find half a turn in its thread.
"""


def patch_runs(module: Any) -> None:
    """Notes which run queued a graph. The server's queue is a table, which no context follows."""

    @wrap(module, "create_valid_run")
    async def create(original: Function, *args: Any, **kwargs: Any) -> Any:
        created = await original(*args, **kwargs)
        if (run := runs.current()) is not None and isinstance(created, dict):
            _queued[str(created.get("run_id"))], created[_MEMBER] = run, [run.token, _PROCESS]
            if len(_queued) > runs.VALUES_MAX:  # a run that was canceled while queued stays here
                del _queued[next(iter(_queued))]
        return created


def _run_of(token: Any) -> runs.Run | None:
    try:
        return runs.of_message(token, None)
    except Refused:  # its process has died. Without a rollback, the thread would stay busy for ever
        return runs.Run(token)


def patch_worker(module: Any) -> None:
    """A graph works for the run that queued it, and is rolled back if that was in an earlier process."""
    lost: set[str] = set()

    @wrap(module, "worker")
    async def worker(original: Function, run: Any, *args: Any, **kwargs: Any) -> Any:
        key = str(run.get("run_id"))
        token, process = run.get(_MEMBER) or (None, _PROCESS)
        if process != _PROCESS:
            lost.add(key)
        with runs.using(_queued.get(key) or _run_of(token)):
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
