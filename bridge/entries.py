"""The types of journal entries' bodies, and the function that reads a body and brings it up to date.

A body is the parsed JSON object itself, so its type costs nothing at run time and unknown members survive. Nothing
is validated here, and any member may be absent: a body may be dropped, damaged or of another release.

Three kinds are described elsewhere: ``answered`` in ``bridge.lifecycle.answered``, ``call`` in
``bridge.calls.stored.bodies``, and ``event`` by ``Show`` in ``bridge.a2a.reconciliation.outcomes``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple, TypedDict, TypeVar, overload

from bridge.journal import Draft, Entry, Kind
from bridge.jsontext import Json, parse_stored, write
from bridge.step_kinds import StepKind, kind_of_entry

_MODEL_APIS: Final = ("openai_chat", "openai_responses", "anthropic", "gemini", "gemini_stream", "model")
_KIND_BY_API: Final = {
    "mcp_call": StepKind.MCP,
    "a2a_message": StepKind.CHILD,
    "mail": StepKind.MAIL,
    **dict.fromkeys(_MODEL_APIS, StepKind.MODEL),
}


class DispatchedBody(TypedDict, total=False):
    """The first entry: the requested work and its caller."""

    task: str
    handoff: str  # the hash of the intent
    key: Json  # an ``envelope.MessageKey``, with its ``generation``
    intent: Any  # an ``envelope.Intent``
    group: str
    context: str | None  # the context that the client has named
    voters: list[str]
    # This name hides the builtin in this class, so the later members use ``Sequence``.
    list: int  # the version of the member list from which the voters were chosen
    accepted: Json  # the ``host``, ``boot``, monotonic ``ms`` and journal ``format`` of the sidecar that wrote it
    protocol: str  # the client's version of A2A; a worker's handoff has none
    extensions: Sequence[str]
    unary: str | bool  # the client did not stream. Release 0.6.0 wrote "probed"
    route: str  # how the client has reached the agent; see ``a2a.protocol.routes.Route``
    request: Json  # its HTTP request, ``sealed``; see ``sidecar.base.exchange.ClientRequest``
    keeps_id: bool  # an operator has been given the journal's id, so the agent does not name the task
    follows: str  # the ended journal of the task that the message names
    headers: str  # this and ``digests``: see ``sidecar.runtime.journals.credentials``
    digests: str | Json
    via: Json  # the ``gateway`` that has taken the message, and its ``request``
    proof: str  # shows that the caller was authenticated; see ``sidecar.runtime.requirements``
    sender: Json  # see ``lifecycle.sender``
    parent: Json  # the ``task`` and ``call`` that sent the message, and its ``depth`` in the tree
    fork: Json  # see ``Handoff.fork``
    trace: str  # the ``traceparent`` of the task's span
    trace_parent: str  # that of the client's span
    for_test: Json  # what ``export --for-test`` has added
    redacted: Json  # see ``journal.REDACTION``
    receipts: Sequence[Json]  # the marks that a worker's retry inherits from a dead letter
    origin: Json  # after an ingest, the fields of dhp-protocol's envelope whose hash is the handoff's id
    uid: int  # the user, if no operator, that dispatched it through the worker service


class ClaimedBody(TypedDict, total=False):
    """A new owner's first entry."""

    owner: str  # the sidecar's name, or the worker's id
    attempt: int  # the number of runs so far
    reason: str
    peer: str  # the host that a worker's journal is shipped to from here on, or "" for none


class BoundBody(TypedDict, total=False):
    """Says where the newest run is, and how it is watched. An id is "" while it is unknown."""

    endpoint: str  # the agent's address, or the worker's id
    task: str  # the agent's own id, as is ``context``
    context: str
    public: str  # the id that clients know, if the agent has named the task
    named_for: str  # with the first ``public``: a digest of the caller, from which a replica derives the id's row
    has_event_ids: bool  # its clients have seen the agent's own SSE ids, which are no positions in the journal
    unparsed: bool  # its client has been passed a frame that the journal lacks
    process: str  # the launched process that has the run
    fresh: bool  # a new run begins. Without it, the entry continues a run or adds facts about it
    announces: bool  # an ``answered.Sending`` precedes the run's message
    from_turn: bool  # see ``ShownOutput.begin_at_turn``
    replayed: Json  # a ``shown.ReplayedAnswer``
    marks: bool  # ``answered.Forwarding`` tells which messages were sent
    splices: Json  # see ``bridge.resume.requests``
    hooked: bool  # the hook watches the run's process
    checked: bool  # the system check sees that process
    guarded: bool  # a re-run needs a review before it repeats an unrecorded write
    outlives: bool  # the agent goes on if its sidecar dies
    unattached: bool  # the agent should have attached to its sidecar, and has not
    home: str  # an attached agent's home directory
    loaded: dict[str, str]  # the checksums of what the agent has loaded, by place
    refused: str  # why a worker's last result broke the contract, so that another is due
    lease: Json  # the terms of a ``work.Lease``
    # Notices; see ``extension.BOUND_NOTICES``.
    forgotten: Json
    restored: Json
    files: Json
    unrecorded: Json


class InputBody(TypedDict, total=False):
    """A client's later message: the members of its SendMessageRequest, and these."""

    message: Json
    id: str  # its messageId
    digest: str  # see ``envelope.digest_of_message``
    unary: bool  # as in ``DispatchedBody``, whose value counts if it is absent
    headers: str  # as in ``DispatchedBody``


class StepBody(TypedDict, total=False):
    """A checkpoint, or marks of effects (``bridge.review``), or both."""

    state: Any  # the checkpoint
    receipts: list[Json]
    position: Json  # the output that the checkpoint covers: see ``reconciliation.cut``
    peer: str  # as in ``ClaimedBody``


class SpendBody(TypedDict, total=False):
    """A worker's usage since its last report. Other bodies inherit it because a run's last entry has ``ms``."""

    usd: float
    steps: int
    ms: int


class SuspendedBody(SpendBody, total=False):
    """The task waits for its client, or its worker has suspended it."""

    state: str  # the Task's state
    repeated: dict[str, str]  # see ``ShownOutput.caught_up``
    unused: list[int]  # the numbers of the questions whose answers the run has not been sent
    reason: str  # a worker's, as is ``by``
    by: str


class OrphanedBody(SpendBody, total=False):
    """The owner gives the handoff up. A second such entry puts it into the queue."""

    reason: str
    detail: str
    by: str
    to: str  # the sidecar that should claim it
    unsent: bool  # no agent received the newest run, so it does not count as an attempt
    queue: Json  # a ``queue.Place``
    exit: str  # how the agent's process has ended, in words


class RewoundBody(TypedDict, total=False):
    """A re-run replaces output that clients have seen."""

    artifact: str  # its public id
    status: int | None  # the index of the first status that is dropped


class CancelBody(TypedDict, total=False):
    """A client or an operator has asked to cancel the task."""

    by: str
    metadata: Json  # of the CancelTaskRequest
    sent: bool  # the agent has accepted the client's own request
    headers: str  # as in ``DispatchedBody``


class PushBody(TypedDict, total=False):
    """A ``push`` or ``pushed`` entry: one change of the ``push.Outbox``, or none to record only its status."""

    set: dict[Literal["id", "host", "sealed"], str]  # adds a receiver, or replaces the one with this id
    deleted: str  # removes a receiver
    forgotten: bool  # removes all receivers, because erased events can never be delivered
    children: bool  # the task has children; if False, they have been canceled
    id: str  # the receiver that the next three are about: see ``push.Receiver``
    after: int
    lost: str
    final: bool


class ReviewBody(TypedDict, total=False):
    """The handoff waits for an operator. ``bridge.advice`` reads the further members that some reasons have."""

    reason: str
    detail: str
    attempt: int  # the number of the run in question
    effects: list[Json]  # the marks to settle
    allowed: list[Json]  # see ``review.together``
    notice: Json  # see ``TaskFold.apply_review_notice``
    message: Json  # for that notice's status. It lies apart, since release 0.6.0 would put it into the history
    told: bool  # streams have had such a message in this turn
    asked: Any  # the details of a worker's request for an approval
    expires_ms: int  # when that request expires


class ResolvedBody(TypedDict, total=False):
    """An operator's decision about a review or, after the terminal entry, about the ended task."""

    by: str
    attempt: int
    effects: list[Json]  # the review's marks, each with the phase ``done`` or ``not_done``
    responses: list[Json]  # see ``review.resolution``
    notice: Json  # as in ``ReviewBody``
    retried: str  # the id of the task that retries a dead letter
    public: str  # as in ``BoundBody``, which an erasure removes
    erased: bool  # see ``lifecycle.erasure``
    group: str  # tells that an erased journal was a worker's


class VotersBody(TypedDict, total=False):
    """A change of the journal's voters."""

    voters: list[str]
    lost: list[str]  # the members that are gone for good
    forced: str  # the operator who made the change without a majority


class TerminalBody(SpendBody, total=False):
    """An entry of a kind in ``TERMINAL``."""

    event: Json  # the last StreamResponse
    stored: Json  # see ``TaskFold.patch``
    error: Json  # the JSON-RPC error that the client gets instead
    streamed: bool  # the entry only closes a stream of Messages
    elsewhere: Json  # the message has continued this other ``task``, ``after`` this position
    reason: str  # why the sidecar ended it. For a worker's handoff: "worker", "operator" or the exhausted limit
    by: str  # the operator who has ended a worker's handoff
    detail: str
    result: Any  # a worker's


_Body = TypeVar("_Body")


@overload
def parse_entry(entry: Entry | Draft) -> Json: ...
@overload
def parse_entry(entry: Entry | Draft, _body_type: type[_Body], /) -> _Body: ...
def parse_entry(entry: Entry | Draft, _body_type: object = None) -> Any:
    """Returns an entry's body as this release would write it. A body that was dropped is empty.

    A caller that knows the entry's kind also passes the type of its body, for the type checker. Only the parsed
    copy changes. The stored bytes stay as they are, because the hash chain covers them.

    Raises:
        MalformedJson: the body is not a JSON object.
    """
    if entry.body is None:
        return {}
    body = parse_stored(entry.body)
    if entry.kind is Kind.CALL and "kind" not in body and body.get("phase") in ("intent", "held"):
        kind = kind_of_entry(body)  # releases up to 0.4.0 stored none
        if kind in (StepKind.HTTP, StepKind.MCP):
            kind = _KIND_BY_API.get(body.get("api", ""), kind)
        body["kind"] = kind.value
    return body


class Bound(NamedTuple):
    """The members of a ``BoundBody`` that say where a run is, with "" for one that is absent."""

    endpoint: str
    task: str
    context: str
    process: str

    @classmethod
    def of(cls, body: BoundBody) -> Bound:
        """Returns the members in an entry's body."""
        return cls(
            body.get("endpoint", ""), body.get("task", ""), body.get("context", ""), body.get("process", "")
        )


def begins_run(kind: Kind, body: Mapping[str, Any]) -> bool:
    """Returns whether an entry begins a run."""
    return kind is Kind.BOUND and body.get("fresh") is True


def claimed_draft(owner: str, attempt: int, reason: str) -> Draft:
    """Returns a ``claimed`` entry."""
    return Draft(Kind.CLAIMED, write(ClaimedBody(owner=owner, attempt=attempt, reason=reason)))
