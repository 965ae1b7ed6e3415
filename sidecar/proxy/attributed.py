"""A call whose run is known: replays its recording, sends and records it, or holds it for a review."""

from __future__ import annotations

import asyncio
import logging
import time
from dataclasses import replace
from http import HTTPStatus
from typing import NoReturn

from bridge.calls.answers import operator_answer, request_ids
from bridge.calls.apis import MODELS
from bridge.calls.keys import Call, Effect, differences, outline
from bridge.calls.ledger import DIVERGED, SESSION_LOST, UNKNOWN_EFFECT, CallPhase, content_of, step_of
from bridge.calls.playback import Delivery, Outcome, Playback, Recording
from bridge.calls.spend import model_of
from bridge.calls.storage import echoed_content, echoed_headers, fits_request
from bridge.workspace.tree import escaped
from sidecar.config.recording import ANSWER_BYTES_LIMIT
from sidecar.errors import FilesInDoubt, StoreError
from sidecar.proxy import local_output
from sidecar.proxy.children import ChildCall, with_aliases
from sidecar.proxy.exchange import Exchange, Exchanges, SessionLost
from sidecar.proxy.messages import AnswerUnusable, Reply, Request, Response, Send, single_chunk, without
from sidecar.recording.journal import CallJournal, CallRefused, fenced, in_review
from sidecar.records import Json
from sidecar.runtime.environment import Environment
from sidecar.runtime.runs import CallFiles
from sidecar.util.encoding import decoded

log = logging.getLogger(__name__)

PARALLEL_S = 1.0
"""A new effect waits this long for parallel calls to use their recordings, before its run counts as diverged."""
PARALLEL_CHILDREN_S = 4.0
"""The same for a message to an agent. Each of its siblings first builds a client and fetches a card."""
POLL_S = 0.02
PATHS_MAX = 10
HANG_UP_TURNS = 8
"""More turns of the event loop than lie between a closed connection and ``Exchange`` noting it."""


class AttributedCall:
    """One call of an active run."""

    def __init__(
        self,
        env: Environment,
        shared: Exchanges,
        journal: CallJournal,
        playback: Playback,
        call: Call,
        request: Request,
    ) -> None:
        run = journal.run
        if call.effect and run.journal is not None and not env.may_repeat(run.journal.handoff):
            call = replace(call, effect=Effect.REPEATABLE)  # there is no re-run to guard against
        self._options, self._observer, self._shared = env.config.record, env.observer, shared
        self._config, self._overspent = env.config, ""
        self._journal, self._run, self._playback = journal, run, playback
        self._call, self._request, self._headers = call, request, dict(request.headers)
        self._files: Json | None = None  # the members that name the snapshot before a live call

    async def answer(self, send: Send, reply: Reply) -> None:
        """Replays the call's recording, or sends and records it.

        Raises:
            CallRefused, StoreError: before anything is written to the agent.
            UpstreamFailed, ConnectionError: see ``Recorder.handle``.
        """
        if self._config.stores_requests:
            self._run.requests.note_secrets(self._call, self._request.path, self._headers)
        if (cap := self._options.max_usd) and self._call.api in MODELS and self._run.journal is not None:
            self._overspent = (await self._journal.spend()).refusal(cap)
        await local_output.match(self._journal, self._playback, self._call)
        if (files := self._run.files) is None:
            await self._answer(send, reply)
            return
        try:
            with files.during(self._call):
                await self._prepare_files(files)
                await self._answer(send, reply)
        except FilesInDoubt as doubt:
            await self._run.stop()
            raise CallRefused("in_review", f"the task's files are in doubt: {escaped(doubt.message)}") from None

    async def _prepare_files(self, files: CallFiles) -> None:
        """Does the slow work on the files before a recording is taken, so that a client's retry still finds it."""
        playback, earlier = self._playback, self._playback.find(self._call)
        if earlier is not None:
            await files.before_match(self._call, earlier.call, playback.expects)
        if not (self._run.recorded_only or (earlier is not None and playback.may_replay(earlier))):
            await self._snapshot(files, earlier)
        if self._request.hung_up.is_set():
            raise ConnectionResetError("the agent has closed the connection")

    async def _snapshot(self, files: CallFiles, earlier: Recording | None) -> None:
        is_open = earlier is not None and earlier.outcome is Outcome.UNKNOWN and earlier.run != self._run.number
        may_be_skipped = is_open and self._call.effect is Effect.IDEMPOTENT
        self._files = await files.before_send(self._call, self._playback.expects, may_be_skipped=may_be_skipped)

    async def _answer(self, send: Send, reply: Reply) -> None:
        call, playback = self._call, self._playback
        # A client closes a try before it retries, but both may reach this process in one turn of its loop.
        for _ in range(HANG_UP_TURNS if self._run.in_flight else 0):
            await asyncio.sleep(0)
        deadline = time.monotonic() + (PARALLEL_CHILDREN_S if call.child else PARALLEL_S)
        while (earlier := playback.take(call)) is None and playback.diverges(call):
            if time.monotonic() > deadline:
                break
            await asyncio.sleep(POLL_S)
        if earlier is not None:
            playback.inherit(earlier, call.session, call.own_key, call.message_ids)
        if call.may_be_a2a:
            reply = with_aliases(reply, playback.aliases.get(call.target, {}))
        if earlier is not None and playback.may_replay(earlier) and await self._replay(earlier, reply):
            return
        try:
            await self._send(earlier, send, reply)
        except SessionLost:
            earlier, old = playback.take(call), playback.sessions.get((call.target, call.session))
            if old is not None and old.has_state:
                await self._check_allowed(earlier, None)
                await self.hold(SESSION_LOST, earlier, None)
            playback.sessions.pop((call.target, call.session), None)
            await self._send(earlier, send, reply)

    # --- recordings -------------------------------------------------------------------------------------------

    async def _replay(self, recording: Recording, reply: Reply) -> bool:
        """Gives the agent a recorded answer. Returns False if this sidecar cannot use it."""
        call, journal, resolution = self._call, self._journal, recording.result
        try:
            answer = (
                self._operator_answer(resolution["result"])
                if resolution
                else await journal.read(recording.answer_at)
            )
            lacks_key = "sealed" in answer and "lacks_only_cookies" not in answer
            if "sealed" in answer and not lacks_key and call.api not in MODELS:
                self._playback.note_lost_cookies(call.target)
            if lacks_key:
                log.warning(
                    "task %s: the answer of %s is encrypted with a key that this sidecar does not have; give "
                    "every sidecar the same --secret-key-file", self._run.task, step_of(recording.call),
                    extra=self._extra(),
                )  # fmt: skip
            if lacks_key or not fits_request(answer, self._headers):
                recording.outcome = Outcome.UNKNOWN
                return False
            paid = answer.get("copied", answer)
            used = paid.get("usage", (0, 0))
            if self._run.journal is not None:
                entry = {"call": recording.call, "run": self._run.number, "label": call.label, "usage": used}
                private: Json = {"session": call.session, "own_key": call.own_key if call.effect else ""}
                entry |= {"awaits_delivery": True} if call.effect else {}
                entry |= {"meter": paid["meter"]} if "meter" in paid else {}
                private["message_ids"] = call.message_ids
                if self._run.files is not None:
                    entry |= await self._run.files.before_replay(call, recording.call)
                await journal.committed(journal.append({"phase": CallPhase.REPLAYED, **entry, **private}))
            self._observer.count("calls.replayed")
            self._shared.children.note_replay(self._request, journal, recording.call)
            self._observer.count("calls.tokens_saved", sum(used))
            recording.delivery = Delivery.WAITING
            await reply(self._response(answer))
        except AnswerUnusable:
            recording.outcome, recording.in_flight = Outcome.UNKNOWN, True
            return False
        except (CallRefused, StoreError, ConnectionError):
            self._playback.put_back(recording)
            raise
        if call.effect:
            journal.note_delivered(recording.call)
        if answer["status"] < HTTPStatus.MULTIPLE_CHOICES:
            self._playback.note_delivered(recording)
        return True

    def _operator_answer(self, result: object) -> Json:
        call = self._call
        if call.child is not None:
            return call.child.operator_answer(next(iter(request_ids(call.body)), None), result)
        return operator_answer(call.api, result)

    def _response(self, answer: Json) -> Response:
        """Returns a stored answer as the answer to this request."""
        sent, content = self._headers, content_of(answer)
        headers = echoed_headers(answer, sent)
        encoding = dict(headers).get("content-encoding", "")
        plain = decoded(content, encoding, ANSWER_BYTES_LIMIT) or b""
        changed = echoed_content(self._call, answer, sent, plain)
        # Another host's client may lack the library for an encoding.
        is_unreadable = encoding in ("br", "zstd") and encoding not in sent.get("accept-encoding", "")
        if changed != plain or is_unreadable:
            headers, content = without(headers, "content-encoding"), changed
        has_body = answer["status"] not in (HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED)
        if has_body and self._request.method != "HEAD":
            headers.append(("content-length", str(len(content))))
        return Response(answer["status"], [*headers, ("dhp-replayed", "true")], single_chunk(content))

    async def miss(self, candidates: list[Recording]) -> Json | None:
        """Returns the nearest of these recordings and the paths that differ from it; None if there is none."""
        call, compared = self._call, []
        for each in candidates:
            paths = differences((await self._journal.read(each.call))["outline"], call)
            compared.append((paths + ([] if each.has_caller_of(call) else ["(credentials)"]), each.call))
        if not compared:
            return None
        paths, nearest = min(compared, key=lambda each: len(each[0]))
        self._playback.note_miss(nearest)
        self._run.has_diverged = True
        miss, task = {"nearest": nearest, "paths": paths[:PATHS_MAX]}, self._run.task
        self._observer.count("calls.missed")
        log.warning("task %s: %r %s", task, call.label, _explained(miss), extra=self._extra())
        return miss

    def _extra(self) -> dict[str, object]:
        return {"task": self._run.task, "fence": self._run.journal.handoff.fence.n if self._run.journal else 0}

    # --- live calls -------------------------------------------------------------------------------------------

    async def _send(self, earlier: Recording | None, send: Send, reply: Reply) -> None:
        call, playback, policy = self._call, self._playback, self._options.on_divergence
        if self._run.files is not None and self._files is None and not self._run.recorded_only:
            await self._snapshot(self._run.files, earlier)
        diverges = earlier is None and playback.diverges(call)
        policy = "review" if diverges and playback.repeats_original(call) else policy
        miss = None if earlier is not None else await self.miss(playback.near(call))
        await self._check_allowed(earlier, miss)
        if diverges and policy == "refuse":
            raise CallRefused(DIVERGED, f"the re-run has diverged after an effect on {call.target}")
        if diverges and policy == "review":
            await self.hold(DIVERGED, None, miss)
        if earlier is not None and playback.needs_review(earlier):
            await self.hold(UNKNOWN_EFFECT, earlier, None)
        in_doubt = earlier is not None and bool(call.effect) and earlier.outcome is not Outcome.FAILED
        child = await self._child(earlier, send) if call.child else None
        if earlier is not None and playback.has_acted_on(earlier):
            self._journal.note_delivered(earlier.call)
        request, intent = self._request, self._intent(earlier, miss)
        if child is not None:
            request, send = child.begin(intent), child.send
        else:
            send = self._shared.children.for_reads(call, request, send, self._journal)
        exchange = Exchange(self._shared, self._journal, playback, call, intent, in_doubt=in_doubt)
        await exchange.carry_out(request, send, reply, child)

    async def _child(self, earlier: Recording | None, send: Send) -> ChildCall:
        """Prepares a message to another agent. If an earlier try may have begun a child, it is not begun again."""
        child = ChildCall(self._shared.children, self._journal, self._call, self._request, send)
        await child.prepare()
        if earlier is not None and earlier.outcome is not Outcome.FAILED and earlier.delivery is Delivery.WAITING:
            is_agents_choice = earlier.run == self._run.number and not earlier.in_flight
            is_attached = bool(earlier.message_ids) and await child.reattach(earlier.call)
            if not (is_attached or is_agents_choice) and self._call.effect.guarded:
                await self._check_allowed(earlier, None)
                await self.hold(UNKNOWN_EFFECT, earlier, None)
        await self._check_allowed(earlier, None)  # the run may have been given up meanwhile
        self._journal.expect_children(cancels=not self._shared.children.options.outlive_parent)
        return child

    async def hold(
        self, reason: str, earlier: Recording | None, miss: Json | None, *, is_own: bool = True
    ) -> NoReturn:
        """Journals the call without sending it, and puts its task in review.

        Without ``is_own``, the call may be another caller's, so its request is not stored.

        Raises:
            CallRefused: always.
        """
        self._journal.append_intent(
            self._call, self._intent(earlier, miss, is_own=is_own) | {"phase": CallPhase.HELD, "reason": reason}
        )
        await self._run.stop()
        raise in_review()

    async def _check_allowed(self, earlier: Recording | None, miss: Json | None) -> None:
        """Refuses the call if its run may only replay, is being stopped, or has reached a cap of its task."""
        run, cap = self._run, self._options.max_tokens
        if run.journal is None or run.recorded_only:
            if earlier is not None:
                self._playback.put_back(earlier)
            run.note_miss(f"{self._call.label} {_explained(miss)}")
            raise CallRefused("not_recorded", f"an earlier turn is being replayed, and {run.miss}")
        ledger = run.journal.handoff.calls
        if self._call.api in MODELS and ledger is not None and 0 < cap <= ledger.tokens:
            text = f"The task has used {ledger.tokens:,} tokens, and record.max_tokens is {cap:,}."
            await run.stop(text)
            raise CallRefused("max_tokens", text)
        if self._overspent:
            await run.stop(self._overspent)
            raise CallRefused("max_usd", self._overspent)
        if run.halting:
            await run.stop()
            raise fenced()

    def _intent(self, earlier: Recording | None, miss: Json | None, *, is_own: bool = True) -> Json:
        call, position = self._call, self._journal.next_position
        intent = self._playback.intent(self._run.task, position, call, call.own_key, earlier)
        intent |= local_output.intent_members(self._playback, call)
        intent |= self._description() if is_own else {}
        return intent | ({"miss": miss} if miss else {}) | (self._files or {}) | {"outline": outline(call)}

    def _description(self) -> Json:
        """Returns the members of an intent that are only for people to read."""
        call, request, config = self._call, self._request, self._config
        members: Json = {"api": call.api} | ({"model": model_of(call)} if call.api in MODELS else {})
        if config.stores_requests:
            data = request.body
            if call.body is None:
                encoding = self._headers.get("content-encoding", "")
                data = decoded(data, encoding, config.front.request_bytes_max) or data
            stored = self._run.requests.redacted(call, request.path, self._headers, data)
            limits = config.record.answer_bytes_max, config.journal.task_bytes_max
            members["request"] = self._journal.request_member(stored, *limits)
        return members


def _explained(miss: Json | None) -> str:
    if miss is None:
        return "has no recording"
    return f"differs from {step_of(miss['nearest'])} at {', '.join(miss['paths']) or 'nothing'}"
