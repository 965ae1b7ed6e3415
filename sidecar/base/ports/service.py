"""The ``TaskService`` protocol, through which every A2A binding calls the runtime."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Mapping
from typing import Protocol

from bridge.a2a.task.current_owner import Holder
from sidecar.base.exchange import Relayed, ResponseTap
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


class TaskOperations(Protocol):
    """The runtime's task operations, independent of transport. Refusals are raised as ``RpcError``.

    A ``task_id`` is that of a journal, as ``locate`` returns it.
    """

    @property
    def receivers(self) -> PushConfigs:
        """The webhook operations."""
        ...

    async def authorize(self, task_id: str, caller: Caller, headers: Mapping[str, str], use: Use) -> Caller:
        """Returns the caller to pass to an operation on a task. For a task that it may not see, that owns nothing.

        Raises:
            RpcError: the agent refuses the credentials in ``headers``.
            AgentUnavailable: only the agent could admit the caller, and it does not respond.
        """
        ...

    async def locate(self, task_id: str, caller: Caller) -> str:
        """Returns the journal of the task that a client names; "" if none has it. It checks no access."""
        ...

    async def takes_cursor(self, task_id: str) -> bool:
        """Returns whether a client's ``Last-Event-ID`` for this task is a position in its journal."""
        ...

    async def moved_to(self, task_id: str) -> str:
        """Returns the task that the agent continued with this one's first message, or ""."""
        ...

    async def send(self, call: SendCall, tap: ResponseTap | None = None) -> AcceptedMessage:
        """Journals a message and schedules its run. Returns before the agent responds, to ``tap`` if it can."""
        ...

    def tail(
        self, task_id: str, after: int, *, since: str = "", past_questions: bool = False,
        tap: ResponseTap | None = None,
    ) -> AsyncGenerator[list[Frame], None]:  # fmt: skip
        """Yields the committed events after a position, in batches.

        The iterator ends after a terminal frame, or after a question (input-required) unless ``past_questions`` is
        set. A send ends at a question, and a subscription continues to the end. ``since`` labels a follow-up
        message that may still be in the owner's inbox: only the events after that message are yielded. The events
        that reach the client through ``tap`` are not.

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


class TaskService(TaskOperations, Protocol):
    """Also decides whether the journal or the agent answers a request.

    A ``forward_`` method sends the client's request to the agent if that still has the task. It returns whether
    the client is to get the response in the request's tap.
    """

    @property
    def stale(self) -> bool:
        """Whether reads may be out of date, because this sidecar's session has lapsed."""
        ...

    @property
    def may_bypass(self) -> bool:
        """Whether messages may currently bypass the journal."""
        ...

    @property
    def run_ids(self) -> Mapping[str, str]:
        """By public id, the agent's id for each task that it has run under a different one."""
        ...

    def note_bypass(self) -> None: ...

    async def bypassing(self, caller: Caller, headers: Mapping[str, str]) -> TaskOperations | None:
        """The operations for one request about a task without a journal, which the agent answers."""
        ...

    async def names_foreign_task(self, words: Iterable[str], caller: Caller) -> bool: ...

    async def judges_answer(self, task: str, public: str, caller: Caller, headers: Mapping[str, str]) -> bool: ...

    async def forward_get(
        self, task_id: str, public: str, caller: Caller, headers: Mapping[str, str], own: Relayed
    ) -> bool: ...

    async def forward_list(
        self, query: ListQuery, caller: Caller, headers: Mapping[str, str], own: Relayed
    ) -> bool: ...

    async def forward_cancel(
        self, task_id: str, params: Json, caller: Caller, headers: Mapping[str, str], own: Relayed
    ) -> bool: ...
