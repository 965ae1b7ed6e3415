"""A step as the machine sees it: an identity and an outcome, without a method, a header or a status."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from enum import Enum, StrEnum, auto
from typing import NamedTuple

from bridge.calls.identity.fresh import Fresh
from bridge.calls.identity.keys import Effect
from bridge.calls.identity.start_values import Places
from bridge.jsontext import Json
from bridge.step_kinds import StepKind


class Step(NamedTuple):
    """One thing that a run asks of the world.

    Attributes:
        target: the server, or whatever else the step reads or changes.
        label: names it for people, without anything secret.
        key: equal for equal steps.
        masked_key: equal for steps that differ only in what may vary between runs.
        other_keys: further digests that a recording's ``masked_key`` may equal.
        header_keys, caller_keys: digests of its settings and of its caller. One of each must equal a recording's.
        own_key: the idempotency key that the agent chose, or "".
        session: the session at the target in which it is made, or "".
        server: with a session, a digest that tells the servers of one target apart.
        message_ids: the message id and context id that the step sends. A re-run generates new ones.
        has_fresh_context: the run may have made up the second of those.
        fresh: the values in it that the run has generated.
        is_retry: a client library says that it repeats the step, so the agent has not seen the earlier try.
        is_paid: it counts against the task's caps.
        is_capped: it counts against them although it is no known model call.
        reattaches: sending it again can continue an earlier try, in place of an idempotency key.
        is_optional: it is a read that a client may answer from its cache, so any run may make it or leave it out.
        has_cursor: as such, it continues an earlier answer, and only that answer's session may understand it.
        keys_without: returns its keys without fresh values, given the fresh texts and starts of earlier runs.
        parent: the live step that makes it, or 0. Replaying that step uses this one up.
        text: returns its content, to search for ids.
        path: an HTTP request's label with its whole path, which may hold a secret.
        differences: returns the places in which it differs from a recording's outline.
    """

    target: str
    label: str
    effect: Effect
    key: str
    masked_key: str
    other_keys: Sequence[str] = ()
    header_keys: Sequence[str] = ("",)
    caller_keys: Sequence[str] = ("",)
    own_key: str = ""
    session: str = ""
    message_ids: Sequence[str] = ()
    has_fresh_context: bool = False
    fresh: Fresh = Fresh()
    is_retry: bool = False
    is_paid: bool = False
    reattaches: bool = False
    is_optional: bool = False
    has_cursor: bool = False
    keys_without: Callable[[Collection[str], Sequence[Places]], Collection[str]] | None = None
    parent: int = 0
    kind: StepKind = StepKind.HTTP
    text: Callable[[], str] = str
    path: str = ""
    server: str = ""
    principal_keys: Sequence[str] = ()
    differences: Callable[[Json], Sequence[str]] = lambda _: ()
    is_capped: bool = False


class Outcome(Enum):
    """The known outcome of a recorded step."""

    UNKNOWN = auto()  # it was sent, and may have happened
    FAILED = auto()  # it did not happen
    HELD = auto()  # it was not sent, and waits for an operator
    ANSWERED = auto()


class Ending(StrEnum):
    """How a failure reached the agent. A ``failed`` entry that has this as ``ends`` can be replayed."""

    RETURNED = "returned"  # as a whole answer, such as an error status
    CUT = "cut"  # the connection broke after the stored part of the answer, if there is one
    REFUSED = "refused"  # no connection was made
    OPEN = "open"  # the agent hung up after the stored part


class Delivery(Enum):
    """How much of a step's answer the run has received."""

    WAITING = auto()  # the agent still reads it, or has been told of a failure
    ABANDONED = auto()  # the agent hung up before it got anything
    SEEN = auto()  # the agent got at least the start, so an equal step may be a deliberate repeat
