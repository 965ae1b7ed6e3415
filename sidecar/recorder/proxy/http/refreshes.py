"""Sends an OAuth refresh with the newest token of its grant; see ``bridge.calls.identity.grants``.

A grant's state is committed before its refresh is sent, and again before the agent gets the answer. It goes to the
sidecar's store, for other tasks, and to the journals of the active tasks that have used it, for other hosts.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import MutableMapping, Sequence
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus
from weakref import WeakValueDictionary

from bridge.calls.identity.grants import Grant, Issued, digest_of, presented_token, with_token
from bridge.calls.identity.keys import Call, Effect
from bridge.calls.identity.principals import fingerprint
from bridge.calls.stored.ledger import UNKNOWN_EFFECT, CallPhase, content_members, content_of
from bridge.jsontext import parse_stored, write
from bridge.steps.model import Outcome, Step
from sidecar.base.errors import SecretUnreadable, StoreError
from sidecar.base.ports import KeyValue, Sealer
from sidecar.base.records import Json
from sidecar.base.util.background import finishes_before
from sidecar.base.util.encoding import decoded
from sidecar.recorder.proxy.admission.attribution import Attribution
from sidecar.recorder.proxy.http.performers import http_of
from sidecar.recorder.proxy.messages import Request, Response, Send, UpstreamFailed, single_chunk, without
from sidecar.recorder.proxy.steps import StepRequest
from sidecar.recorder.recording.driver import StepDrivers
from sidecar.recorder.recording.journal import CallRefused, in_review
from sidecar.runtime.agent_state.runs import POLL_S, Run
from sidecar.runtime.environment import Environment

log = logging.getLogger(__name__)

ANSWER_WAIT_S = 30.0
"""How long a refresh is finished after its agent has hung up."""
OTHER_SIDECAR_MS = 5_000
"""How long an open refresh is waited for. Another sidecar on the same store may be about to finish it."""
BYTES_MAX = 1 << 20


class Refreshes:
    """Answers the agent's token requests."""

    def __init__(
        self, env: Environment, store: KeyValue, sealer: Sealer, attribution: Attribution, steps: StepDrivers,
        principals: MutableMapping[str, str],
    ) -> None:  # fmt: skip
        self._env, self._store, self._sealer = env, store, sealer
        self._attribution, self._steps, self._principals = attribution, steps, principals
        self._unsaved: dict[str, Grant] = {}  # by name, the states that the store has failed to take
        self._process, self._locks = secrets.token_hex(8), WeakValueDictionary[str, asyncio.Lock]()

    async def answer(self, parsed: StepRequest) -> None:
        """Answers a token request. One without a refresh token is forwarded.

        Raises:
            CallRefused, StoreError: nothing was sent.
            UpstreamFailed, ConnectionError: see ``Performer``.
        """
        token = presented_token(parsed.call.body, parsed.content, parsed.evidence.get("content-type", ""))
        if not token or self._env.config.observes:
            return await parsed.forward()
        runs, digest = self._attribution.runs_of(parsed.token), digest_of(http_of(parsed).request.url, token)
        try:
            copies = [each for run in runs for each in await self._copies_in(run)]
            named = [each["grant"]["name"] for each in copies if digest in each["tokens"]]
            named += [each.name for each in self._unsaved.values() if each.newest == digest]
            name = await self._store.get_value(f"oauth-token/{digest}") or next(iter(named), digest)
            self._principals[fingerprint(token)] = name
            async with self._locks.setdefault(name, asyncio.Lock()):
                response = await self._refresh(await self._load(name, copies), runs, token, parsed)
        except StoreError:
            if self._env.config.store.on_failure != "bypass":
                raise
            return await parsed.forward()
        return await http_of(parsed).reply(response)

    async def _refresh(self, grant: Grant, runs: Sequence[Run], token: str, parsed: StepRequest) -> Response:
        call, request = parsed.call, http_of(parsed).request
        digest, last = digest_of(request.url, token), Json()
        task, run_token = (runs[0].task, runs[0].token) if len(runs) == 1 else ("", "")
        sender, is_spent = f"{self._process}/{run_token}", grant.newest != digest
        with suppress(SecretUnreadable):
            last = self._sealer.unseal(grant.sealed) if is_spent else {}
        if (grant.is_open and grant.sender != sender) or (is_spent and not last):
            await self._ask_operator(grant, runs, call)
        # Only the same client, asking for the same scope, may be given a recorded answer.
        rest = parsed.evidence.get("authorization"), with_token(call.body, parsed.content, token, "")
        asked = digest_of(request.url, ascii([request.url, rest]))
        is_rerun = task and grant.task == task and grant.sender != sender and not grant.is_open
        grant = grant._replace(task=task, sender=sender)
        if is_rerun and last.get("asked") == asked and self._env.clock.wall_ms() < last["until_ms"]:
            await self._save(grant, runs, digest)
            return Response(HTTPStatus.OK, [*map(tuple, last["headers"])], single_chunk(content_of(last)))
        if last:
            body = with_token(call.body, parsed.content, token, last["token"])
            request = replace(request, body=body, headers=without(request.headers, "content-encoding"))
        else:
            grant = grant._replace(newest=digest)
        settled = asyncio.Event()
        for run in runs:
            run.calls.in_flight.add(settled)
        try:
            return await self._spend(grant, runs, digest, asked, request, http_of(parsed).send)
        finally:
            settled.set()
            for run in runs:
                run.calls.in_flight.discard(settled)

    async def _spend(
        self, grant: Grant, runs: Sequence[Run], digest: str, asked: str, request: Request, send: Send
    ) -> Response:
        """Sends the newest token. After a failure that the agent has seen, a retry is the agent's decision."""
        if request.hung_up.is_set():
            raise ConnectionResetError("the agent has closed the connection")
        if not grant.is_reusable:
            grant = await self._save(grant._replace(is_open=True), runs, digest)
        after = grant._replace(is_open=False)
        try:
            response, content = await _whole_answer(request, send, 0 if grant.is_reusable else ANSWER_WAIT_S)
        except UpstreamFailed as error:
            if not (error.sent and request.hung_up.is_set()):
                with suppress(StoreError):
                    await self._save(after, runs, digest)
            raise
        issued = Issued.of(decoded(content, response.header("content-encoding"), BYTES_MAX) or b"")
        if issued.token and (newest := digest_of(request.url, issued.token)) != grant.newest:
            secret: Json = {"token": issued.token, "asked": asked, "headers": [*map(list, response.headers)]}
            secret |= {"until_ms": self._env.clock.wall_ms() + issued.usable_ms, **content_members(content)}
            after = after._replace(newest=newest, is_reusable=False, sealed=self._sealer.seal(secret))
        elif issued.has_access:
            after = after._replace(is_reusable=not grant.sealed)
        if after != grant:
            try:
                await self._save(after, runs, digest)
            except StoreError:  # the agent must get its new token; for other sidecars, the refresh stays open
                self._unsaved[grant.name] = after._replace(at_ms=grant.at_ms + 1)
        return replace(response, body=single_chunk(content))

    async def _ask_operator(self, grant: Grant, runs: Sequence[Run], call: Call) -> None:
        """Asks for a review of a token that may be spent. Returns only if it may be sent, or no task is active."""
        if (run := next((each for each in runs if each.journal is not None), None)) is None:
            log.warning("%s is sent outside any task, with a refresh token that may be spent", call.label)
            return
        journal, key = self._steps.journal(run), f"refresh:{grant.name[:16]}:{grant.at_ms}"
        history = (await self._steps.of(journal)).history
        answers = [each.outcome for each in history.unused.values() if each.key == key and each.resolved]
        if Outcome.FAILED in answers:
            return
        if answers:
            raise CallRefused("not_recorded", "its refresh token is spent, and the next is lost; authorize again")
        step = Step(call.target, call.label, Effect.NONE, key, key, is_optional=True)
        intent = history.intent(run.task, journal.next_position, step, "", None)
        words = "its refresh token may be spent, and the next one is not known; with --done, the refresh fails"
        journal.append(
            intent | {"phase": CallPhase.HELD, "reason": UNKNOWN_EFFECT, "because": words, "outline": {}}
        )
        await run.stop()
        raise in_review()

    async def _copies_in(self, run: Run) -> list[Json]:
        journal = self._steps.journal(run)
        if run.journal is not None and not (journal.ledger and journal.ledger.grants):
            return []
        return [body async for _, body in journal.calls(CallPhase.GRANT)]

    async def _load(self, name: str, copies: Sequence[Json]) -> Grant:
        known = [self._unsaved.get(name, Grant(name, name))]
        known += [Grant(**each["grant"]) for each in copies if each["grant"]["name"] == name]
        while True:
            if stored := await self._store.get_value(f"oauth-grant/{name}"):
                known.append(Grant(**parse_stored(stored.encode())))
            grant = max(known, key=lambda each: each.at_ms)
            is_recent = abs(self._env.clock.wall_ms() - grant.at_ms) < OTHER_SIDECAR_MS
            if not (grant.is_open and is_recent) or grant.sender.startswith(self._process):
                return grant
            await asyncio.sleep(POLL_S)

    async def _save(self, grant: Grant, runs: Sequence[Run], presented: str) -> Grant:
        grant = grant._replace(at_ms=max(grant.at_ms + 1, self._env.clock.wall_ms()))
        tokens = sorted({presented, grant.newest} - {grant.name})
        await asyncio.gather(*(self._store.put_value(f"oauth-token/{each}", grant.name) for each in tokens))
        await self._store.put_value(f"oauth-grant/{grant.name}", write(grant._asdict()).decode())
        self._unsaved.pop(grant.name, None)
        entry = {"phase": CallPhase.GRANT, "call": 0, "grant": grant._asdict(), "tokens": tokens}
        written = []
        for journal in map(self._steps.journal, self._attribution.runs_of("")):
            if journal.run in runs or (journal.ledger and grant.name in journal.ledger.grants):
                with suppress(CallRefused):  # a run that is lost, or only restores an earlier turn
                    written.append((journal, journal.append(entry)))
        for journal, position in written:
            with suppress(CallRefused):
                await journal.committed(position)
        return grant


async def _whole_answer(request: Request, send: Send, after_hang_up_s: float) -> tuple[Response, bytes]:
    async def read() -> tuple[Response, bytes]:
        async with send(replace(request, effect=True)) as response:
            content = b""
            async for chunk in response.body:
                if len(content := content + chunk) > BYTES_MAX:
                    raise UpstreamFailed("the answer to a token request is larger than 1 MiB", sent=True)
            return response, content

    async def give_up() -> None:
        await request.hung_up.wait()
        await asyncio.sleep(after_hang_up_s)

    if not await finishes_before(reading := asyncio.ensure_future(read()), give_up()):
        raise ConnectionResetError("the agent has closed the connection")
    return reading.result()
