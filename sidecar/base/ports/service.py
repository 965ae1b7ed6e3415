"""The ``TaskService`` protocol, through which every A2A binding calls the runtime."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping
from typing import Protocol

from bridge.a2a.task.current_owner import Holder
from sidecar.base.ports.push import PushConfigs
from sidecar.base.records import (
    AcceptedMessage,
    Caller,
    Frame,
    Json,
    ListPage,
    ListQuery,
    SendCall,
    Use,
)


class TaskService(Protocol):
    """The runtime's task operations, independent of transport. Refusals are raised as ``RpcError``."""

    @property
    def receivers(self) -> PushConfigs:
        """The webhook operations."""
        ...

    @property
    def stale(self) -> bool:
        """Whether reads may be out of date, because this sidecar's session has lapsed."""
        ...

    async def authorize(self, task_id: str, caller: Caller, headers: Mapping[str, str], use: Use) -> Caller:
        """Returns the caller to pass to an operation on a task. For a task that it may not see, that owns nothing.

        Raises:
            RpcError: the agent refuses the credentials in ``headers``.
            AgentUnavailable: only the agent could admit the caller, and it does not respond.
        """
        ...

    async def resolve(self, task_id: str, caller: Caller) -> str:
        """Returns a task's own id, if a parent names its child by an alias; otherwise the id as it is."""
        ...

    async def moved_to(self, task_id: str) -> str:
        """Returns the task that the agent continued with this one's first message, or ""."""
        ...

    async def send(self, call: SendCall) -> AcceptedMessage:
        """Journals a message and schedules its run. Returns before the agent has responded."""
        ...

    def tail(
        self, task_id: str, after: int, *, since: str = "", past_questions: bool = False
    ) -> AsyncGenerator[list[Frame], None]:
        """Yields the committed events after a position, in batches.

        The iterator ends after a terminal frame, or after a question (input-required) unless ``past_questions`` is
        set. A send ends at a question, and a subscription continues to the end. ``since`` labels a follow-up
        message that may still be in the owner's inbox: only the events after that message are yielded.

        Raises:
            RpcError: the handoff ended with an error instead of a task.
        """
        ...

    async def answered(self, sent: AcceptedMessage) -> None:
        """Records that the response to this message was sent. The client does not wait for this write."""
        ...

    async def get(self, task_id: str, caller: Caller, history_length: int | None = None, seen: int = 0) -> bytes:
        """Returns the Task as JSON text. It is no older than the event at the position ``seen``."""
        ...

    async def snapshot(self, task_id: str, caller: Caller) -> tuple[int, bytes]:
        """Returns (seq, Task as JSON text) from one read; ``tail(task_id, seq)`` continues it without a gap.

        Refused if the task is terminal, because there is nothing to subscribe to.
        """
        ...

    async def running(self, task_id: str) -> bool:
        """Whether a task is journalled, has not ended, and does not wait for its client."""
        ...

    async def holder(self, task_id: str) -> Holder:
        """Returns a task's owner and attempt number. The caller must have checked access to the task."""
        ...

    async def list(self, query: ListQuery, caller: Caller, headers: Mapping[str, str]) -> ListPage:
        """Returns a page of the caller's tasks, newest status first."""
        ...

    async def cancel(self, task_id: str, caller: Caller, params: Json, headers: Mapping[str, str]) -> bytes:
        """Cancels a task on whichever sidecar owns it, and returns the Task as JSON text.

        The request's headers are forwarded, because the agent may use them to authorise the cancel.
        """
        ...

    @property
    def may_bypass(self) -> bool:
        """Whether requests may currently bypass the journal; ``passes`` decides for each request."""
        ...

    async def passes(self, task_id: str | None) -> bool:
        """Whether a request for this task, or for a new one (None), bypasses the journal."""
        ...

    def bypassing(self, caller: Caller, headers: Mapping[str, str]) -> TaskService:
        """The operations for one request that bypasses the journal: the agent responds, with its own ids."""
        ...

    async def adopt(self, task_id: str, caller: Caller, headers: Mapping[str, str]) -> bool:
        """Imports a task that only the agent knows into the journal; returns whether to retry the request."""
        ...
