"""Plain records about tasks, shared by the A2A bindings, the runtime and the stores."""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, NamedTuple

from bridge.consensus.lease import Evidence
from bridge.consensus.quorum import VoterView
from bridge.entries import DispatchedBody, PushBody
from sidecar.base.errors import OrderRefused
from sidecar.base.responses import HeaderPairs

Json = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Caller:
    """The identity of a client. It is part of every key, so another caller's task is reported as not found."""

    tenant: str = ""
    principal: str = "anonymous"

    @classmethod
    def of(cls, dispatched: DispatchedBody) -> Caller:
        """Returns the creator of a task, from the body of its ``dispatched`` entry."""
        return cls(dispatched["key"]["tenant"], dispatched["key"]["principal"])


class Use(StrEnum):
    """What a request does with a task. Only a read may rely on a cached decision about access."""

    READ = "read"
    CHANGE = "change"
    PUSH = "push"  # reads or changes its push notification configurations


REPLY_KEYS_MAX = 10_000
"""How many rows a store returns for the key of a context's replies. Those rows have no ``intent``."""


@dataclass(frozen=True, slots=True)
class KeyRow:
    """The idempotency record that maps a client's message to its dispatch.

    Attributes:
        key_hash: hash of tenant, principal, task and messageId.
        generation: counts dispatches under one key, from 0.
        task_id: the task that the message created or, for a follow-up, belongs to.
        intent: handoff id, or the digest of a follow-up's content.
        answered: the response was sent, so a repeat counts as a new message.
    """

    key_hash: str
    generation: int
    task_id: str
    intent: str
    answered: bool


@dataclass(frozen=True, slots=True)
class TaskView:
    """The row that reads and lists use: a view of the journal, written in the same transaction.

    Attributes:
        task_id, tenant, principal, context_id: the task's ids and its caller.
        state: the handoff's state (``bridge.lifecycle.states.State``).
        task_state: the A2A task state, "" before the first event.
        status_at: the status timestamp in Unix milliseconds; lists sort by it.
        listed: false for replies and for dispatches that no client has seen.
        finished: the final Task as JSON text, once terminal; also None if it is too large for a row.
    """

    task_id: str
    tenant: str
    principal: str
    context_id: str
    state: str
    task_state: str
    status_at: int
    listed: bool
    finished: bytes | None = None


@dataclass(frozen=True, slots=True)
class AppendMetadata:
    """Data that is sent to a voter with an append but is not part of the journal.

    Attributes:
        view: the row for reads. A voter serves it only once it knows that ``view_seq`` is committed.
        view_seq: the journal position that the view reflects.
        keys: message keys that the entries establish or answer; a voter stores them immediately.
        inbox: ids of the rows in the sender's own inbox that the entries consume. Other voters ignore them.
    """

    view: TaskView | None = None
    view_seq: int = 0
    keys: tuple[KeyRow, ...] = ()
    inbox: tuple[int, ...] = ()


NO_METADATA = AppendMetadata()


@dataclass(frozen=True, slots=True)
class SessionCard:
    """The self-description that a sidecar sends with every lease renewal.

    Attributes:
        name: the sidecar's name, which is stable across restarts.
        session: the nonce of this process.
        incarnation: increases with every restart.
        group: the group of agents that can continue each other's tasks.
        role: voter, standby or gateway.
        url: its address for A2A clients.
        peer_url: its address for other sidecars.
        ready: its agent is usable.
        draining: it is shutting down and takes no new work.
        capacity: how many more handoffs it would take.
        idle: it owns nothing. While it listens to a voter, that voter counts it as alive without renewals.
    """

    name: str
    session: str
    incarnation: int
    group: str = ""
    role: str = ""
    url: str = ""
    peer_url: str = ""
    ready: bool = False
    draining: bool = False
    capacity: int = 0
    idle: bool = False


class MemberOrder(NamedTuple):
    """An operator's order to change the member list.

    Attributes:
        action: ``add``, ``remove``, ``force``, or ``plan`` (a dry run of ``force``).
        what: the members concerned, comma-separated.
        cluster: the cluster that the order is for.
        list: the version of the member list that the operator has seen.
        by: the operator's name, for the record.
    """

    action: str
    what: str
    cluster: str
    list: int
    by: str = ""


class TaskOrder(NamedTuple):
    """An operator's order for one task.

    Attributes:
        action: ``resolve``, ``retry``, ``discard``, ``cancel``, ``fail``, ``release``, ``move``,
            ``erase`` or ``fork``.
        task: the full task id.
        by: the operator's name, for the record.
        why: the reason that the client sees when the task is failed.
        to: the name of the sidecar to move the task to.
        force: cancel without asking the agent first.
        done: results of the unresolved effects that did happen, by step.
        not_done: steps of the unresolved effects that did not happen.
        deadline: the deadline for a retry of a worker's handoff; "" keeps the original one.
        step: the first call that a fork does not replay; "" replays as far as the recordings match.
        responses: like ``done``, with whole HTTP responses; see ``bridge.review.resolution``.
        review: the number of the task's review that ``resolve`` or ``accept`` answers.
    """

    action: str
    task: str
    by: str
    why: str = ""
    to: str = ""
    force: bool = False
    done: Mapping[str, Any] = {}
    not_done: tuple[str, ...] = ()
    deadline: str = ""
    step: str = ""
    responses: Mapping[str, Any] = {}
    review: int = 1

    def require_review(self, number: int) -> None:
        """Refuses an answer that was given for another review than the open one, such as a repeated request.

        Raises:
            OrderRefused: the numbers differ.
        """
        if self.review != number:
            text = f"task {self.task}: this answer is for review {self.review}, but review {number} is open"
            hint = f"read it with dhp-sidecar review show {self.task[:8]}, and answer with --review {number}"
            raise OrderRefused("other_review", text, hint)


NOT_JOURNALLED = -1
"""The placeholder journal position of an event that is not journalled."""


class Frame(NamedTuple):
    """One event as clients see it.

    Attributes:
        seq: the journal position, used as the SSE id; ``NOT_JOURNALLED`` if the event is not journalled.
        event: StreamResponse as JSON text.
        ends: a stream closes after it (terminal, or input is required).
        fence: the fence number under which it was journalled, or 0.
        headers: the headers of the agent's response to the client's message. A frame with headers has no event,
            and is a batch of its own.
        final: the agent flagged the status as final, which only A2A 0.3 can tell its clients.
        journal: the journal that has it, if the agent has answered the message within another task.
    """

    seq: int
    event: bytes
    ends: bool
    fence: int = 0
    headers: HeaderPairs = ()
    final: bool = False
    journal: str = ""


@dataclass(frozen=True, slots=True)
class SendCall:
    """A client's message.

    Attributes:
        params: the SendMessageRequest as received (message, configuration, metadata).
        caller: the sender.
        extensions: URIs that the client activated.
        headers: end-to-end headers that the agent should see.
        size: the size of the request in bytes.
        protocol: the client's A2A version; the task keeps that of its first message.
        receiver: the webhook to register, as a change of the task's outbox (``bridge.lifecycle.push``).
        unary: the client called SendMessage, not SendStreamingMessage.
        journal: the journal to continue; None for the message's ``taskId``. With "", it begins a journal.
        follows: the journal of the ended task that the message names, if it begins another under that id.
        keeps_id: the sender is told the id of the new journal at once, so the agent does not name the task.
    """

    params: Json
    caller: Caller
    extensions: tuple[str, ...] = ()
    headers: Mapping[str, str] = field(default_factory=dict)
    size: int = 0
    protocol: str = "1.0"
    receiver: PushBody | None = None
    unary: bool = False
    journal: str | None = None
    follows: str = ""
    keeps_id: bool = False

    @property
    def continues(self) -> str:
        """The journal of the task that the message continues; "" for a first message."""
        if self.journal is not None:
            return self.journal
        return self.params["message"].get("taskId") or ""


@dataclass(frozen=True, slots=True)
class AcceptedMessage:
    """An accepted message. ``tail(task_id, after, since=since)`` yields its events.

    Attributes:
        after: journal position before the first event that belongs to this message.
        attached: the message is a repeat of one that is still unanswered.
        message_id, key: passed to ``answered`` once the response has been sent.
        since: the message's ``streams.input_label`` if it is not journalled yet. Events after ``after`` may then
            still belong to an earlier message.
        caller: for a later message, the caller as which its sender was authorized.
        is_unchecked: its sender may see nothing of the journal until the agent has accepted it.
    """

    task_id: str
    after: int
    attached: bool
    message_id: str
    key: KeyRow
    since: str = ""
    caller: Caller | None = None
    is_unchecked: bool = False


@dataclass(frozen=True, slots=True)
class ListQuery:
    """The validated filters of ListTasks.

    Attributes:
        page_size: 1 to 100.
        page_after: cursor (status_at, task_id) of the last task on the previous page, if any.
    """

    context_id: str | None = None
    task_state: str | None = None
    status_after_ms: int | None = None
    page_size: int = 50
    page_after: tuple[int, str] | None = None
    history_length: int | None = None
    include_artifacts: bool = False


@dataclass(frozen=True, slots=True)
class ListPage:
    """One page of tasks, newest status first.

    Attributes:
        tasks: Task objects.
        total: how many match in all.
        next_after: cursor for the next page, None on the last.
    """

    tasks: list[Json]
    total: int
    next_after: tuple[int, str] | None


@dataclass(frozen=True, slots=True)
class HandoffRow:
    """A handoff's summary, available without reading its journal.

    Attributes:
        voter: the voter's state: promised fence, tip and committed position.
        owner: the session in the last entry's fence; "" before the first claim.
        released: the owner has released the handoff (``orphaned``) and it has not been claimed since.
        terminal: a terminal entry is committed.
        state: the handoff's state for sweeps (``bridge.lifecycle.summary``), including uncommitted entries.
        task_state: the A2A task state, or "".
        status_at: the time of the last status (Unix time, ms), or 0.
        shown_seq: in a cluster, the journal position of the stored task view; 0 if there is none.
    """

    task: str
    voter: VoterView
    owner: str
    released: bool
    terminal: bool
    state: str
    task_state: str
    status_at: int
    shown_seq: int = 0


@dataclass(frozen=True, slots=True)
class InboxRow:
    """A request that a sidecar received for a handoff that it does not own.

    Attributes:
        id: the row id. The append that journals the request names it.
        kind: the kind of request, such as ``input`` or ``cancel``.
        body: JSON text.
    """

    id: int
    task: str
    kind: str
    body: bytes


class IdleTask(NamedTuple):
    """A task that waits for its client: its row id, its ids, and the start of the wait (Unix time, ms)."""

    handoff: int
    task: str
    context_id: str
    since: int


class StoppedTask(NamedTuple):
    """A task that needs an operator: the position of the entry that stopped it, and its time (Unix time, ms)."""

    task: str
    seq: int
    since: int


class RenewalResult(StrEnum):
    """The result of a lease renewal. If the outcome is unknown, the renewal raises instead."""

    RENEWED = "renewed"
    FENCED = "fenced"  # a newer session of this name exists, or this one was released


FINDS_AGENT_IDS = "0a070a07"
"""Ends the nonce of a session that finds a task by its agent's id, which release 0.6.0 cannot do."""


def new_session() -> str:
    """Returns a boot nonce: 16 bytes in hex."""
    return secrets.token_hex(12) + FINDS_AGENT_IDS


@dataclass(frozen=True, slots=True)
class Session:
    """A registered session.

    Attributes:
        session: from ``new_session``.
        name: the sidecar's name, unique in the store.
        boot: counts the sessions of this name.
    """

    session: str
    name: str
    boot: int


@dataclass(frozen=True, slots=True)
class SessionRow:
    """The state of a sidecar's session, as read from the store.

    Attributes:
        session, name, boot: see ``Session``.
        group: the agent group.
        role, url: as registered.
        address: the address of its wake-up socket.
        ready, draining, capacity: as of its last renewal.
        age_ms: the time since its last renewal.
        this_boot: it was registered since the host booted. If not, its process is dead and the age is meaningless.
        lock_free: its lock is free, or its lock file is missing and it has expired or been released.
        fenced: a newer session of the same name was registered.
        released: it ended itself.
        refused: its address refuses connections, and the operator has configured that to count as proof of death.
    """

    session: str
    name: str
    boot: int
    group: str
    role: str
    url: str
    address: str
    ready: bool
    draining: bool
    capacity: int
    age_ms: int
    this_boot: bool
    lock_free: bool
    fenced: bool
    released: bool
    refused: bool = False

    @property
    def evidence(self) -> Evidence | None:
        """The strongest evidence that the session is gone, if any."""
        if self.released:
            return Evidence.RELEASED
        if self.fenced:
            return Evidence.NEWER_BOOT
        if self.lock_free or not self.this_boot:
            return Evidence.LOCK_FREED
        return Evidence.REFUSED if self.refused else None


class OrphanRow(NamedTuple):
    """A handoff without a live owner, and its last journal position, which changes with any activity."""

    task: str
    seq: int


class DeadlineRow(NamedTuple):
    """A handoff and the deadline from its contract."""

    task: str
    deadline: str


class TaskScan(NamedTuple):
    """A search among all callers' handoffs.

    Attributes:
        numbers: the row ids to search; None for all unfinished handoffs.
        states: the handoff states to find.
        text: the start of a task id, a context id, a message id, or text in a message; "" for any.
        limit: the number of results wanted, the highest row ids first. A scan with ``text`` may return more.
    """

    numbers: range | None
    states: tuple[str, ...]
    text: str = ""
    limit: int = 1 << 30


class ScannedTask(NamedTuple):
    """A result of a ``TaskScan``: a row id, the last committed position, and the session that wrote last."""

    number: int
    task: str
    seq: int
    session: str
    principal: str | None
    task_state: str | None = None


ViewPage = tuple[list[TaskView], int, tuple[int, str] | None]
"""One page of task views, the total number of matches, and the next page's cursor (None on the last)."""


class Encryption(StrEnum):
    """How much of a store's content is encrypted. ``PARTIAL`` leaves out what it has from before."""

    OFF = "off"
    PARTIAL = "partial"
    WHOLE = "whole"
