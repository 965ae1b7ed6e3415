"""The at-most-once protocol for a worker's side effects: journal the intent, make the call, journal the receipt.

After a crash, a receipt means that the effect happened and gives its result. An intent without a receipt leaves
the outcome unknown: the next attempt asks the external service (``reconcile``), or the handoff goes to review. A
receipt and its checkpoint are one journal entry. The blocking and asyncio APIs share this code and make the call
themselves.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NoReturn, Self

from bridge.advice import described
from bridge.journal import Kind
from bridge.jsontext import parse, write
from bridge.lifecycle.work import Work
from sidecar.base.errors import BadInput, NotNow, TransportError
from sidecar.worker import validation
from sidecar.worker.ledger import DONE, INTENDED, NOT_DONE, REVOKED, NoReceipt, Receipts, UnknownOutcome
from sidecar.worker.storage.journal import OwnedHandoff

State = Callable[[Any], Any]
"""A function that builds a checkpoint from an effect's result."""

_REASON: Final = "unknown_effect"


def check(call: object, reconcile: object, state: object, *, awaited: bool = False) -> None:
    """Validates an effect's callbacks up front, so that a bad one cannot leave an intent without a receipt.

    Args:
        call: performs the effect.
        reconcile: looks up the effect's outcome, or None.
        state: builds the checkpoint, or None.
        awaited: whether ``call`` and ``reconcile`` may be coroutine functions.

    Raises:
        BadInput: a callback is unusable.
    """
    validation.function("call", call, awaited=awaited)
    if reconcile is not None:
        validation.function("reconcile", reconcile, awaited=awaited)
    if state is not None:
        validation.function("checkpoint", state)


def check_settled(hold: OwnedHandoff, inherited: int) -> None:
    """Refuses completion while an effect's outcome is unknown. The caller holds the lock.

    Args:
        hold: the owned handoff.
        inherited: the number of effect marks written by earlier runs.

    Raises:
        NotNow: an effect is in progress.
        UnknownOutcome: an earlier run left an effect without a receipt. The handoff goes to review.
    """
    if step := min(hold.effects, default=""):
        raise NotNow(
            f"effect {step!r} is still running",
            "wait for it to finish: a receipt cannot be written after the handoff ends",
        )
    if steps := hold.work.left_open(inherited):
        with Effect(hold, steps[0], None) as effect:
            effect.review()


def checkpoint_due(work: Work, step: str) -> bool:
    """Returns whether an effect has a receipt, but only one that was written without its checkpoint."""
    marks = [mark for mark in work.marks if (mark["step"], mark["phase"]) == (step, DONE)]
    return bool(marks) and all("by" in mark for mark in marks)


class Effect:
    """One effect of a handoff, used as a context manager around the call.

    Args:
        hold: the owned handoff.
        step: the effect's name, the same in every attempt.
        key: the idempotency key; by default derived from the handoff and the step.

    Attributes:
        key: the key to use. An earlier attempt's key takes precedence.
        has_receipt: whether the effect has a receipt.
        open: whether the effect has an intent but no receipt.
    """

    def __init__(self, hold: OwnedHandoff, step: str, key: str | None) -> None:
        self._hold, self._step = hold, validation.name("step", step)
        chosen = f"{hold.work.handoff.handoff_id}/{step}" if key is None else validation.name("key", key)
        with hold.lock:
            hold.check()
            if step in hold.effects:
                raise BadInput(f"effect {step!r}: another thread is running it", "give each effect its own name")
            receipts = Receipts(hold.work.marks)
            open_key = receipts.open_key(step)
            self.has_receipt, self.open, self.key = receipts.done(step), open_key is not None, open_key or chosen
            self._result = write(receipts.result(step)) if self.has_receipt else b""
            self._checkpoint_due = self.has_receipt and checkpoint_due(hold.work, step)
            hold.effects.add(step)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._hold.effects.discard(self._step)

    @property
    def result(self) -> Any:
        """A copy of the result in the receipt."""
        return parse(self._result)

    def stored_result(self, state: State | None) -> Any:
        """Returns the effect's stored result. Records the checkpoint if the receipt lacks it (has ``by``)."""
        return self.done(self.result, state) if self._checkpoint_due else self.result

    def review(self) -> NoReturn:
        """Puts the handoff in review, because only a person can find out whether the effect happened.

        Raises:
            UnknownOutcome: always.
        """
        effects = [{"step": self._step, "key": self.key}]
        body = described({"reason": _REASON, "attempt": self._hold.work.handoff.attempts, "effects": effects})
        with self._hold.lock:
            self._hold.write(Kind.REVIEW, body)
            self._hold.end_reason = "it waits for an operator"
        raise UnknownOutcome(self._step, self.key)

    def intend(self) -> None:
        """Journals the intent to perform the effect, also on the host that the journal is shipped to."""
        self._record(INTENDED)
        try:
            self._hold.confirm_shipped()
        except (NotNow, TransportError):
            self._record(REVOKED)
            raise
        self.open = True

    def done(self, result: Any, state: State | None, *, due: bool = False) -> Any:
        """Journals the effect's receipt together with its checkpoint, or marked as lacking one that is ``due``.

        Returns:
            The result as later attempts will read it, or ``NOT_DONE`` if the effect did not happen.

        Raises:
            NoReceipt: the result is not JSON.
            Exception: any that ``state`` raises. The receipt is written alone, and the next attempt records the
                checkpoint.
        """
        if result is NOT_DONE:
            self._revoke()
            return NOT_DONE
        try:
            self._result = validation.json("result", result)
        except BadInput as error:
            raise NoReceipt(self._step, self.key, error.message) from None
        try:
            checkpoint = None if state is None else validation.checkpoint(state(self.result))
        except BaseException:
            self._store_receipt(None, due=True)
            raise
        self._store_receipt(checkpoint, due=due)
        return self.result

    def _revoke(self) -> None:
        self._record(REVOKED)

    def _store_receipt(self, checkpoint: bytes | None, *, due: bool) -> None:
        self._record(DONE, checkpoint, **({"by": self._hold.work.handoff.owner} if due else {}))

    def _record(self, phase: str, checkpoint: bytes | None = None, **fields: str) -> None:
        mark: dict[str, Any] = {"step": self._step, "phase": phase, "key": self.key, **fields}
        if phase == DONE:
            mark["result"] = self.result
        body: dict[str, Any] = {"receipts": [mark]}
        if phase == DONE and not (
            self.open or self.has_receipt
        ):  # a retry inherits only receipts that have an intent
            body["receipts"].insert(0, {"step": self._step, "phase": INTENDED, "key": self.key})
        text = write(body)
        if checkpoint is not None:
            text, body = b'{"state":' + checkpoint + b"," + text[1:], {"state": None, **body}
        if phase == INTENDED:
            self._hold.write(Kind.STEP, body, text)
        else:
            self._hold.receipt(self._step, body, text)
