"""The base of the steps that the agent's own process carries out: functions, commands, commits and mail.

The agent asks before it begins. It is told to go ahead once the intent is committed, and reports one whole answer.
An MCP server over stdio counts as a part of the agent.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from http import HTTPStatus
from typing import NamedTuple

from bridge.calls.identity.attribution import RUN_HEADER
from bridge.calls.identity.keys import Call
from bridge.calls.stored.ledger import content_of
from bridge.calls.stored.storage import stored_local_answer
from bridge.steps import inputs as on
from bridge.steps.kinds.catalog import rules_of
from bridge.steps.model import Ending, Outcome
from bridge.steps.records import HUNG_UP, Recording
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.recorder.proxy.messages import TOO_LARGE, UpstreamFailed, take_tokens
from sidecar.recorder.proxy.steps import LiveStep, OnStatus, OpenStep, Performer, StepRequest


class Answer(NamedTuple):
    """The result of such a step.

    Attributes:
        status: stored with it. The kind's rules turn it into an outcome.
        omitted: the reason why it cannot be replayed, or "".
        is_complete: False if the content does not say how the step has ended, so that its outcome is unknown.
    """

    content: bytes
    content_type: str
    status: int = HTTPStatus.OK
    omitted: str = ""
    is_complete: bool = True


class LocalPerformer(Performer):
    """A kind implements ``run_in_agent``, ``confirm``, ``replay_answer`` and ``refuse``.

    Attributes:
        REPLAYS_VETOES: a re-run is given the failure of a step that was forbidden to leave.
        AWAITS_OUTCOME: False lets the agent go on while an answer is being committed. The journal is in order, so
            the commit of the run's next intent or output covers it. If it is lost, the step is in doubt.
    """

    REPLAYS_VETOES, AWAITS_OUTCOME = False, True

    async def run_in_agent(self) -> Answer:
        """Lets the agent carry the step out, and returns the answer that it reports.

        Raises:
            UpstreamFailed: the agent reports none. ``sent`` is False only if the step has not begun.
            ConnectionError: the agent has interrupted the step, and decides whether to retry.
        """
        raise NotImplementedError

    async def confirm(self) -> None:
        """Tells the agent that it may act on its answer."""
        raise NotImplementedError

    async def replay_answer(self, answer: Answer) -> None:
        """Gives the agent a recorded answer instead. It raises as ``Performer.replay`` does."""
        raise NotImplementedError

    def answer_in(self, report: Json) -> Answer:
        """Returns the answer in the hook's report of a write in a burst. Only a database's steps have one."""
        raise NotImplementedError

    def members_of(self, call: Call, answer: Answer, *, has_secret: bool) -> tuple[Json, Json]:
        """Returns the members that store an answer: those in clear, and those to encrypt."""
        return stored_local_answer(call, answer.content, answer.content_type, has_secret=has_secret)

    def request(self, call: Call, token: str, content: bytes, hung_up: asyncio.Event) -> StepRequest:
        """Returns the request for the recorder. ``token`` is the value of ``DHP-Run`` that the agent has sent."""
        evidence = {RUN_HEADER: token} if token else {}
        token, function = take_tokens(evidence)
        return StepRequest(call, self, hung_up, content, evidence=evidence, token=token, function=function)

    async def load(self, step: OpenStep, recording: Recording) -> Json | None:  # noqa: ARG002
        return {"usage": (0, 0)}

    async def replay(self, step: OpenStep) -> None:
        stored = step.stored
        answer = Answer(content_of(stored), dict(stored["headers"]).get("content-type", ""), stored["status"])
        await self.replay_answer(_shown(answer, step.request.on_answer))

    async def forward(self, request: StepRequest, key: str = "", on_status: OnStatus | None = None) -> None:  # noqa: ARG002
        answer = await self._run_guarded(request)
        if on_status is not None:
            await on_status(answer.status)
        await self.confirm()

    async def perform(self, live: LiveStep) -> None:
        try:
            await self._record(live, await self._run_guarded(live.step.request))
            await self.confirm()
        except UpstreamFailed as error:
            if not live.settled.is_set():
                outcome, members = error.as_entry({"ends": error.ending} if self.REPLAYS_VETOES else {})
                await live.commit(live.append(outcome, *await live.failure(members, {})))
            raise
        except (ConnectionError, TimeoutError):
            live.pending.tell(on.HungUp(live.pending.request))
            if not live.settled.is_set():
                live.append(Outcome.UNKNOWN, {"reason": HUNG_UP})
            raise ConnectionResetError("the agent has closed the connection") from None

    async def _run_guarded(self, request: StepRequest) -> Answer:
        for veto in request.vetoes:
            await veto()
        async with request.watch():
            return _shown(await self.run_in_agent(), request.on_answer)

    def note_report(self, live: LiveStep, report: Json) -> None:
        """Appends the outcome of a write in a burst."""
        if "interrupted" in report:
            live.pending.tell(on.HungUp(live.pending.request))
            live.append(Outcome.UNKNOWN, {"reason": HUNG_UP})
            return
        answer = self.answer_in(report)
        has_secret = live.has_secret(answer.content, answer.content_type)
        outcome, members, private = self._entry_of(live.step, answer, has_secret=has_secret)
        live.append(outcome, members, private)
        if outcome is Outcome.ANSWERED:
            live.pending.tell(on.Delivered(live.pending.request, is_success="omitted" not in members))

    async def _record(self, live: LiveStep, answer: Answer) -> None:
        """Commits an answer, or the failure that it stands for."""
        step = live.step
        await memory.reserve(memory.ANSWER_COPIES * len(answer.content))
        has_secret = not _why_omitted(step, answer) and await live.find_secret(answer.content, answer.content_type)
        outcome, members, private = self._entry_of(step, answer, has_secret=has_secret)
        if outcome is not Outcome.ANSWERED:
            await live.commit(live.append(outcome, *await live.failure(members, private)))
            return
        members |= {} if step.run.files is None else await step.run.files.after_answer(step.call)
        position = live.append(outcome, members, private)
        if self.AWAITS_OUTCOME or not position:
            await live.commit(position)
        request, is_stored = live.pending.request, "omitted" not in members
        is_waiting = not step.request.hung_up.is_set()
        live.pending.tell(on.Delivered(request, is_success=is_stored) if is_waiting else on.HungUp(request))

    def _entry_of(self, step: OpenStep, answer: Answer, *, has_secret: bool) -> tuple[Outcome, Json, Json]:
        """Returns an answer's outcome, its entry's members in clear, and those to encrypt."""
        omitted = _why_omitted(step, answer)
        public, private = ({}, {}) if omitted else self.members_of(step.call, answer, has_secret=has_secret)
        outcome, members = rules_of(step.call).outcome(answer.status), Json()
        if not (answer.is_complete or omitted):
            outcome, members = Outcome.UNKNOWN, {"reason": "incomplete answer"}
        members["status"] = answer.status
        if outcome is not Outcome.ANSWERED:
            return outcome, members | ({} if omitted else {"ends": Ending.RETURNED, **public}), private
        step.env.observer.count("calls.recorded", int(not omitted))
        return outcome, members | (public or {"omitted": omitted}), private


def _why_omitted(step: OpenStep, answer: Answer) -> str:
    return answer.omitted or TOO_LARGE * (len(answer.content) > step.env.config.record.answer_bytes_max)


def _shown(answer: Answer, on_answer: Callable[[str], None] | None) -> Answer:
    if on_answer is not None:
        on_answer(answer.content.decode("latin-1"))
    return answer
