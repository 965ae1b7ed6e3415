"""The performers of HTTP calls: one for any call, and one with the further rules of a model call."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from http import HTTPStatus

from bridge.calls.identity.headers import own_key
from bridge.calls.identity.keys import COMMANDS
from bridge.calls.spend import is_paid_for, job_of, model_of, resembles_model_call, route_of
from bridge.calls.stored.storage import fits_request
from bridge.jsontext import write
from bridge.steps import actions as do
from bridge.steps.kinds import model
from bridge.steps.model import Ending
from bridge.steps.records import Recording
from sidecar.base.records import Json
from sidecar.recorder.proxy.http.exchange import Exchange, SharedHttpState
from sidecar.recorder.proxy.http.loops import LoopCall, reply_in
from sidecar.recorder.proxy.messages import Reply, Request, Response, Send, forward, single_chunk, with_header
from sidecar.recorder.proxy.outbound.children import ChildCall, with_aliases
from sidecar.recorder.proxy.replay import replies
from sidecar.recorder.proxy.replay.secret_reuse import watched_reply
from sidecar.recorder.proxy.steps import LiveStep, OnStatus, OpenStep, Performer, StepRequest
from sidecar.recorder.recording.driver import PendingStep
from sidecar.recorder.recording.journal import CallRefused


class HttpPerformer(Performer):
    """Sends one call to its server, or answers it from a recording.

    Attributes:
        request: the call as it may be sent, without the proxy's own headers.
        in_session: returns the ``Send`` for a call in an MCP session, which may be an earlier run's.
    """

    def __init__(self, shared: SharedHttpState, request: Request, send: Send, reply: Reply) -> None:
        self._shared, self.request, self.send, self.reply = shared, request, send, reply
        self.in_session: Callable[[Send], Send] = lambda send: send
        self._child: ChildCall | None = None
        self._is_of_job = False

    async def forward(self, request: StepRequest, key: str = "", on_status: OnStatus | None = None) -> None:
        sent, reply = self.request, self._reply_to(request)

        async def noting(response: Response) -> None:
            if on_status is not None:
                await on_status(response.status)
            await reply(response)

        self._shared.note_unmetered(request.call, "it is no recorded step of a task")
        if key:
            sent = replace(with_header(sent, own_key(dict(sent.headers))[0], key), effect=True)
        await forward(sent, self._send_for(request), noting)

    async def refuse(self, refusal: CallRefused) -> None:
        retry = "true" if refusal.status == HTTPStatus.SERVICE_UNAVAILABLE else "false"
        headers = [("content-type", "application/json"), ("x-should-retry", retry)]
        await self.reply(Response(refusal.status, headers, single_chunk(write({"error": refusal.error}))))

    def _send_for(self, request: StepRequest) -> Send:
        """Returns ``send`` with a request's vetoes and its watch."""

        @asynccontextmanager
        async def watched(sent: Request) -> AsyncIterator[Response]:
            async with AsyncExitStack() as stack:
                async with request.watch():
                    response = await stack.enter_async_context(self.send(sent))
                yield response

        @asynccontextmanager
        async def vetoed(sent: Request) -> AsyncIterator[Response]:
            for veto in request.vetoes:
                await veto()
            async with self.in_session(watched)(sent) as response:
                yield response

        return vetoed if request.vetoes else self.in_session(watched)

    def _reply_to(self, request: StepRequest) -> Reply:
        return self.reply if request.on_answer is None else watched_reply(request.on_answer, self.reply)

    def _reply_in(self, step: OpenStep) -> Reply:
        reply, aliases = self._reply_to(step.request), step.driver.history.aliases.get(step.call.target, {})
        return with_aliases(reply, aliases) if step.call.may_be_a2a else reply

    async def begin(self, step: OpenStep) -> str:
        await super().begin(step)
        call, ledger = step.call, step.journal.ledger
        is_known = ledger is not None and bool(ledger.metered_routes) and route_of(call) in ledger.metered_routes
        if is_known or is_paid_for(call) or resembles_model_call(call):
            step.identity = step.identity._replace(is_capped=True)
        return await self._check_spend(step)

    def annotate(self, step: OpenStep, intent: Json) -> Json:
        return super().annotate(step, intent | ({"model": model_of(step.call)} if step.identity.is_capped else {}))

    async def _check_spend(self, step: OpenStep) -> str:
        """Returns why the cap forbids sending the call, or "". An answer that the agent has left may cost too."""
        cap, job, metering = step.env.config.record.max_usd, job_of(step.call), step.run.calls.metering
        if step.run.journal is None or not (job or (cap and (step.identity.is_paid or step.identity.is_capped))):
            return ""
        await step.driver.notice_hang_ups()
        for hung_up, ended in [*metering.values()]:
            if hung_up.is_set():
                await ended.wait()
        streaming = {*metering}  # before the journal is read, since a call may end meanwhile
        spend = await step.journal.spend()
        self._is_of_job = job in spend.jobs
        return "" if job else spend.refusal(cap, step.identity.masked_key, streaming | {*metering})

    # --- Recordings. ---------------------------------------------------------------------------------------------

    async def load(self, step: OpenStep, recording: Recording) -> Json | None:
        stored = step.stored
        if "sealed" in stored and not step.identity.is_paid:
            step.driver.history.note_lost_cookies(step.call.target)
        if "headers" in stored and not fits_request(stored, dict(self.request.headers)):
            return None
        paid = stored.get("copied", stored)
        self._shared.children.note_replay(self.request, step.journal, recording.call)
        return {"usage": paid.get("usage", (0, 0))} | ({"meter": paid["meter"]} if "meter" in paid else {})

    async def replay(self, step: OpenStep) -> None:
        call, stored, headers = step.call, step.stored, dict(self.request.headers)
        if stored.get("ends") == Ending.CUT:
            response = replies.partial_response(call, headers, stored, replies.failing_body(stored))
        else:
            response = replies.whole_response(call, self.request.method, headers, stored)
        await self._reply_in(step)(response)

    async def stall(self, step: OpenStep, pending: PendingStep) -> None:
        async def silence() -> AsyncIterator[bytes]:
            yield b""
            await pending.verdict(self.request.hung_up)
            raise ConnectionResetError("the agent closed this stream in an earlier run")

        if step.stored:
            await self._reply_in(step)(
                replies.partial_response(step.call, dict(self.request.headers), step.stored, silence())
            )

    # --- Live calls. ---------------------------------------------------------------------------------------------

    async def prepare(self, step: OpenStep, verdict: do.Prepare) -> bool:
        """See ``Performer.prepare``. Only a message to another agent can continue its earlier try."""
        await super().prepare(step, verdict)
        if step.call.child is None or not verdict.may_send:
            return False
        children, earlier = self._shared.children, verdict.reattach
        self._child = ChildCall(children, step.journal, step.call, self.request, self._send_for(step.request))
        await self._child.prepare()
        is_attached = bool(earlier and earlier.message_ids and await self._child.reattach(earlier.call))
        step.journal.expect_children(cancels=not children.options.outlive_parent)
        return is_attached

    def on_sent(self, live: LiveStep, intent: Json) -> None:
        if self._child is not None:
            self._child.begin(intent)
        # A re-run gets the rest of a child's answer from the child's sidecar.
        if live.step.call.is_subscription or (self._child is not None and self._child.group):
            live.stop_waiting()

    async def perform(self, live: LiveStep) -> None:
        await self._carry_out(live.step, Exchange(self._shared, live, self._child, is_of_job=self._is_of_job))

    async def _carry_out(self, step: OpenStep, exchange: Exchange) -> None:
        if self._child is not None:
            await exchange.carry_out(self._child.request, self._child.send, self._reply_in(step))
        else:
            send = self._shared.children.for_reads(
                step.call, self.request, self._send_for(step.request), step.journal
            )
            await exchange.carry_out(self.request, send, self._reply_in(step))


class ModelPerformer(HttpPerformer):
    """Performs a model call. It may take a recording by its place, and its tool calls may start commands."""

    _loop: LoopCall

    async def begin(self, step: OpenStep) -> str:
        if _may_order(step):
            step.driver.commands.note_model_call(step.journal)
        if step.is_agents:
            await step.driver.commands.before_step(step.call.body if _may_order(step) else None)
        overspent = await self._check_spend(step)
        self._loop = LoopCall(step)
        await self._loop.begin()
        self.MAY_BE_NEW = self._loop.is_in_resume
        history = step.driver.history
        if not self._loop.place and history.unused and history.find(step.identity) is None:
            self._loop.take_place()
            if not self._loop.place:
                await self._loop.take_despite_instructions()
        return overspent

    async def load(self, step: OpenStep, recording: Recording) -> Json | None:
        if (members := await super().load(step, recording)) is None:
            return None
        self._loop.note_replay(recording)
        if _may_order(step):
            step.driver.commands.note_answer(recording)
        return members

    async def prepare(self, step: OpenStep, verdict: do.Prepare) -> bool:
        await super().prepare(step, verdict)
        commands = step.driver.commands
        if verdict.may_send and _may_order(step) and commands.may_be_bypassed and not step.call.parent:
            await commands.note_bypassed(step.journal, step.call.body)
        if verdict.may_send:
            self.request = await self._loop.prepare(self.request, verdict.request.earlier)
        return False

    def annotate(self, step: OpenStep, intent: Json) -> Json:
        call = step.call
        intent = intent | model.start_members(step.driver.history, call)
        names = {"api": call.api, "model": model_of(call)} if step.is_own else {}
        outdated = {"outdated": self._loop.outdated} if self._loop.outdated else {}
        intent = super().annotate(step, intent | names | outdated)
        return intent | (self._loop.members(intent) if step.is_own else {})

    async def perform(self, live: LiveStep) -> None:
        """See ``Performer.perform``. A command may start while the tool call for it is still streaming."""
        step, exchange = live.step, Exchange(self._shared, live, None, is_of_job=self._is_of_job)
        self._loop.read = lambda: reply_in(*exchange.so_far()) if live.recording.answer_at else None
        step.driver.answers.append((live.recording, exchange.so_far))
        if _may_order(step):
            step.driver.commands.note_answer(live.recording, exchange.so_far)
        try:
            await self._carry_out(step, exchange)
        finally:
            if _may_order(step):
                step.driver.commands.note_answer(live.recording)


def _may_order(step: OpenStep) -> bool:
    """Returns whether the commands that a model's tool calls start are steps."""
    return step.is_agents and step.env.config.records(COMMANDS)


def http_of(request: StepRequest) -> HttpPerformer:
    """Returns the performer of a request that is known to be an HTTP call."""
    assert isinstance(request.performer, HttpPerformer)
    return request.performer
