"""Answers each of the agent's calls from a recording, from its target, or with a refusal.

``attribution`` finds the call's run. ``attributed`` then answers it, or ``unattributed`` if it is an effect that
several runs may have made. Any other call is forwarded.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus

from bridge.calls.answers import AnswerReader
from bridge.calls.apis import Api
from bridge.calls.attribution import RUN_HEADER, token_in
from bridge.calls.credentials import issued_identities
from bridge.calls.headers import SESSION_HEADER
from bridge.calls.keys import Call, CallContext, describe
from bridge.errors import MalformedJson
from bridge.jsontext import parse, write
from sidecar.errors import StoreError
from sidecar.ports import AgentLink, EntryReader, PushSender
from sidecar.proxy.attributed import AttributedCall
from sidecar.proxy.attribution import Attribution, Origin
from sidecar.proxy.child_sidecars import RESUME_HEADER
from sidecar.proxy.children import Children
from sidecar.proxy.exchange import Exchanges
from sidecar.proxy.messages import (
    FUNCTION_TOKEN,
    OWN_HEADERS,
    Reply,
    Request,
    Response,
    Send,
    forward,
    single_chunk,
    with_header,
    without,
)
from sidecar.proxy.unattributed import OwnedJournalOf, UnattributedEffects
from sidecar.recording.journal import CallJournal, CallRefused, fenced, journal_unavailable
from sidecar.runtime.environment import Environment
from sidecar.runtime.sessions import OwnLease
from sidecar.util.caches import BoundedDict
from sidecar.util.encoding import decoded

log = logging.getLogger(__name__)

REMEMBERED_MAX = 10_000
"""How many issued tokens, and how many MCP servers' tool lists, are kept."""


class JournalRecorder:
    """The ``Recorder`` that keeps calls in their tasks' journals.

    Args:
        attribution: finds the run of a call.
        sender: encrypts the secrets in recordings, and cancels children.
        digest_keys: for the digests of credentials, the current one first.
    """

    def __init__(  # noqa: PLR0913
        self, env: Environment, lease: OwnLease, link: AgentLink, store: EntryReader, attribution: Attribution, *,
        journal_of: OwnedJournalOf, sender: PushSender, digest_keys: Sequence[bytes],
    ) -> None:  # fmt: skip
        self._env, self._lease, self._store, self._attribution = env, lease, store, attribution
        children = self._children = Children(env.config.children, sender.cancel_child)
        self._sealer, self._digest_keys, self._rules = sender, digest_keys, env.config.record.rules()
        self._shared = Exchanges(link, env.observer, env.config.record.answer_bytes_max, children)
        self._unattributed = UnattributedEffects(env, self._shared, store, sender, journal_of)
        self.functions: dict[str, str] = {}
        self._issued = BoundedDict[str, str](REMEMBERED_MAX)
        self._read_only = BoundedDict[str, set[str]](REMEMBERED_MAX)
        for target in () if env.config.command else env.config.record.unmatched_declarations():
            log.warning(
                "%r in record.idempotent or record.repeatable is no route and no recorded host, so it has no "
                "effect; correct it, or add it to --record or --record-hosts",
                target,
            )

    async def handle(self, request: Request, send: Send, reply: Reply) -> None:
        """Answers one call; see ``Recorder.handle``."""
        headers: dict[str, str] = {}
        for name, value in request.headers:
            headers[name] = (
                f"{headers[name]}{'; ' if name == 'cookie' else ', '}{value}" if name in headers else value
            )
        function, _ = token_in(headers)
        if FUNCTION_TOKEN.fullmatch(function):
            del headers[RUN_HEADER]
        call = self._describe(request, headers)
        request = replace(request, headers=without(request.headers, *OWN_HEADERS))
        try:
            if self._lease.superseded:
                raise fenced()
            resumed = self._shared.resumable.pop((call.target, call.session, headers.get(RESUME_HEADER, "")), None)
            if resumed is not None:
                await resumed.relay(request, send, reply)
            elif call.is_unjournalled:
                await self._forward_session_call(call, request, headers, send, reply)
            elif function in self.functions:  # part of that function's call
                await forward(request, send, reply)
            else:
                await self._answer(call, request, headers, send, reply)
        except CallRefused as refusal:
            await self._refuse(refusal, reply)
        except StoreError as error:
            await self._refuse(journal_unavailable(str(error)), reply)

    async def recorded_ids(self, token: str) -> dict[str, str]:
        """Returns the ids that a task's earlier runs sent out; see ``Recorder.recorded_ids``."""
        with suppress(CallRefused, StoreError):
            if (run := await self._attribution.with_token(token)) is not None:
                return (await CallJournal(run, self._store, self._sealer).playback()).ids
        return {}

    async def note_local_change(self, token: str, change: Mapping[str, str]) -> None:
        """Commits that a run changes the local machine; see ``Recorder.note_local_change``."""
        if self._env.config.saves_files:
            return
        with suppress(CallRefused):
            run = await self._attribution.with_token(self.functions.get(token, token).removesuffix("?"))
            if run is not None and run.journal is None:
                log.warning(
                    "task %s: files not protected: its replay for a later turn writes files or starts programs "
                    "again; see --workspace", run.task, extra={"task": run.task, "fence": 0},
                )  # fmt: skip
            elif run is not None:
                await CallJournal(run, self._store, self._sealer).note_local_change(change)

    async def may_replay(self, token: str, target: str) -> bool:
        """Returns whether a call may need no connection to its target; see ``Recorder.may_replay``."""
        if self._children.sidecars.group_of_server(f"//{target}"):  # the call will wait for that sidecar
            return True
        try:
            for run in self._attribution.runs_of(self.functions.get(token, token).removesuffix("?")):
                journal = CallJournal(run, self._store, self._sealer)
                if run.recorded_only or (journal.ledger and (await journal.playback()).has_recording_for(target)):
                    return True
        except (CallRefused, StoreError):  # the call itself will meet this
            return True
        return False

    def may_be_starting(self, target: str) -> bool:
        """Returns whether to wait for an agent that cannot be reached; see ``Recorder.may_be_starting``."""
        return self._children.sidecars.may_be_starting(target)

    async def is_idle(self) -> bool:
        """Returns whether no run is open or may still be at work at the agent."""
        with suppress(StoreError):
            return not self._lease.superseded and not await self._attribution.candidates()
        return False

    def tasks_of(self, token: str) -> list[str]:
        """Returns the task of the run with this token, or else those of all active runs."""
        runs = self._attribution.runs_of(self.functions.get(token, token).removesuffix("?"))
        return [each.task for each in runs]

    async def is_open(self, task: str) -> bool:
        """Returns whether a task may still run. True while the store is down."""
        with suppress(StoreError):
            row = await self._store.handoff_row(task)
            return row is not None and not row.terminal
        return True

    def _describe(self, request: Request, headers: Mapping[str, str]) -> Call:
        # Compressed bytes cannot identify a call: gzip's header holds the time.
        body = decoded(request.body, headers.get("content-encoding", ""), self._env.config.front.request_bytes_max)
        context = CallContext(
            request.url, self._digest_keys, self._issued, self._read_only.get(_server(request), ())
        )
        return describe(
            request.target, request.method, request.path, headers, request.body if body is None else body,
            rules=self._rules, context=context,
        )  # fmt: skip

    async def _answer(
        self, call: Call, request: Request, headers: Mapping[str, str], send: Send, reply: Reply
    ) -> None:
        origin = await self._attribution.origin_of(call, headers)
        with self._attribution.at_work(origin, call, headers, request.hung_up):
            await self._answer_from(origin, call, request, send, reply)

    async def _answer_from(self, origin: Origin, call: Call, request: Request, send: Send, reply: Reply) -> None:
        runs, is_certain, likely = origin
        if likely is not None and not is_certain:
            playback = await CallJournal(likely, self._store, self._sealer, request.hung_up).playback()
            if (found := playback.find(call)) and not found.origin and playback.may_replay(found):
                runs, is_certain = [likely], True
        if is_certain:
            journal = CallJournal(runs[0], self._store, self._sealer, request.hung_up)
            try:
                playback = await journal.playback()
                self._unattributed.note_taken(playback, runs[0].task, call)
                await AttributedCall(self._env, self._shared, journal, playback, call, request).answer(send, reply)
            except CallRefused as refusal:
                if refusal.reason == "fenced":
                    self._attribution.note_refusal(runs[0].token)
                raise
        elif runs and call.effect.guarded:
            await self._unattributed.answer(runs, call, request, send, reply)
        else:
            await forward(request, send, reply)

    async def _refuse(self, refusal: CallRefused, reply: Reply) -> None:
        self._env.observer.count("calls.refused", reason=refusal.reason)
        text = f"dhp-sidecar refused this call: {refusal.message}"
        body = write({"error": {"type": refusal.code, "code": refusal.reason, "message": text}})
        retry = "true" if refusal.status == HTTPStatus.SERVICE_UNAVAILABLE else "false"
        headers = [("content-type", "application/json"), ("x-should-retry", retry)]
        await reply(Response(refusal.status, headers, single_chunk(body)))

    # --- calls that are not journalled ------------------------------------------------------------------------

    async def _forward_session_call(
        self, call: Call, request: Request, headers: Mapping[str, str], send: Send, reply: Reply
    ) -> None:
        """Forwards a handshake or a token request, and stores the facts in its answer that later calls need."""
        method = call.body.get("method") if isinstance(call.body, dict) else None
        if call.api is Api.MCP_SESSION and request.method == "POST" and not str(method).endswith("/list"):
            # A resource, an answer to the server's question or a cancellation belongs with the run's tool calls.
            old = self._attribution.old_session(token_in(headers)[0], call.target, call.session)
            request = with_header(request, SESSION_HEADER, old) if old else request

        async def inspect_reply(response: Response) -> None:
            await reply(replace(response, body=self._learn(call, request, response)))

        await forward(
            request, send, inspect_reply if call.api is Api.CREDENTIAL or method == "tools/list" else reply
        )

    async def _learn(self, call: Call, request: Request, response: Response) -> AsyncIterator[bytes]:
        """Yields an answer. Before its last chunk, notes the tokens that it issues or the tools it lists."""
        content, headers, bytes_max = b"", dict(response.headers), self._shared.answer_bytes_max
        async for chunk in response.body:
            if len(content) <= bytes_max:
                content += chunk
                # A chunk that ends otherwise cannot complete it, and parsing each would take quadratic time.
                if "content-encoding" in headers or chunk.rstrip()[-1:] in (b"}", b""):
                    plain = decoded(content, headers.get("content-encoding", ""), bytes_max) or b""
                    self._note_answer(call, request, headers.get("content-type", ""), plain)
            yield chunk

    def _note_answer(self, call: Call, request: Request, content_type: str, content: bytes) -> None:
        if call.api is Api.CREDENTIAL:
            with suppress(MalformedJson):
                self._issued |= issued_identities(
                    request.url, dict(request.headers), call.body, parse(content), self._issued
                )
        else:
            reader = AnswerReader.of_whole(Api.MCP_CALL, call.body, content_type, content)
            known = self._read_only.setdefault(_server(request), set())
            with suppress(AttributeError, LookupError, TypeError):
                for tool in (reader.result or {})["result"]["tools"]:
                    is_read_only = (tool.get("annotations") or {}).get("readOnlyHint") is True
                    (known.add if is_read_only else known.discard)(tool["name"])


def _server(request: Request) -> str:
    return request.target + request.path
