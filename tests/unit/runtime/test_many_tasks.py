"""Work that must not grow with the number of tasks at work, counted in operations."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from bridge.calls.identity.attribution import RUN_HEADER
from bridge.journal import Fence
from bridge.lifecycle.handoff import Handoff
from sidecar.base.errors import StoreUnavailable
from sidecar.recorder.proxy.admission.attribution import Attribution
from sidecar.runtime.agent_state.runs import Run, Runs, token_of_run
from sidecar.runtime.journals import journal as journals
from tests.unit.bridge.steps.test_attribution import prompt
from tests.unit.runtime.parts import Parts
from tests.unit.runtime.test_new_journal import TASK

TASKS = [f"task-{number}" for number in range(20)]


async def settle() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


def owning(handoff_row) -> Parts:
    parts = Parts(MagicMock(handoff_row=handoff_row, is_outbid=lambda row, _: row == TASKS[-1]))
    parts.ownership.owners.update({task: Mock() for task in TASKS})
    return parts


def abandoned(parts: Parts) -> list[str]:
    return [task for task, owner in parts.ownership.owners.items() if owner.journal.abandon.called]


async def test_after_a_lapse_no_task_waits_for_the_check_of_another() -> None:
    asked, answer = [], asyncio.Event()

    async def handoff_row(task):
        asked.append(task)
        await answer.wait()
        return task

    parts = owning(handoff_row)
    checking = asyncio.ensure_future(parts.ownership.yield_claimed())
    await settle()
    assert asked == TASKS
    answer.set()
    await checking
    assert abandoned(parts) == TASKS[-1:]


async def test_one_unread_row_fails_that_check_and_the_other_rows_still_count() -> None:
    parts = owning(AsyncMock(side_effect=[StoreUnavailable("the store is away"), *TASKS[1:]]))
    with pytest.raises(StoreUnavailable):
        await parts.ownership.yield_claimed()
    assert abandoned(parts) == TASKS[-1:]


async def test_a_call_sleeps_through_a_lapse_and_the_renewal_wakes_it(monkeypatch) -> None:
    monkeypatch.setattr(journals, "PROOF_POLL_S", 0)
    monkeypatch.setattr(journals, "LAPSED_POLL_S", 3600)
    clock, store = SimpleNamespace(monotonic=lambda: 0.0), MagicMock()
    parts = Parts(store, clock=clock)
    journal = journals.OwnedJournal(parts.env, parts.lease, store, Mock(), Handoff.absent(TASK), Fence(1, "aa"))
    clock.monotonic = lambda: 100.0
    waiting = asyncio.ensure_future(journal.may_act())
    await settle()
    assert (waiting.done(), store.holds.call_count) == (False, 1)
    parts.lease.extend(1)  # its reply came too late to end the lapse
    await settle()
    assert (waiting.done(), store.holds.call_count) == (False, 2)
    parts.lease.extend(parts.lease.now_ms())
    await settle()
    assert waiting.result()


@pytest.mark.parametrize(("quoted", "is_certain"), [(TASKS[0], True), (TASKS[1], False)])
async def test_other_runs_are_read_only_for_a_call_that_lacks_its_own_message(quoted, is_certain) -> None:
    parts, runs = Parts(MagicMock()), Runs()
    for task in TASKS:
        messages = Mock(return_value=[{"parts": [{"text": f"the order of {task}"}]}])
        journal = Mock(lost=asyncio.Event())
        runs.active[token_of_run(task, 1)] = Run(task, 1, token_of_run(task, 1), messages, journal)
    store = AsyncMock(**{f"{name}.return_value": [] for name in ("handoffs_at_work", "open_handoffs")})
    attribution = Attribution(parts.env, parts.lease, parts.agent, store, MagicMock(), runs, MagicMock())
    origin = await attribution.origin_of(prompt(f"the order of {quoted}"), {RUN_HEADER: token_of_run(TASKS[0], 1)})
    read = [run.task for run in runs.active.values() if run.messages.called]
    assert (origin.is_certain, read) == (is_certain, TASKS[:1] if is_certain else TASKS)
