"""Fan-out of committed events: all followers of a task get the same events in the same order.

The owner publishes entries only after their commit. Followers on the owner's sidecar read them from a small
buffer; slow followers and those on other sidecars read from the store. A follower that disconnects does not affect
the task.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, aclosing, contextmanager, nullcontext
from functools import partial
from itertools import takewhile
from typing import NamedTuple

from bridge.a2a.protocol.dialect import AUTH_REQUIRED
from bridge.a2a.task.journal_fold import notice_of
from bridge.journal import REVIEWS, Entry, Kind
from bridge.jsontext import parse, parse_stored, write
from bridge.lifecycle import answered
from bridge.run.transitions import TURN_ENDED
from sidecar.base.errors import RpcError, SidecarError
from sidecar.base.exchange import ResponseTap
from sidecar.base.records import Frame, Json
from sidecar.base.resources import memory
from sidecar.base.responses import AgentResponse

# -----------------------------------------------------------------------------------------------------------------
# Conversion of journal entries to notes: the events, stream ends and errors that a follower sees.
#
# The same code handles entries from memory and from the store, so a stream is the same on every sidecar.


_EVENT_FIRST = b'{"event":'
_ERROR_FIRST = b'{"error":'
_FINAL_FIRST = b'{"final":true,'
_EVENT_MARK = b'"event":'
_UNKNOWN_OUTCOME: Json = {"code": -32603, "message": "The task ended without an answer from its agent."}


class StreamItem(NamedTuple):
    """One journal entry in the form that a task's subscribers read.

    Attributes:
        seq: the journal position.
        event: the StreamResponse as JSON text, or None if the entry has no event.
        ends: the entry is terminal.
        pauses: the task now waits for input.
        error: a JSON-RPC error object, in place of an event.
        answers: the position of the input that the error answers, or 0 for the whole task.
        input: the ``input_label``, if the entry is a client's later message.
        elsewhere: the task and position to continue from, if the message belonged to another task.
        fence: the fence number under which the entry was written.
        response: the agent's HTTP response to the input at ``answers``, encrypted.
        final: see ``Frame``.
        is_notice: the event is the sidecar's notice of a review.
    """

    seq: int
    event: bytes | None
    ends: bool = False
    pauses: bool = False
    error: Json | None = None
    answers: int = 0
    elsewhere: Json | None = None
    input: str = ""
    fence: int = 0
    response: Json | None = None
    final: bool = False
    is_notice: bool = False


def event_text(body: bytes) -> bytes | None:
    """Returns the StreamResponse in a body without parsing it. ``event`` is always the last member."""
    if body.startswith(_EVENT_FIRST):
        return body[len(_EVENT_FIRST) : -1]
    mark = body.find(_EVENT_MARK)
    return None if mark < 0 else body[mark + len(_EVENT_MARK) : -1]


def input_label(message_id: str, digest: str) -> str:
    """Names a later message whose position is not known. Its id is not enough: other messages may have it too."""
    return f"{digest} {message_id}"


def items_after(notes: Sequence[StreamItem], label: str) -> tuple[Sequence[StreamItem], int]:
    """Returns the items after a message and its position; if it is absent, 0 and an error at the task's end."""
    for index, note in enumerate(notes):
        if note.input == label:
            return notes[index + 1 :], note.seq
    return [StreamItem(note.seq, None, error=TURN_ENDED) for note in notes if note.ends], 0


def stream_items(entries: Iterable[Entry]) -> list[StreamItem]:
    """Converts journal entries to stream items, in order."""
    notes: list[StreamItem] = []
    for entry in entries:
        kind, body = entry.kind, entry.body or b"{}"
        if kind is Kind.EVENT:
            is_final = body.startswith(_FINAL_FIRST)
            notes.append(StreamItem(entry.seq, event_text(body), fence=entry.fence.n, final=is_final))
        elif kind is Kind.INPUT:
            fields = parse(body)
            notes.append(
                StreamItem(entry.seq, None, input=input_label(fields.get("id", ""), fields.get("digest", "")))
            )
        elif kind in REVIEWS and "status" in (review := parse_stored(body)).get("notice", ()):
            notice = review["notice"] if "told" in review else notice_of(review)
            notes.append(
                StreamItem(entry.seq, write({"statusUpdate": notice}), fence=entry.fence.n, is_notice=True)
            )
        elif kind is Kind.SUSPENDED:
            # Credentials may arrive out of band, so streams stay open during auth-required (A2A §7.6).
            notes.append(StreamItem(entry.seq, None, pauses=parse(body).get("state") != AUTH_REQUIRED))
        elif kind in (Kind.COMPLETED, Kind.FAILED, Kind.CANCELED, Kind.REJECTED):
            notes.append(StreamItem(entry.seq, event_text(body), ends=True, fence=entry.fence.n))
        elif kind in (Kind.REPLY, Kind.EXPIRED):
            event = None if body.startswith(_ERROR_FIRST) else event_text(body)
            fields = {} if event else parse(body)
            elsewhere = fields.get("elsewhere")
            error = (
                None if event or elsewhere or fields.get("streamed") else fields.get("error") or _UNKNOWN_OUTCOME
            )
            notes.append(StreamItem(entry.seq, event, True, error=error, elsewhere=elsewhere, fence=entry.fence.n))
        elif kind is Kind.ANSWERED:
            match answered.decode(parse(body)):
                case answered.ClientsReleased():
                    notes.append(StreamItem(entry.seq, None, pauses=True))
                case answered.InputRefused(_, position, refusal) if refusal:
                    notes.append(StreamItem(entry.seq, None, error=refusal, answers=position))
                case answered.HeadersReceived(position, response) if response:
                    notes.append(StreamItem(entry.seq, None, answers=position, response=response))
    return notes


# -----------------------------------------------------------------------------------------------------------------
# Per-task channels and the hub that holds them.


READ_LIMIT = 500
READ_BYTES = 1 << 20
MEMORY_BYTES_MAX = 1 << 20

Read = Callable[[str, int, int, int], Awaitable[list[Entry]]]
Unseal = Callable[[Json], AgentResponse]
Watch = Callable[[str, int], AbstractContextManager[None]]


class TaskChannel:
    """The buffer and wake-up signal for the followers of one task.

    Attributes:
        live: this process owns the handoff, so ``head`` is its newest committed position.
        base: everything after this position, up to ``head``, is in memory.
        head: the newest committed position that was published here.
        paused_at: the position of the newest entry here that has ended a turn or released its clients.
        version: grows with every change; followers wait for it to differ.
    """

    __slots__ = (
        "_changed",
        "_size",
        "base",
        "failure",
        "followers",
        "head",
        "live",
        "notes",
        "paused_at",
        "version",
    )

    def __init__(self) -> None:
        self.live = False
        self.base = 0
        self.head = self.paused_at = 0
        self.version = 0
        self.followers = 0
        self.failure: SidecarError | None = None
        self.notes: deque[StreamItem] = deque()
        self._size = 0
        self._changed: asyncio.Future[None] | None = None

    def publish(self, notes: Sequence[StreamItem], head: int) -> None:
        """Buffers committed stream items and wakes the task's followers."""
        for note in notes:
            self.notes.append(note)
            self._size += len(note.event or b"") + 64
            if note.ends or note.pauses:
                self.paused_at = note.seq
        self.head = head
        while self._size > MEMORY_BYTES_MAX:
            dropped = self.notes.popleft()
            self.base = dropped.seq
            self._size -= len(dropped.event or b"") + 64
        self.wake()

    def open_at(self, head: int) -> None:
        """Marks the handoff as owned by this process from position ``head``, with an empty buffer."""
        self.notes.clear()
        self._size = 0
        self.base = self.head = head
        self.live = True
        self.wake()

    def since(self, after: int) -> list[StreamItem] | None:
        """Returns the stream items after a position, or None if the buffer does not reach back that far."""
        if not self.live or after < self.base:
            return None
        if after >= self.head:
            return []
        return [*takewhile(lambda note: note.seq > after, reversed(self.notes))][::-1]

    def wake(self) -> None:
        """Wakes all followers."""
        self.version += 1
        if self._changed is not None and not self._changed.done():
            self._changed.set_result(None)
        self._changed = None

    def raise_failure(self, since: SidecarError | None) -> None:
        """Raises the channel's failure, unless the follower has found it there."""
        if self.failure is not since and self.failure is not None:
            raise self.failure

    async def changed(self, seen: int) -> None:
        """Waits until ``version`` differs from ``seen``."""
        if self.version != seen:
            return
        if self._changed is None:
            self._changed = asyncio.get_running_loop().create_future()
        await asyncio.shield(self._changed)


class StreamHub:
    """The channels of all tasks that this process owns or follows.

    Args:
        read: reads a task's committed entries after a position, up to a count and a byte limit.
        watch: subscribes to the store's change notices while a follower waits on a task owned by another process.
        unseal: decrypts an agent's HTTP response stored in a journal.
    """

    def __init__(self, read: Read, watch: Watch, unseal: Unseal = AgentResponse.from_json) -> None:
        self._read, self._watch, self._unseal = read, watch, unseal
        self._channels: dict[str, TaskChannel] = {}

    def channel(self, task_id: str) -> TaskChannel:
        """Returns a task's channel, creating it if needed."""
        channel = self._channels.get(task_id)
        if channel is None:
            channel = self._channels[task_id] = TaskChannel()
        return channel

    def release(self, task_id: str) -> None:
        """Marks the handoff as no longer owned here. Its followers continue from the store."""
        channel = self._channels.get(task_id)
        if channel is not None:
            channel.live = False
            channel.notes.clear()
            channel.wake()
            self._forget(task_id, channel)

    def unload(self, task_id: str) -> None:
        """Empties an owned task's buffer. Followers that are behind continue from the store."""
        channel = self._channels.get(task_id)
        if channel is not None and channel.live:
            channel.open_at(channel.head)

    def publish(self, task_id: str, notes: Sequence[StreamItem], head: int) -> None:
        """Passes entries committed by this process to the task's local followers."""
        channel = self._channels.get(task_id)
        if channel is None:
            return
        if channel.live:
            channel.publish(notes, head)
        else:
            channel.wake()

    def wake(self, task_ids: Iterable[str] | None) -> None:
        """Wakes the followers of these tasks (None: all tasks) after a commit by another process."""
        names = list(self._channels) if task_ids is None else task_ids
        for task_id in names:
            channel = self._channels.get(task_id)
            if channel is not None and not channel.live:
                channel.wake()

    def wake_followers(self, task_id: str) -> None:
        """Wakes the followers of one task."""
        if (channel := self._channels.get(task_id)) is not None:
            channel.wake()

    def fail(self, task_id: str, error: SidecarError) -> None:
        """Ends the task's open tails with an error. Tails opened later are not affected."""
        channel = self._channels.get(task_id)
        if channel is not None:
            channel.failure = error
            channel.wake()

    @contextmanager
    def _following(self, task_id: str) -> Iterator[TaskChannel]:
        channel = self.channel(task_id)
        channel.followers += 1
        try:
            yield channel
        finally:
            channel.followers -= 1
            self._forget(task_id, channel)

    def _forget(self, task_id: str, channel: TaskChannel) -> None:
        if not channel.followers and not channel.live:
            self._channels.pop(task_id, None)

    async def next_events(self, task_id: str, after: int) -> tuple[list[Frame], int]:
        """Returns the next batch of committed events after a position, and the last position read."""
        notes, head = await self._notes(task_id, after)
        return [_frame(note, note.event) for note in notes if note.event is not None], head

    async def _notes(self, task_id: str, after: int) -> tuple[Sequence[StreamItem], int]:
        channel = self._channels.get(task_id)
        if channel is not None and (notes := channel.since(after)) is not None:
            return notes, channel.head
        entries = await self._read(task_id, after, READ_LIMIT, READ_BYTES)
        return stream_items(entries), entries[-1].seq if entries else after

    async def tail(
        self, task_id: str, after: int, *, since: str = "", past_questions: bool = False,
        tap: ResponseTap | None = None,
    ) -> AsyncGenerator[list[Frame], None]:  # fmt: skip
        """Yields committed events after a position; see ``ports.TaskService.tail``."""
        elsewhere: Json | None = None
        reservation = memory.current()
        reservation.release()
        with self._following(task_id) as channel:
            cursor = after
            failures_before = channel.failure
            while True:
                if tap is not None and await _relay(tap, channel, after, failures_before):
                    return
                cursor = max(cursor, tap.position if tap else 0)
                seen = channel.version
                notes, head = await reservation.load(partial(self._notes, task_id, cursor), _cost)
                if tap is not None and tap.is_busy:
                    continue
                if since:
                    notes, input_seq = items_after(notes, since)
                    since, after = ("", input_seq) if input_seq else (since, after)
                frames, ended, error = _frames(notes, after, past_questions=past_questions)
                if tap is not None and (frames or ended) and await _leave(tap, ended=ended, error=error):
                    frames = []
                response = [] if past_questions else self._response(notes, after)  # not to subscribers
                for batch in filter(None, (response, frames)):
                    yield batch
                if error is not None:
                    raise self._error(error)
                if ended:
                    elsewhere = next((note.elsewhere for note in notes if note.elsewhere), None)
                    break
                notes, frames, batch = (), [], []  # they may be large, and the next event may be hours away
                reservation.release()
                if head > cursor:
                    cursor = head
                    continue
                channel.raise_failure(since=failures_before)
                with nullcontext() if channel.live else self._watch(task_id, cursor):
                    await channel.changed(seen)
        if elsewhere is not None:
            redirected = self.tail(elsewhere["task"], elsewhere["after"], past_questions=past_questions)
            async with aclosing(redirected) as batches:
                async for frames in batches:
                    yield [frame._replace(journal=frame.journal or elsewhere["task"]) for frame in frames]

    def _response(self, notes: Sequence[StreamItem], position: int) -> list[Frame]:
        """Returns a frame with the headers of the agent's newest response to the message at a position, if any."""
        for note in reversed(notes):
            if note.response and note.answers == position and (headers := self._unseal(note.response).headers):
                return [Frame(note.seq, b"", False, headers=headers)]
        return []

    def _error(self, error: Json) -> RpcError:
        return RpcError.of(error).with_response(self._unseal(error["http"]) if "http" in error else None)


async def _relay(tap: ResponseTap, channel: TaskChannel, after: int, failure: SidecarError | None) -> bool:
    """Writes the agent's own response while it stands in for the journal's events. Returns whether it is whole.

    Args:
        tap: has the response.
        channel: of its task.
        after: the position of the client's message.
        failure: the channel's failure from before the client came.
    """
    while tap.is_busy:
        seen = channel.version
        if channel.paused_at > after and not tap.is_complete:  # the sidecar has ended the turn itself
            tap.stop()
        await tap.flush()
        channel.raise_failure(since=failure)
        if tap.is_busy:
            await channel.changed(seen)
    return tap.is_delivered


async def _leave(tap: ResponseTap, *, ended: bool, error: Json | None) -> bool:
    """Closes a tap, since the journal goes on. Returns whether the client has got the agent's own error."""
    is_delivered = (error is not None or (ended and tap.ends_in_error)) and await tap.deliver_rest()
    tap.close()
    return is_delivered


def _cost(read: tuple[Sequence[StreamItem], int]) -> int:
    """Estimates the memory for sending stream items to one client."""
    return memory.ANSWER_COPIES * sum([len(note.event or b"") for note in read[0]])


def _frame(note: StreamItem, event: bytes) -> Frame:
    return Frame(note.seq, event, note.ends, note.fence, (), note.final)


def _frames(
    notes: Sequence[StreamItem], started_after: int, *, past_questions: bool
) -> tuple[list[Frame], bool, Json | None]:
    frames: list[Frame] = []
    for index, note in enumerate(notes):
        if note.error is not None:
            if note.answers in (0, started_after):
                # The sender of a refused message must not take another message's question for its result.
                overtaken = note.answers and any(each.pauses for each in notes[:index])
                return [] if overtaken else frames, True, note.error
            continue
        if note.event is not None:
            frames.append(_frame(note, note.event))
        ends = note.ends or (
            note.pauses and not past_questions and _still_waits(notes[index + 1 :], started_after)
        )
        if ends:
            if frames and not frames[-1].ends:
                frames[-1] = frames[-1]._replace(ends=True)
            return frames, True, None
        if note.pauses and not past_questions and frames:  # the question has its answer, so the stream goes on
            frames[-1] = frames[-1]._replace(final=False)
    return frames, False, None


def _still_waits(later: Sequence[StreamItem], position: int) -> bool:
    """Returns whether the notes after a question concern only other senders. If not, a follower reads on."""
    return all(
        note.response or note.is_notice or (note.error and note.answers not in (0, position)) for note in later
    )
