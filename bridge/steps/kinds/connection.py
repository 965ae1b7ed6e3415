"""A connection that could not be made. The hook asks for it before the request, so no request is known yet."""

from __future__ import annotations

from bridge.calls.identity.keys import Effect
from bridge.jsontext import Json
from bridge.step_kinds import StepKind
from bridge.steps.history import History
from bridge.steps.model import Ending, Step


def describe(target: str) -> Step:
    """Returns the step of connecting to a target."""
    return Step(
        target, f"CONNECT {target}", Effect.NONE, key := f"connect:{target}", key, kind=StepKind.CONNECTION
    )


def failure(*, timed_out: bool) -> Json:
    """Returns the members of its ``failed`` entry."""
    return {"reason": "not connected", "ends": Ending.REFUSED} | ({"timed_out": True} if timed_out else {})


def fails_next(history: History, target: str) -> bool:
    """Returns whether the next thing that an earlier run saw of a target is that it could not be reached."""
    return (recording := history.next_on(target)) is not None and recording.key == describe(target).key
