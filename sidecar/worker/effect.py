"""Something that must not happen twice: intent, call, receipt, each on the disk before the next.

Whoever goes on after a death sees which of the three there was. With a receipt the effect has happened and its
result is known. With an intent alone nobody here can tell: the other side is asked (``reconcile``), or else the
handoff waits for a person. A receipt and the checkpoint that belongs to it are one entry, so neither is ever
there without the other.

This file must not know how the call is made, nor whether anybody waits for it in a thread or in an event loop. The
failure it prevents: an invoice that is paid again because the worker died before it could write that it was paid.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NoReturn, Self

from bridge.journal import Kind
from bridge.jsontext import parse, write
from sidecar.errors import BadInput, NotNow
from sidecar.worker import given
from sidecar.worker.hold import Hold
from sidecar.worker.ledger import DONE, INTENDED, NOT_DONE, REVOKED, NoReceipt, Receipts, UnknownOutcome

State = Callable[[Any], Any]
"""Makes the checkpoint that belongs to an effect from its result."""

_REASON: Final = "unknown_effect"
_DETAIL: Final = "An earlier attempt began this and left no receipt, and nobody can be asked whether it happened."


def check(call: object, reconcile: object, state: object, *, awaited: bool = False) -> None:
    """Refuse what cannot be called, before an intent is written that nobody could settle.

    Args:
        call: does the effect.
        reconcile: asks for it, or None.
        state: makes its checkpoint, or None.
        awaited: the first two may be coroutine functions.

    Raises:
        BadInput: one of them.
    """
    given.function("call", call, awaited=awaited)
    if reconcile is not None:
        given.function("reconcile", reconcile, awaited=awaited)
    if state is not None:
        given.function("checkpoint", state)


def check_settled(hold: Hold, inherited: int) -> None:
    """Refuse a result whose worker cannot know what came of an effect; the caller holds the lock.

    Args:
        hold: the handoff.
        inherited: how many of its marks are of earlier runs.

    Raises:
        NotNow: one is under way. UnknownOutcome: an earlier run left one open; the handoff waits for an operator.
    """
    if step := min(hold.effects, default=""):
        raise NotNow(f"effect {step!r} is under way", "wait for it: behind the end no receipt can be written")
    if steps := hold.work.left_open(inherited):
        with Effect(hold, steps[0], None) as effect:
            effect.review()


class Effect:
    """One effect of a handoff; used in a ``with`` statement around its call.

    Args:
        hold: the handoff.
        step: name of the effect, the same in every attempt.
        key: how the other side recognises a repeat; made of the handoff and the step if left out.

    Attributes:
        key: the one to use: that of the first attempt, if there was one.
        known: it has a receipt.
        open: it was begun and has none.
    """

    def __init__(self, hold: Hold, step: str, key: str | None) -> None:
        self._hold, self._step = hold, given.name("step", step)
        chosen = f"{hold.work.handoff.handoff_id}/{step}" if key is None else given.name("key", key)
        with hold.lock:
            hold.check()
            if step in hold.effects:
                raise BadInput(f"effect {step!r}: another thread is at it", "give each effect its own name")
            receipts = Receipts(hold.work.marks)
            begun = receipts.begun(step)
            self.known, self.open, self.key = receipts.done(step), begun is not None, begun or chosen
            self._result = write(receipts.result(step)) if self.known else b""
            marks = [mark for mark in hold.work.marks if (mark["step"], mark["phase"]) == (step, DONE)]
            self._told = self.known and all("by" in mark for mark in marks)
            hold.effects.add(step)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._hold.effects.discard(self._step)

    @property
    def result(self) -> Any:
        """What the receipt says."""
        return parse(self._result)

    def taken(self, state: State | None) -> Any:
        """The result of an effect that has its receipt; one that says by whom it is has no checkpoint yet."""
        return self.done(self.result, state) if self._told else self.result

    def review(self) -> NoReturn:
        """Set the handoff aside: only a person can find out whether it happened.

        Raises:
            UnknownOutcome: always.
        """
        asked = [{"step": self._step, "key": self.key}]
        body = {
            "reason": _REASON,
            "detail": _DETAIL,
            "attempt": self._hold.work.handoff.attempts,
            "effects": asked,
        }
        with self._hold.lock:
            self._hold.write(Kind.REVIEW, body)
            self._hold.over = "it waits for an operator"
        raise UnknownOutcome(self._step, self.key)

    def intend(self) -> None:
        """Say that it is about to be done."""
        self._record(INTENDED)

    def done(self, result: Any, state: State | None) -> Any:
        """Give it its receipt, and record the checkpoint that belongs to it.

        Returns:
            The result, as every later attempt will get it; ``NOT_DONE`` where it did not happen.

        Raises:
            NoReceipt: the result is no JSON. What ``state`` raises: the receipt was written alone, and the next
                attempt records the checkpoint.
        """
        if result is NOT_DONE:
            self._record(REVOKED)
            return NOT_DONE
        try:
            self._result = given.json("result", result)
        except BadInput as error:
            raise NoReceipt(self._step, self.key, error.message) from None
        try:
            checkpoint = None if state is None else given.checkpoint(state(self.result))
        except BaseException:
            self._record(DONE, by=self._hold.work.handoff.owner)
            raise
        self._record(DONE, checkpoint)
        return self.result

    def _record(self, phase: str, checkpoint: bytes | None = None, **told: str) -> None:
        mark: dict[str, Any] = {"step": self._step, "phase": phase, "key": self.key, **told}
        if phase == DONE:
            mark["result"] = self.result
        body: dict[str, Any] = {"receipts": [mark]}
        text = write(body)
        if checkpoint is not None:
            text, body = b'{"state":' + checkpoint + b"," + text[1:], {"state": None, **body}
        if phase == INTENDED:
            self._hold.write(Kind.STEP, body, text)
        else:
            self._hold.receipt(self._step, body, text)
