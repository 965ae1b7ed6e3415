"""The outcomes of reconciling an agent's event, and the journal entries that record them.

The owner journals all drafts of one list of outcomes in a single append, so a rewind record and the replacement
that follows it are committed together.

In an ``event`` body the event is the last member, so that its bytes can be copied into a frame without parsing.
The ``final`` flag of A2A 0.3, if there is one, is the first.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, assert_never

from bridge.a2a.protocol.dialect import final_of, without_final
from bridge.entries import RewoundBody, StepBody, SuspendedBody
from bridge.journal import Draft, Kind
from bridge.jsontext import Json, write


@dataclass(frozen=True, slots=True)
class Show:
    """An event to show to clients.

    Attributes:
        event: StreamResponse with public ids.
        agent: the agent's id of the artifact, if it differs from the public id.
        replaces: the artifact's replace count after this event, if it changes.
        stored: the patch from the agent's stored Task to apply after this event (``stored.patch_for``).
    """

    event: Json
    agent: str | None = None
    replaces: int | None = None
    stored: Json | None = None


@dataclass(frozen=True, slots=True)
class Rewind:
    """A record that shown output is superseded: one artifact, or the statuses from an index on."""

    artifact: str | None = None
    status: int | None = None


@dataclass(frozen=True, slots=True)
class Step:
    """A checkpoint from which a later run may start.

    Attributes:
        state: the agent's state, any JSON value.
        receipts: effects reported with it.
        position: the run's output position (see ``cut``); read only by ``ShownOutput``.
    """

    state: Any
    receipts: tuple[Any, ...]
    position: Json


@dataclass(frozen=True, slots=True)
class Receipts:
    """Effects that the agent reports without a checkpoint. They are journalled but do not move the cut.

    Attributes:
        receipts: as reported, oldest first.
    """

    receipts: tuple[Any, ...]


@dataclass(frozen=True, slots=True)
class Replay:
    """An instruction to resend a recorded ``input`` body, because the agent repeated an answered question."""

    message: Json


@dataclass(frozen=True, slots=True)
class Suspend:
    """An outcome that suspends the run until its client replies.

    Attributes:
        repeated: public id to agent id, for artifacts that a re-run reproduced without showing anything.
        unused: the numbers of the questions whose recorded answers the run has not been sent.
    """

    state: str
    repeated: dict[str, str] | None = None
    unused: tuple[int, ...] = ()

    @property
    def body(self) -> SuspendedBody:
        """The body of its entry."""
        body = SuspendedBody(state=self.state)
        if self.repeated is not None:
            body["repeated"] = self.repeated
        if self.unused:
            body["unused"] = [*self.unused]
        return body


@dataclass(frozen=True, slots=True)
class Finish:
    """An outcome that ends the task.

    Attributes:
        kind: the kind of the terminal entry.
        event: StreamResponse with the terminal status.
        reason: the reason, if the sidecar ended the task.
        stored: see ``Show``.
    """

    kind: Kind
    event: Json
    reason: str | None = None
    stored: Json | None = None


@dataclass(frozen=True, slots=True)
class Reply:
    """The agent answered with a Message instead of a task.

    Attributes:
        event: the last Message; None if the agent's Messages have all been shown as events already.
    """

    event: Json | None


Outcome = Show | Rewind | Step | Receipts | Replay | Suspend | Finish | Reply


def drafts(outcomes: Iterable[Outcome]) -> list[Draft]:
    """Returns the journal drafts for outcomes, in order. A replay is journalled with its request."""
    written: list[Draft] = []
    for outcome in outcomes:
        if isinstance(outcome, Show):
            written.append(Draft(Kind.EVENT, _event_body(outcome)))
        elif not isinstance(outcome, Replay):
            written.append(_draft(outcome))
    return written


def _event_body(shown: Show) -> bytes:
    final = final_of(shown.event)
    if final is None and shown.agent is None and shown.replaces is None and shown.stored is None:
        return b"".join((b'{"event":', write(shown.event), b"}"))
    return _body(
        without_final(shown.event), final=final, agent=shown.agent, replaces=shown.replaces, stored=shown.stored
    )


def _body(event: Json, **others: Any) -> bytes:
    head = write({name: value for name, value in others.items() if value is not None})
    # Readers cut the event out at the first "event": in the body, so an agent's key of that name is escaped.
    head = head.replace(b'"event":', rb'"\u0065vent":')
    return b'%b%b"event":%b}' % (head[:-1], b"," if len(head) > 2 else b"", write(event))


def _draft(outcome: Rewind | Step | Receipts | Suspend | Finish | Reply) -> Draft:
    match outcome:
        case Rewind(artifact=str() as artifact):
            return Draft(Kind.REWOUND, write(RewoundBody(artifact=artifact)))
        case Rewind(status=status):
            return Draft(Kind.REWOUND, write(RewoundBody(status=status)))
        case Step(state=state, receipts=receipts, position=position):
            return Draft(Kind.STEP, write(StepBody(state=state, receipts=list(receipts), position=position)))
        case Receipts(receipts=receipts):
            return Draft(Kind.STEP, write(StepBody(receipts=list(receipts))))
        case Suspend(body=body):
            return Draft(Kind.SUSPENDED, write(body))
        case Finish(kind=kind, event=event, reason=reason, stored=stored):
            return Draft(kind, _body(event, reason=reason, stored=stored))
        case Reply(event=last):
            return Draft(Kind.REPLY, write({"streamed": True} if last is None else {"event": last}))
        case _:
            assert_never(outcome)
