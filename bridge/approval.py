"""Which answer to a request for an approval counts: one rule for workers, agents, and every door to them.

An answer names its request and comes from somebody else than who asks; a yes comes in time. All that this is
judged by stands in the journal. The failures this prevents: a request that stays open for ever because its worker
was killed, and a yes to one thing that allows the next. This file must not know how an answer comes, nor a clock.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import StrEnum
from hashlib import sha256
from typing import Any, Final, NamedTuple

from bridge.canonical import canonical
from bridge.handoff import Handoff

REASON: Final = "approval"
NOBODY: Final = "nobody (no answer in time)"
REQUEST_DIGITS: Final = 16
"""So much of its key names a request to people."""


class Objection(StrEnum):
    """Why an answer does not count."""

    OTHER_REQUEST = "it waits for the answer to another request"
    OWN_REQUEST = "who asks cannot answer"
    EXPIRED = "the request has expired"


class Question(NamedTuple):
    """A request that waits for its answer.

    Attributes:
        request: its name.
        requester: who may not answer.
        expires_ms: since 1970; None in journals from before that was recorded.
    """

    request: str
    requester: str
    expires_ms: int | None

    def expired(self, now_ms: int) -> bool:
        """Whether silence has become a no."""
        return self.expires_ms is not None and now_ms >= self.expires_ms

    def objection(self, request: str, by: str, now_ms: int, *, approved: bool) -> Objection | None:
        """What speaks against an answer, None where it counts. A no is never too late."""
        if request != self.request:
            return Objection.OTHER_REQUEST
        if by == self.requester:
            return Objection.OWN_REQUEST
        return Objection.EXPIRED if approved and self.expired(now_ms) else None


def needs_a_word(listed: Collection[str] | None, action_class: str | None) -> bool:
    """Whether a person has to allow actions of a class; yes where nothing is said of it, or of the classes."""
    return listed is None or action_class is None or action_class in listed


def key_of(action: str, details: Any) -> str:
    """What a request is known by: with other details it is another one.

    Raises:
        NotCanonical: the details have no canonical form.
    """
    return sha256(canonical([action, details])).hexdigest()


def question_of(handoff: Handoff) -> Question | None:
    """What a worker's handoff waits to be allowed, None where it asks for nothing."""
    review = handoff.review
    if review is None or review.get("reason") != REASON:
        return None
    return Question(review["effects"][0]["key"][:REQUEST_DIGITS], handoff.owner, review.get("expires_ms"))
