"""``DurableRun``: the SDK's ``TaskUpdater`` with checkpoints, so that another process can continue the run.

It adds ``last_checkpoint``, ``checkpoint``, ``effect`` and ``attempt``, and sends checkpoints and receipts to the
sidecar as event metadata ("marks"). A checkpoint travels on the event that it covers, so it never gets ahead of
the output. Clients see no marks: none is sent without a sidecar, and events sent only to carry marks ("carriers")
do not change the task.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar

from a2a.server.agent_execution import RequestContext
from a2a.server.events import EventQueue
from a2a.server.tasks import TaskUpdater
from a2a.types import (
    AgentCard,
    AgentExtension,
    Artifact,
    Message,
    Part,
    Task,
    TaskArtifactUpdateEvent,
    TaskState,
    TaskStatus,
    TaskStatusUpdateEvent,
)
from google.protobuf import json_format

from bridge.a2a.protocol.extension import CARRIER, CHECKPOINT, CONTINUES, EFFECT, RUN, URI
from sidecar.worker import validation
from sidecar.worker.ledger import DONE, INTENDED, NOT_DONE, UNKNOWN, Receipts, RunInfo, UnknownOutcome, to_wire

T = TypeVar("T")

INTENT_LEAD_S: Final = 0.02
INTENT_TURNS: Final = 200
"""How long an effect's call is delayed after its intent is enqueued.

A2A gives the agent no acknowledgement, so the run yields to the event loop until the SDK has written the intent to
the socket, where it survives the agent's death. With SDK 1.3.0 and an in-memory task store, 20 turns suffice, even
the first time; the delay in seconds is for task stores on disk.
"""


async def durable_run(context: RequestContext, event_queue: EventQueue) -> DurableRun:
    """Starts a run: announces the task if it is new, and reads the sidecar's resume data.

    Args:
        context: the executor's request context.
        event_queue: the executor's event queue.

    Returns:
        The run. Use it in place of a ``TaskUpdater``.
    """
    message = context.message
    info = RunInfo.parse(_run_metadata(context))
    task = context.current_task
    # A follow-up that names only its task may carry a newly generated context id; use the task's own.
    context_id = task.context_id if task else context.context_id or ""
    run = DurableRun(event_queue, context.task_id or "", context_id, info)
    if task is None:
        status = TaskStatus(state=TaskState.TASK_STATE_SUBMITTED)
        await event_queue.enqueue_event(
            Task(
                id=run.task_id,
                context_id=context_id,
                status=status,
                history=[_without_metadata(message)] if message else [],
            )
        )
    else:
        status = task.status
        run.know(artifact.artifact_id for artifact in task.artifacts)
    run.begin_from(status)
    return run


class DurableRun(TaskUpdater):
    """A ``TaskUpdater`` whose progress survives the death of its process.

    Attributes:
        last_checkpoint: the latest checkpoint by any process, or None.
        attempt: 1 for the first run of the task, 2 after the first takeover, and so on.
        info: the run metadata that the sidecar sent.
    """

    def __init__(self, event_queue: EventQueue, task_id: str, context_id: str, info: RunInfo) -> None:
        super().__init__(event_queue, task_id, context_id)
        self.info = info
        self.last_checkpoint: Any = info.checkpoint
        self.attempt = info.attempt
        self._receipts = Receipts(info.receipts)
        self._status = TaskStatus(state=TaskState.TASK_STATE_SUBMITTED)
        self._sent: dict[str, None] = {}

    @property
    def receipts(self) -> dict[str, Any]:
        """The result of every effect that has a receipt, by step name."""
        return self._receipts.results()

    def begin_from(self, status: TaskStatus) -> None:
        """Sets the task's current status, which carrier events repeat."""
        self._status = status

    def know(self, artifact_ids: Any) -> None:
        """Marks artifacts as already known to this process's SDK, which therefore accepts appends to them."""
        self._sent.update(dict.fromkeys(artifact_ids))

    async def update_status(
        self,
        state: TaskState,
        message: Message | None = None,
        timestamp: str | None = None,
        metadata: dict[str, Any] | None = None,
        *,
        checkpoint: Any = None,
    ) -> None:
        """Sends a status like ``TaskUpdater.update_status``, optionally with a checkpoint.

        Args:
            state: the task's new state.
            message: the status message.
            timestamp: ISO 8601; by default the current time.
            metadata: the event's metadata.
            checkpoint: JSON state that covers everything sent up to and including this event.
        """
        marks = self._checkpoint_marks(checkpoint)
        await super().update_status(state, message, timestamp, {**(metadata or {}), **marks} or None)
        self._status = TaskStatus(state=state, message=message)

    async def add_artifact(  # noqa: PLR0913, PLR0917 - the SDK's signature
        self,
        parts: list[Part],
        artifact_id: str | None = None,
        name: str | None = None,
        metadata: dict[str, Any] | None = None,
        append: bool | None = None,
        last_chunk: bool | None = None,
        extensions: list[str] | None = None,
        *,
        checkpoint: Any = None,
    ) -> None:
        """Sends a chunk like ``TaskUpdater.add_artifact``, optionally with a checkpoint.

        In a resumed run, ``append=True`` continues the task's existing artifact, so the artifact's id must be
        constant or stored in the checkpoint.

        Args:
            parts: the chunk's content.
            artifact_id: random by default; pass one to append later.
            name: the artifact's name.
            metadata: the artifact's metadata.
            append: whether the chunk continues the artifact.
            last_chunk: whether this is the artifact's last chunk.
            extensions: the artifact's extensions.
            checkpoint: JSON state that covers everything sent up to and including this chunk.
        """
        artifact_id = artifact_id or str(uuid.uuid4())
        marks = self._checkpoint_marks(checkpoint)
        if append and artifact_id not in self._sent and self.info.resumed:
            # The task has the artifact, but this process's SDK has never seen it and would refuse an append.
            append = False
            marks[CONTINUES] = True
            # Also mark the artifact: the agent's server stores its metadata, so the mark shows in GetTask too.
            metadata = {**(metadata or {}), CONTINUES: True}
        await self.event_queue.enqueue_event(
            TaskArtifactUpdateEvent(
                task_id=self.task_id,
                context_id=self.context_id,
                artifact=Artifact(
                    artifact_id=artifact_id, name=name, parts=parts, metadata=metadata, extensions=extensions
                ),
                append=append,
                last_chunk=last_chunk,
                metadata=marks or None,
            )
        )
        self._sent.pop(artifact_id, None)
        self._sent[artifact_id] = None

    async def checkpoint(self, state: Any) -> None:
        """Records a checkpoint that covers everything sent so far.

        Prefer ``add_artifact(..., checkpoint=state)``, which sends a chunk and its state atomically.

        Args:
            state: a JSON value. It is written in full each time, so keep it small.

        Raises:
            ValueError: the state is None, is not JSON or would not survive a round trip.
        """
        if state is None:
            raise ValueError("checkpoint: None is reserved for 'no checkpoint'; use {} or []")
        await self._send_marks(self._checkpoint_marks(state))

    async def effect(
        self,
        step: str,
        call: Callable[[str], Awaitable[T]],
        *,
        key: str | None = None,
        reconcile: Callable[[str], Awaitable[Any]] | None = None,
    ) -> T:
        """Performs a side effect that must not happen twice, such as a payment.

        Args:
            step: the effect's name, unique in the task and the same in every attempt.
            call: performs the effect. Takes the idempotency key to pass to the external service; returns a JSON
                value.
            key: the idempotency key; by default derived from the task and the step.
            reconcile: called with the key if an earlier attempt began the effect and left no receipt. Returns the
                effect's result, or ``NOT_DONE`` if it did not happen or the service deduplicates by key.

        Returns:
            The result of ``call``, from this attempt or an earlier one.

        Raises:
            UnknownOutcome: an earlier attempt left no receipt and there is no ``reconcile``.
            BadInput: ``call`` cannot be called with one argument.
            ValueError: ``call`` ran, but its result is not JSON. The effect may have happened and has no receipt.
        """
        validation.function("call", call, awaited=True)
        if self._receipts.done(step):
            recorded: T = self._receipts.result(step)
            return recorded
        open_key = self._receipts.open_key(step)
        key = open_key or key or f"{self.info.task or self.task_id}/{step}"
        if open_key is not None:
            if reconcile is None:
                await self._mark({"step": step, "phase": UNKNOWN, "key": key})
                raise UnknownOutcome(step, key)
            known = await reconcile(key)
            if known is not NOT_DONE:
                await self._mark({"step": step, "phase": DONE, "key": key, "result": to_wire(known, step)})
                settled: T = known
                return settled
        await self._mark({"step": step, "phase": INTENDED, "key": key})
        if self.info.supervised:
            await _head_start()
        result = await call(key)
        await self._mark({"step": step, "phase": DONE, "key": key, "result": to_wire(result, step)})
        return result

    async def _mark(self, mark: dict[str, Any]) -> None:
        self._receipts.record(mark)
        await self._send_marks({EFFECT: mark})

    def _checkpoint_marks(self, state: Any) -> dict[str, Any]:
        if state is None:
            return {}
        plain = to_wire(state, "checkpoint")
        self.last_checkpoint = plain
        return {CHECKPOINT: plain} if self.info.keeps_checkpoints() else {}

    async def _send_marks(self, marks: dict[str, Any]) -> None:
        """Sends marks on a carrier: an event that does not change the task, so clients need not see it."""
        if not self.info.supervised or not marks:
            return
        event: TaskArtifactUpdateEvent | TaskStatusUpdateEvent
        if self._sent:
            # An empty append leaves the agent's task unchanged; a repeated status would be added to its history.
            event = TaskArtifactUpdateEvent(
                task_id=self.task_id,
                context_id=self.context_id,
                artifact=Artifact(artifact_id=next(reversed(self._sent))),
                append=True,
                metadata=marks,
            )
        else:
            event = TaskStatusUpdateEvent(
                task_id=self.task_id,
                context_id=self.context_id,
                status=self._status,
                metadata={**marks, CARRIER: True},
            )
        await self.event_queue.enqueue_event(event)


def _run_metadata(context: RequestContext) -> Any:
    message = context.message
    if message is not None and RUN in message.metadata:
        return json_format.MessageToDict(message.metadata).get(RUN)
    return context.metadata.get(RUN)


def _without_metadata(message: Message) -> Message:
    """Returns a copy of the message without the sidecar's metadata, for the task's history."""
    copy = Message()
    copy.CopyFrom(message)
    if RUN in copy.metadata:
        del copy.metadata[RUN]
    return copy


async def _head_start() -> None:
    await asyncio.sleep(INTENT_LEAD_S)
    for _ in range(INTENT_TURNS):
        await asyncio.sleep(0)


def declare_durable(card: AgentCard) -> AgentCard:
    """Adds the durability extension to a card, unless it is already there.

    A sidecar sends resume data only to agents that declare it. Any other agent is silently run from the start
    after a takeover.

    Args:
        card: the agent's card, modified in place.

    Returns:
        The same card, so that this call can wrap the card's constructor.
    """
    if all(extension.uri != URI for extension in card.capabilities.extensions):
        card.capabilities.extensions.append(
            AgentExtension(
                uri=URI, description="Continues from its last checkpoint after a takeover.", required=False
            )
        )
    return card
