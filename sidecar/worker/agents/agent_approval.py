"""Human approval for A2A agents: requested with input-required, answered with a message.

The rules are those for workers' approvals; in particular, a client cannot approve its own request. Request and
answer are stored as receipts of the task, so the requester and the expiry survive a takeover unchanged.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from a2a.server.agent_execution import RequestContext
from a2a.types import Part, TaskState

from bridge.a2a.protocol.extension import EFFECT
from bridge.errors import NotCanonical
from bridge.lifecycle.approval import NO_APPROVER, REQUEST_DIGITS, Question, key_of, needs_approval
from sidecar.base.errors import ApprovalDenied, BadInput
from sidecar.worker import validation
from sidecar.worker.agents.durable import DurableRun
from sidecar.worker.ledger import DONE
from sidecar.worker.validation import now_ms

_ASKED: Final = "approval asked: "
_ANSWERED: Final = "approval answered: "
_ANSWER: Final = re.compile(r"\s*(approve|deny)\s+(\w+)\s*")


class Approvals:
    """The approval gate for one turn of an agent.

    Args:
        run: this turn's run.
        context: the executor's request context.
        caller: the message's sender as authenticated by the agent, or "" if unknown. The caller of the turn that
            makes a task's first request is the task's requester, and cannot answer any of its requests.
        classes: the action classes that need approval; by default all.
    """

    def __init__(
        self, run: DurableRun, context: RequestContext, *, caller: str, classes: Sequence[str] | None = None
    ) -> None:
        self._run, self._receipts = run, run.receipts
        self._caller = validation.text("caller", caller, empty=True)
        self._classes = None if classes is None else validation.names("classes", classes)
        self._answer_match = _ANSWER.fullmatch(context.get_user_input())

    async def granted(
        self,
        action: str,
        details: Any = None,
        *,
        checkpoint: Any,
        action_class: str | None = None,
        wait_s: float = 300.0,
    ) -> bool:
        """Returns whether an action may proceed now, and requests approval if needed. An approval is remembered.

        Args:
            action: a short description of the action.
            details: a JSON value. Different details make a different request.
            checkpoint: state from which the next turn reaches this same call; that turn's message holds only the
                answer.
            action_class: the kind of action.
            wait_s: the timeout, counted from the first request. A request that times out is denied.

        Returns:
            False if the task is now input-required; the executor must then return.

        Raises:
            ApprovalDenied: the request was denied, timed out or cannot be made.
            BadInput: an argument is invalid.
        """
        shown = f"{validation.name('action', action)} {validation.json('details', details).decode()}".removesuffix(
            " null"
        )
        expires_ms = now_ms() + int(validation.seconds("wait_s", wait_s) * 1000)
        validation.checkpoint(checkpoint)
        if action_class is not None:
            validation.name("action_class", action_class)
        try:
            request = key_of(action, details)[:REQUEST_DIGITS]
        except NotCanonical as error:
            raise BadInput(f"details: {error}") from None
        if not needs_approval(self._classes, action_class):
            return True
        text = f'Approval needed: {shown}. Answer "approve {request}" or "deny {request}".'
        if _ASKED + request not in self._receipts:
            request_fields = {"requester": self._requester(action), "expires_ms": expires_ms}
            await self._request_approval(text, checkpoint, self._receipt(_ASKED + request, request_fields))
            return False
        if _ANSWERED + request not in self._receipts and (mismatch := await self._record_answer(request)):
            await self._request_approval(f"That does not count: {mismatch}. {text}", checkpoint)
            return False
        answer = self._receipts[_ANSWERED + request]
        if not answer["approved"]:
            raise ApprovalDenied(
                f"{action}: denied by {answer['by']}",
                "continue without this action, or request approval for another one",
            )
        return True

    def _requester(self, action: str) -> str:
        if not self._run.info.supervised:
            raise ApprovalDenied(
                f"{action}: there is no sidecar to store the approval request", "see declare_durable(card)"
            )
        earlier = (
            earlier_request["requester"]
            for step, earlier_request in self._receipts.items()
            if step.startswith(_ASKED)
        )
        if not (requester := next(earlier, self._caller)):
            raise ApprovalDenied(
                f"{action}: the requester is unknown, so approval cannot be requested",
                "callers must identify themselves",
            )
        return requester

    async def _record_answer(self, request: str) -> str:
        """Records the client's message as the answer and returns "", or returns why the answer is invalid."""
        question, now = Question(request, **self._receipts[_ASKED + request]), now_ms()
        by, approved = NO_APPROVER, False
        if not question.expired(now):
            if self._answer_match is None:
                return "it is not an answer to the request"
            by, approved = self._caller, self._answer_match[1] == "approve"
            if not by:
                return "the sender is unknown"
            if objection := question.objection(self._answer_match[2], by, now, approved=approved):
                return objection
        marks = self._receipt(_ANSWERED + request, {"by": by, "approved": approved})
        await self._run.update_status(TaskState.TASK_STATE_WORKING, metadata=marks)
        return ""

    async def _request_approval(self, text: str, checkpoint: Any, marks: dict[str, Any] | None = None) -> None:
        state, message = TaskState.TASK_STATE_INPUT_REQUIRED, self._run.new_agent_message([Part(text=text)])
        await self._run.update_status(state, message, metadata=marks, checkpoint=checkpoint)

    def _receipt(self, step: str, result: dict[str, Any]) -> dict[str, Any]:
        self._receipts[step] = result
        return {EFFECT: {"step": step, "phase": DONE, "result": result}}
