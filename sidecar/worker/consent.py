"""A person's word for an A2A agent: asked as input-required, answered by a message, judged as for workers.

Request and answer are receipts of the task, so whichever process gets the next message knows who asked and until
when. This file must not know how an agent finds out who is calling. The failures it prevents: a client that allows
what it has ordered itself, and a takeover that gives a request more time.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from a2a.server.agent_execution import RequestContext
from a2a.types import Part, TaskState

from bridge.a2a.extension import EFFECT
from bridge.approval import NOBODY, REQUEST_DIGITS, Question, key_of, needs_a_word
from bridge.errors import NotCanonical
from sidecar.errors import ApprovalDenied, BadInput
from sidecar.worker import given
from sidecar.worker.durable import DurableRun
from sidecar.worker.ledger import DONE
from sidecar.worker.moment import now_ms

_ASKED: Final = "approval asked: "
_ANSWERED: Final = "approval answered: "
_ANSWER: Final = re.compile(r"\s*(approve|deny)\s+(\w+)\s*")


class Approvals:
    """What one turn of an agent may do only with somebody else's word.

    Args:
        run: of this turn.
        context: as the executor got it.
        caller: who has sent its message, as the agent has verified it; "" where nobody knows. The caller of the
            turn in which a task first asks is its requester, and can answer none of its requests.
        classes: of actions that need a word; all, if left out.
    """

    def __init__(
        self, run: DurableRun, context: RequestContext, *, caller: str, classes: Sequence[str] | None = None
    ) -> None:
        self._run, self._known = run, run.receipts
        self._caller = given.text("caller", caller, empty=True)
        self._classes = None if classes is None else given.names("classes", classes)
        self._said = _ANSWER.fullmatch(context.get_user_input())

    async def granted(
        self,
        action: str,
        details: Any = None,
        *,
        checkpoint: Any,
        action_class: str | None = None,
        wait_s: float = 300.0,
    ) -> bool:
        """Whether something may be done now; what was allowed once is not asked again.

        Args:
            action: what is to be done, in a few words.
            details: JSON value; with other details it is another request.
            checkpoint: from which the next turn comes to this same call: its message is only the answer.
            action_class: what kind of action it is.
            wait_s: for an answer, from when it was first asked. Silence is a no.

        Returns:
            False: the task is input-required now, and the executor has to return.

        Raises:
            ApprovalDenied: somebody said no, nobody said yes in time, or it cannot be asked. BadInput: see it.
        """
        shown = f"{given.name('action', action)} {given.json('details', details).decode()}".removesuffix(" null")
        expires_ms = now_ms() + int(given.seconds("wait_s", wait_s) * 1000)
        given.checkpoint(checkpoint)
        if action_class is not None:
            given.name("action_class", action_class)
        try:
            request = key_of(action, details)[:REQUEST_DIGITS]
        except NotCanonical as error:
            raise BadInput(f"details: {error}") from None
        if not needs_a_word(self._classes, action_class):
            return True
        text = f'Approval needed: {shown}. Answer "approve {request}" or "deny {request}".'
        if _ASKED + request not in self._known:
            asked = {"requester": self._requester(action), "expires_ms": expires_ms}
            await self._ask(text, checkpoint, self._receipt(_ASKED + request, asked))
            return False
        if _ANSWERED + request not in self._known and (wrong := await self._judge(request)):
            await self._ask(f"That does not count: {wrong}. {text}", checkpoint)
            return False
        word = self._known[_ANSWERED + request]
        if not word["approved"]:
            raise ApprovalDenied(f"{action}: denied by {word['by']}", "do without it, or ask for something else")
        return True

    def _requester(self, action: str) -> str:
        if not self._run.info.supervised:
            raise ApprovalDenied(f"{action}: no sidecar would keep the request", "see declare_durable(card)")
        earlier = (asked["requester"] for step, asked in self._known.items() if step.startswith(_ASKED))
        if not (requester := next(earlier, self._caller)):
            raise ApprovalDenied(f"{action}: nobody knows who asks for it", "callers have to say who they are")
        return requester

    async def _judge(self, request: str) -> str:
        """Record the answer that this turn brings, or say why it brings none."""
        question, now = Question(request, **self._known[_ASKED + request]), now_ms()
        by, approved = NOBODY, False
        if not question.expired(now):
            if self._said is None:
                return "it is no answer"
            by, approved = self._caller, self._said[1] == "approve"
            if not by:
                return "nobody knows who has said it"
            if objection := question.objection(self._said[2], by, now, approved=approved):
                return objection
        marks = self._receipt(_ANSWERED + request, {"by": by, "approved": approved})
        await self._run.update_status(TaskState.TASK_STATE_WORKING, metadata=marks)
        return ""

    async def _ask(self, text: str, checkpoint: Any, marks: dict[str, Any] | None = None) -> None:
        state, message = TaskState.TASK_STATE_INPUT_REQUIRED, self._run.new_agent_message([Part(text=text)])
        await self._run.update_status(state, message, metadata=marks, checkpoint=checkpoint)

    def _receipt(self, step: str, result: dict[str, Any]) -> dict[str, Any]:
        self._known[step] = result
        return {EFFECT: {"step": step, "phase": DONE, "result": result}}
