"""The run metadata that a sidecar sends to an agent, and the ledger of effect intents and receipts.

This is plain data, independent of the A2A SDK, so the rules for effects can be tested without an agent.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Final

from bridge.review import NOT_DONE as NOT_HAPPENED
from sidecar.base.errors import Held, NotNow, WorkError

log = logging.getLogger(__name__)

INTEGER_MAX: Final = 2**53
"""The SDK carries metadata numbers as doubles, so a larger integer would lose precision."""

INTENDED: Final = "intended"
DONE: Final = "done"
UNKNOWN: Final = "unknown"
REVOKED: Final = NOT_HAPPENED
"""The worker or an operator declared that the effect did not happen; its intent is cancelled."""


class _NotDone(Enum):
    NOT_DONE = "not done"


NOT_DONE: Final = _NotDone.NOT_DONE
"""The result of ``reconcile`` for an effect that did not happen or is safe to repeat under its key."""


class AwaitingApproval(NotNow, Held):
    """The handoff waits for an approval. The wait is bounded, so a standby keeps polling."""


class NoReceipt(WorkError):
    """An effect was called, but its result cannot be recorded. It may have happened and has no receipt.

    Args:
        step: the effect's name.
        key: the effect's idempotency key.
        wrong: why the result cannot be recorded.
    """

    code = "no_receipt"

    def __init__(self, step: str, key: str, wrong: str) -> None:
        message = f"effect {step!r} (key {key!r}) was called and may have happened, but has no receipt: {wrong}"
        super().__init__(message, "call effect again with a reconcile= function that returns the outcome as JSON")
        self.step = step
        self.key = key


class UnknownOutcome(WorkError, RuntimeError):
    """An earlier attempt began an effect whose outcome is unknown. The handoff waits for an operator.

    Args:
        step: the effect's name.
        key: the effect's idempotency key.
    """

    code = "unknown_outcome"

    def __init__(self, step: str, key: str) -> None:
        message = f"effect {step!r} (key {key!r}) was begun but has no receipt: it may or may not have happened"
        hint = (
            "pass reconcile= to query the external system, or check it yourself and resolve the handoff's review"
        )
        super().__init__(message, hint)
        self.step = step
        self.key = key


@dataclass(frozen=True, slots=True)
class RunInfo:
    """The metadata that a sidecar attaches to the message that starts a run.

    Attributes:
        supervised: whether a sidecar sent the message. Without one, no marks are sent.
        attempt: 1 for the first run of the task.
        fence: the fence under which this run's output is journaled; None without a sidecar.
        task: the task id that clients use, the same in every attempt; "" without a sidecar.
        checkpoint: the latest checkpoint, or None.
        receipts: the effect marks recorded so far, oldest first.
        delivered: how much output clients already have, as counted by the sidecar.
        resumed: whether the task had an earlier run.
    """

    supervised: bool = False
    attempt: int = 1
    fence: int | None = None
    task: str = ""
    checkpoint: Any = None
    receipts: tuple[Mapping[str, Any], ...] = ()
    delivered: Mapping[str, Any] = field(default_factory=dict)
    resumed: bool = False

    def keeps_checkpoints(self) -> bool:
        """Returns whether a sidecar stores this run's checkpoints. If not, logs a message once per process."""
        if not self.supervised:
            log_not_durable()
        return self.supervised

    @classmethod
    def parse(cls, found: Any) -> RunInfo:
        """Parses the ``/run`` metadata. Anything other than a mapping means "no sidecar"."""
        if not isinstance(found, Mapping):
            return cls()
        value = from_wire(found)
        resume = value.get("resume")
        resume = resume if isinstance(resume, dict) else {}
        attempt = value.get("attempt")
        fence = value.get("fence")
        receipts = resume.get("receipts")
        delivered = resume.get("delivered")
        return cls(
            supervised=True,
            attempt=attempt if isinstance(attempt, int) else 1,
            fence=fence if isinstance(fence, int) else None,
            task=str(value.get("task") or ""),
            checkpoint=resume.get("checkpoint"),
            receipts=tuple(r for r in receipts if isinstance(r, dict)) if isinstance(receipts, list) else (),
            delivered=delivered if isinstance(delivered, dict) else {},
            resumed=bool(resume),
        )


class Receipts:
    """The intents and receipts of a task's effects.

    Args:
        marks: effect marks ``{step, phase, key, result}`` from earlier runs, in any order.
    """

    def __init__(self, marks: Iterable[Mapping[str, Any]] = ()) -> None:
        self._done: dict[str, Any] = {}
        self._open_intents: dict[str, str] = {}
        for mark in marks:
            self.record(mark)

    def record(self, mark: Mapping[str, Any]) -> None:
        """Applies one effect mark (an intent or an outcome). A receipt is final: later marks cannot change it."""
        step = mark.get("step")
        if not isinstance(step, str):
            return
        if mark.get("phase") == DONE:
            self._done.setdefault(step, mark.get("result"))
        elif mark.get("phase") == REVOKED:
            self._open_intents.pop(step, None)
        else:
            self._open_intents.setdefault(step, str(mark.get("key") or ""))

    def done(self, step: str) -> bool:
        """Returns whether the effect has a receipt."""
        return step in self._done

    def result(self, step: str) -> Any:
        """Returns the effect's result. Raises KeyError if it has no receipt."""
        return self._done[step]

    def open_key(self, step: str) -> str | None:
        """Returns the key of an effect that has an intent but no receipt, otherwise None."""
        return None if step in self._done else self._open_intents.get(step)

    def results(self) -> dict[str, Any]:
        """Returns the result of every effect that has a receipt, by step name."""
        return dict(self._done)


@functools.cache
def log_not_durable() -> None:
    """Logs once per process that checkpoints are not stored, which is normal without a sidecar."""
    log.info(
        "checkpoints are not kept: the caller did not ask for them "
        "(no sidecar, or the card does not declare the extension: declare_durable(card))"
    )


def from_wire(value: Any) -> Any:
    """Restores the integers in a JSON value: the SDK carries metadata as doubles, so 7 arrives as 7.0."""
    if isinstance(value, Mapping):
        return {str(k): from_wire(v) for k, v in value.items()}
    if isinstance(value, list | tuple):
        return [from_wire(v) for v in value]
    if isinstance(value, float) and value.is_integer() and abs(value) <= INTEGER_MAX:
        return int(value)
    return value


def to_wire(value: Any, where: str) -> Any:
    """Returns a value in a form that metadata can carry without loss.

    Args:
        value: JSON-like: dicts with string keys, lists, tuples, strings, numbers, booleans, None.
        where: the value's name, for error messages.

    Raises:
        ValueError: the value would not survive a round trip.
    """
    if value is None or isinstance(value, str | bool):
        return value
    if isinstance(value, int):
        if abs(value) > INTEGER_MAX:
            raise ValueError(f"{where}: {value} cannot be stored exactly as a JSON number; write it as a string")
        return value
    if isinstance(value, float):
        if value != value or value in (float("inf"), float("-inf")):  # noqa: PLR0124 - the test for NaN
            raise ValueError(f"{where}: {value} is not a JSON number")
        return value
    if isinstance(value, Mapping):
        if not all(isinstance(k, str) for k in value):
            raise ValueError(f"{where}: the keys of a JSON object must be strings")
        return {k: to_wire(v, where) for k, v in value.items()}
    if isinstance(value, list | tuple):
        return [to_wire(v, where) for v in value]
    raise ValueError(f"{where}: {type(value).__name__} is not JSON")
