"""The orders that the console offers: which tasks each applies to, its form, and its execution."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping, Sequence
from hashlib import sha256
from typing import Any, NamedTuple

from starlette.datastructures import QueryParams

from bridge.errors import BridgeError
from bridge.forks.copies import FORK
from bridge.lifecycle.states import State
from bridge.lifecycle.work import PRINCIPAL
from sidecar.base.errors import BadInput, ConfigError, OrderRefused, SidecarError
from sidecar.base.ports import StoreInspector
from sidecar.base.records import Json, TaskOrder
from sidecar.base.util.background import spawn
from sidecar.base.util.caches import BoundedDict
from sidecar.base.util.command_line import REASON_MAX, visible
from sidecar.ops.answers import answer_of
from sidecar.ops.web.deps import ConsoleDeps
from sidecar.ops.web.index import Row
from sidecar.runtime.agent_state.task_ids import journal_of

TASKS_MAX = 1000
_AT_ONCE, _REMEMBERED = 4, 100
_DONE = {
    "retry": "sent again as",
    "discard": "discarded",
    "resolve": "resolved",
    "release": "released",
    FORK: "forked as",
}


class Action(NamedTuple):
    """An order that can be given for many tasks at once."""

    label: str
    effect: str
    applies: Callable[[Row], object]


ACTIONS = {
    "cancel": Action("Cancel", "Each task is canceled, as its client could do.", lambda row: not row.ended),
    "fail": Action("Fail", "Each task ends as failed, and its client sees the reason.", lambda row: not row.ended),
    "release": Action(
        "Release",
        "Each owner lets go of its task, and the next free sidecar or worker continues it.",
        lambda row: row.state in (State.CLAIMED, State.RUNNING),
    ),
    "retry": Action(
        "Retry",
        "Each dead letter runs again as a new task, which repeats no recorded effect.",
        lambda row: row.dead_letter,
    ),
    "discard": Action("Discard", "Each dead letter is kept, but no longer listed.", lambda row: row.dead_letter),
}


class Result(NamedTuple):
    """The outcome of one order: ``done``, ``not changed`` or ``unknown``."""

    task: str
    outcome: str
    text: str
    retried: str = ""


def orders_of(form: QueryParams, by: str) -> list[TaskOrder]:
    """Returns one order for each task that a form names.

    Raises:
        BadInput: the form is incomplete.
    """
    action, tasks = form.get("action", ""), [*dict.fromkeys(form.getlist("task"))]
    reason, deadline = form.get("why", "").strip(), form.get("deadline", "").strip()
    if action not in (*ACTIONS, "resolve", "accept", FORK):
        raise BadInput(f"{action!r} is not an action", f"choose one of {', '.join(ACTIONS)}")
    if not 0 < len(tasks) <= TASKS_MAX:
        raise BadInput(f"an order needs 1 to {TASKS_MAX:,} tasks", "go back and select some")
    if action == "fail" and not 0 < len(reason) <= REASON_MAX:
        raise BadInput(f"failing a task needs a reason of 1 to {REASON_MAX:,} characters", "go back and give one")
    details = _answers(form) | {"deadline": deadline, "force": "force" in form}
    details |= {"step": form.get("from", "").strip()} if action == FORK else {}
    return [TaskOrder(action, task, by, visible(reason, REASON_MAX), **details) for task in tasks]


def _answers(form: QueryParams) -> Json:
    """Returns a review's answers. Step names travel as JSON, because browsers change line breaks in a form."""
    done, not_done, responses = Json(), [], Json()
    for number, name in enumerate(form.getlist("step")):
        outcome, text, status, headers = (
            form.get(f"{field}-{number}", "").replace("\r\n", "\n")
            for field in ("outcome", "result", "status", "headers")
        )
        try:
            step = str(json.loads(name))
            if outcome == "done":
                fields, is_http = [*filter(str.strip, headers.split("\n"))], f"status-{number}" in form
                result, response = answer_of(text if text.strip() else None, status, fields, is_http=is_http)
                (responses if response else done)[step] = response or result
            elif (text + status + headers).strip():
                raise ValueError("the next run makes the call itself, so it takes no result, status or header")
            elif outcome == "not_done":
                not_done.append(step)
        except (ValueError, ConfigError) as error:
            raise BadInput(f"the answer to {name} cannot be used: {error}", "go back and correct it") from None
    if not (review := form.get("review", "1")).isdecimal() or len(review) > 9:
        raise BadInput("the form names no review", "open the page of reviews again")
    return {"done": done, "not_done": tuple(not_done), "responses": responses, "review": int(review)}


class Submissions:
    """Carries each form out once. A double click or a reload gets the results of the first submission."""

    def __init__(self, deps: ConsoleDeps, store: StoreInspector) -> None:
        self._deps, self._store = deps, store
        self._known = BoundedDict[bytes, asyncio.Task[list[Result]]](_REMEMBERED)

    async def carry_out(self, form: QueryParams, orders: Sequence[TaskOrder]) -> list[Result]:
        """Returns the results of a form's orders. They go on if the browser hangs up, as at a second click."""
        key = sha256(str(form).encode()).digest()
        if (first := self._known.get(key)) is not None:
            results = await asyncio.shield(first)
            if any(result.outcome == "done" for result in results) and not await self._asks_again(orders[0]):
                return results
        self._known[key] = work = spawn(carry_out(orders, self._deps, self._store))
        return await asyncio.shield(work)

    async def _asks_again(self, order: TaskOrder) -> bool:
        """Returns whether a later review is open. The refusal of the old answer then says so."""
        view = await self._store.view(await journal_of(self._store, order.task))
        return order.action == "resolve" and view is not None and view.state == State.REVIEW


async def carry_out(orders: Sequence[TaskOrder], deps: ConsoleDeps, store: StoreInspector) -> list[Result]:
    """Executes orders, a few at a time. One that fails does not stop the others."""
    turns = asyncio.Semaphore(_AT_ONCE)

    async def execute(order: TaskOrder) -> Mapping[str, Any]:
        async with turns:
            view = await store.view(order.task)
            if view is not None and view.principal == PRINCIPAL and not view.listed:
                return await asyncio.to_thread(deps.order_work, order)
            return await deps.order_task(order._replace(deadline=""))

    async def result(order: TaskOrder) -> Result:
        try:
            answer = await execute(order)
        except (OrderRefused, BadInput) as error:
            return Result(order.task, "not changed", str(error))
        except SidecarError as error:
            return Result(order.task, "unknown", str(error))
        except BridgeError as error:
            return Result(order.task, "not changed", f"its journal is damaged: {error}")
        text = _DONE.get(order.action, f"it is {answer['state']}")
        return Result(order.task, "done", text, answer.get("retried") or answer.get(FORK, ""))

    return await asyncio.gather(*map(result, orders))
