"""The kinds of step that pass through the proxy, and what it asks of each."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol

from bridge.advice import CREDENTIALS, ENVIRONMENT, SERVER_ARGUMENTS
from bridge.calls.identity.keys import Call
from bridge.jsontext import Json
from bridge.step_kinds import StepKind
from bridge.steps.kinds import child, command, function, http, mcp, model, transaction
from bridge.steps.model import Outcome, Step


class KindRules(Protocol):
    """A module that describes one kind of step.

    Attributes:
        IS_TOOL: the step may change the workspace's files.
    """

    IS_TOOL: bool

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


class Row(NamedTuple):
    """One kind of step.

    Attributes:
        caller: tells an operator what its ``caller_keys`` stand for.
        in_words: says how a request's body differs from its recording at some paths; "" leaves that to ``drift``.
    """

    rules: KindRules
    caller: str = CREDENTIALS
    in_words: Callable[[object, Sequence[str]], str] = lambda _body, _paths: ""


KINDS: Final = {
    StepKind.HTTP: Row(http),
    StepKind.MODEL: Row(model),
    StepKind.MCP: Row(mcp),
    StepKind.CHILD: Row(child),
    StepKind.STDIO: Row(mcp, caller=SERVER_ARGUMENTS),
    StepKind.FUNCTION: Row(function),
    StepKind.COMMAND: Row(command, ENVIRONMENT),
    StepKind.SQL: Row(transaction, in_words=transaction.in_words),
    StepKind.MAIL: Row(http),
    StepKind.REDIS: Row(http),
    StepKind.CONNECTION: Row(http),
}


def rules_of(call: Call) -> KindRules:
    """Returns the rules of a call's kind."""
    return KINDS[call.kind].rules
