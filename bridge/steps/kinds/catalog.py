"""The kinds of step that pass through the proxy, and what it asks of each."""

from __future__ import annotations

from typing import Protocol

from bridge.calls.identity.keys import COMMANDS, DATABASES, FUNCTIONS, Call
from bridge.calls.services.apis import MODELS, Api
from bridge.jsontext import Json
from bridge.steps.kinds import child, command, function, http, mcp, model, transaction
from bridge.steps.model import Outcome, Step


class StepKind(Protocol):
    """A module that describes one kind of step.

    Attributes:
        IS_TOOL: the step may change the workspace's files.
        REPLAYS_FAILURES: an agent can be given a broken connection again.
    """

    IS_TOOL: bool
    REPLAYS_FAILURES: bool

    def describe(self, call: Call) -> Step:
        """Returns the step that a call is."""
        ...

    def outcome(self, status: int, *, key_may_be_in_use: bool = False) -> Outcome:
        """Returns the outcome that an answer's status implies.

        With ``key_may_be_in_use``, the target may still be at work on an earlier try with the same key.
        """
        ...

    def render(self, call: Call, result: object) -> Json:
        """Returns the ``answer`` body that stands for the result which an operator gave with ``--done``."""
        ...


def kind_of(call: Call) -> StepKind:
    """Returns the kind of a call."""
    if call.target in (FUNCTIONS, COMMANDS):
        return function if call.target == FUNCTIONS else command
    if call.target.startswith(DATABASES):
        return transaction
    if call.child is not None:
        return child
    if call.api in MODELS:
        return model
    return mcp if call.api is Api.MCP_CALL else http
