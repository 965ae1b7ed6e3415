"""A request does not hang when its task ends at another sidecar while it is being read."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import NoReturn
from unittest.mock import AsyncMock, MagicMock

import pytest

from bridge.a2a.protocol.dialect import COMPLETED
from bridge.a2a.protocol.faults import A2AFault
from bridge.consensus.quorum import VoterView
from bridge.journal import Draft, Entry, Fence, Kind, chain, genesis, tip_of
from bridge.jsontext import write
from sidecar.base.config import load
from sidecar.base.errors import RpcError
from sidecar.base.records import Caller, HandoffRow, KeyRow, SendCall, TaskView
from sidecar.runtime.agent_state.lookups import redirect_first_message
from sidecar.runtime.journals.streams import StreamHub
from sidecar.runtime.ownership.owner import OwnerTable
from sidecar.runtime.requests.access import AccessControl
from sidecar.runtime.requests.intake import Intake
from sidecar.runtime.requests.push_configs import TaskPushConfigs
from sidecar.runtime.requests.reads import TaskQueries
from sidecar.runtime.service import RuntimeTaskService
from sidecar.store.sqlite.store import SqliteStore
from tests.unit.runtime.parts import Parts

ME, FENCE, WORKING = Caller(), Fence(1, "s"), "TASK_STATE_WORKING"
BEGUN = {"task": {"id": "t", "contextId": "c", "status": {"state": WORKING}}}
END = {"statusUpdate": {"taskId": "t", "contextId": "c", "status": {"state": COMPLETED}}}
DRAFTS = [Draft(Kind.EVENT, write({"event": BEGUN})), Draft(Kind.COMPLETED, write({"event": END}))]
JOURNAL = chain(genesis("t"), FENCE, 1, DRAFTS)
MESSAGE = {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": "more"}]}
LOOKS = range(1, 5)


class Elsewhere:
    """SqliteStore and ownership of a sidecar that does not own the task. The row for reads lags, as a voter's may.

    Args:
        ends_at: the look at the store from which on the task has ended; at the latest when its owner is told.
    """

    once_started = SqliteStore.once_started
    requirement = AsyncMock(closed_groups=[])

    def __init__(self, ends_at: int) -> None:
        self.owners = OwnerTable()
        self._looks_left = ends_at

    def _journal(self) -> list[Entry]:
        self._looks_left -= 1
        return JOURNAL[:1] if self._looks_left > 0 else JOURNAL

    async def view(self, task: str) -> TaskView:
        return TaskView(task, "", ME.principal, "c", "running", WORKING, 1, True)

    async def handoff_row(self, task: str) -> HandoffRow:
        journal = self._journal()
        voter = VoterView(FENCE, tip_of(task, journal), len(journal))
        return HandoffRow(task, voter, "s", False, journal == JOURNAL, state="", task_state="", status_at=0)

    async def entries(self, task: str, after: int, *limits: int) -> list[Entry]:
        return self._journal()[after:]

    async def keys(self, digest: str) -> list[KeyRow]:
        return [KeyRow(digest, 0, "t", "another intent", answered=True)]

    async def in_reach(self, task: str) -> None:
        self._journal()

    async def cancel(self, *what: object) -> bool:
        self._looks_left = 0
        return False

    async def deliver_input(self, *what: object) -> int:
        self._looks_left = 0
        return 0

    inbox_put = deliver_input


def tasks_of(there: Elsewhere) -> RuntimeTaskService:
    def watch(task: str, after: int) -> NoReturn:
        pytest.fail("the client waits for the end of a task that has ended")

    parts = Parts(there, config=load({"auth.mode": "none"}, {}), hub=StreamHub(there.entries, watch))
    env, lease, link, credentials = parts.env, parts.lease, parts.link, parts.credentials
    reading, access = (
        TaskQueries(env, lease, there, there),
        AccessControl(env, link, there, credentials, there, None),
    )
    receivers = TaskPushConfigs(env, link, there, parts.hub, parts.sender, there, reading)
    intake = Intake(
        env, lease, parts.agent, there, credentials, parts.claimer, there, reading, receivers, access, MagicMock()
    )
    return RuntimeTaskService(
        env, lease, parts.peers, there, parts.hub, credentials, ownership=there, bypass=None, reading=reading,
        receivers=receivers, access=access, intake=intake, forwarder=MagicMock(), agent=parts.agent, bindings=None,
    )  # fmt: skip


async def shown(tasks: RuntimeTaskService, after: int, since: str = "") -> str:
    return str([frame.event async for batch in tasks.tail("t", after, since=since) for frame in batch])


@pytest.mark.parametrize("ends_at", LOOKS)
async def test_a_late_cancel_is_refused(ends_at: int) -> None:
    with pytest.raises(A2AFault, match=COMPLETED) as raised:
        await tasks_of(Elsewhere(ends_at)).cancel("t", ME, {}, {})
    assert raised.value.name == "TaskNotCancelable"


@pytest.mark.parametrize("ends_at", LOOKS)
async def test_a_message_with_a_reused_id_learns_that_the_task_ended(ends_at: int) -> None:
    tasks = tasks_of(Elsewhere(ends_at))

    async def send() -> None:
        sent = await tasks.send(SendCall({"message": MESSAGE | {"taskId": "t"}}, ME, (), {}, 100, "1.0"))
        await shown(tasks, sent.after, sent.since)

    with pytest.raises((A2AFault, RpcError), match=f"{COMPLETED}|not delivered"):
        await send()


@pytest.mark.parametrize("ends_at", LOOKS)
async def test_a_message_answered_within_this_task_learns_that_it_ended(ends_at: int) -> None:
    there = Elsewhere(ends_at)
    other = SimpleNamespace(dispatched={"intent": {"inputs": {"message": MESSAGE}}}, push=None)
    where = await redirect_first_message(there, asyncio.Event(), other, ME, "t")
    assert COMPLETED in await shown(tasks_of(there), where["after"])
