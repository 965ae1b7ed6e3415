"""Journals the draws of a call, and keeps a replayed key or nonce from new content and from other tasks."""

from __future__ import annotations

import logging
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial, reduce

from bridge.calls.identity.keys import Call
from bridge.steps.kinds.secret import OVERLAP, ProcessSecrets, Replayed, User, as_text, words_with
from bridge.steps.kinds.value import Report
from sidecar.proxy.messages import Reply, Request, Response, Send, UpstreamFailed
from sidecar.recording.values import ValueJournal
from sidecar.runtime.agent_state.runs import Run

log = logging.getLogger(__name__)

_INFLATED_BYTES_MAX = 8 << 20


@asynccontextmanager
async def checked_send(values: ValueJournal, call: Call, send: Send) -> AsyncIterator[Send]:
    """Yields the function that sends a call. If the call misuses a secret, that function starts a review instead.

    Raises:
        CallRefused, StoreError: the journal cannot be read or written.
    """
    report = Report.parse(call.fresh.drawn)
    if report is None or not await values.record_call(report, call):
        yield send
        return
    is_refused = False

    async def refuse() -> None:
        nonlocal is_refused
        is_refused = True
        await values.refuse(report, call)

    yield _refusing(refuse, "it uses a replayed secret for other content")
    if not is_refused:
        values.note_replayed(report)


def _refusing(before: Callable[[], Awaitable[None]], reason: str) -> Send:
    @asynccontextmanager
    async def send(_: Request) -> AsyncIterator[Response]:
        await before()
        raise UpstreamFailed(reason, sent=False)
        yield  # makes this a generator

    return send


def unshared_send(
    secrets: ProcessSecrets, values: ValueJournal, run: Run, call: Call, request: Request, send: Send
) -> tuple[Call, Send]:
    """Returns the call and ``send``, unless the call holds another task's replayed secret.

    That secret is then redacted like the task's own, and the function that is returned starts a review.
    """
    text = _text(call, request) if secrets.foreign(run.user) else ""
    if not (text and (shared := secrets.misused(run.user, text, run.messages()))):
        return call, _unless_diverged(secrets, values, run, call, send) if run.number > 1 else send
    words = words_with((mark for each in shared for mark in each.marks), text)
    label = reduce(lambda label, word: label.replace(word, "…"), words, call.label)
    call = replace(call, label=label, fresh=call.fresh._replace(secrets=[*call.fresh.secrets, *words]))
    return call, _refusing(partial(values.refuse_shared, shared, call), "it holds another task's replayed secret")


def _unless_diverged(secrets: ProcessSecrets, values: ValueJournal, run: Run, call: Call, send: Send) -> Send:
    """A restored turn's secret may be a key, under which the lost run has sent other content at this point."""

    def checked(request: Request) -> AbstractAsyncContextManager[Response]:
        if run.has_diverged and (restored := secrets.restored_for(run.user)):
            refuse = partial(values.refuse_shared, restored, call)
            return _refusing(refuse, "it may use an earlier turn's secret for other content")(request)
        return send(request)

    return checked


def unattributed_send(
    secrets: ProcessSecrets, runs: Sequence[Run], token: str, call: Call, request: Request, send: Send
) -> Send:
    """Like ``unshared_send``, for a call that any of these runs, or none, may have made. It only fails."""
    if not secrets:
        return send
    text, shared = _text(call, request), list[Replayed]()
    for user, messages in [(run.user, run.messages()) for run in runs] or [(User(""), ())]:
        shared += [each for each in secrets.misused(user, text, messages) if each.token != token]
    if not shared:
        return send

    async def warn() -> None:
        template = (
            "a call to %s was not sent: it names no task, and holds a secret that was replayed to task %s; %s"
        )
        log.warning(template, call.target, shared[0].task, "restart the agent, so that it draws a new one")

    return _refusing(warn, "it holds a task's replayed secret")


def _text(call: Call, request: Request) -> str:
    is_encoded = any(name == "content-encoding" for name, _ in request.headers)
    body = as_text(call.body) if is_encoded or b"\\" in request.body else ""
    headers = (value for _, value in request.headers)
    return "\n".join((request.path, *headers, request.body.decode("latin-1"), body))


def watched_reply(secrets: ProcessSecrets, run: Run, reply: Reply) -> Reply:
    """Returns ``reply``, made to note the secrets that an answer tells a run."""

    async def chunks(response: Response) -> AsyncIterator[bytes]:
        inflater = zlib.decompressobj(47) if response.header("content-encoding") in ("gzip", "deflate") else None
        secrets.note_answer(run.user, "\n".join(value for _, value in response.headers))
        text = ""
        async for chunk in response.body:
            with suppress(zlib.error):  # an unread answer costs at most a review
                plain = chunk if inflater is None else inflater.decompress(chunk, _INFLATED_BYTES_MAX)
                text = text[-OVERLAP:] + plain.decode("latin-1")
                secrets.note_answer(run.user, text)
            yield chunk

    async def watched(response: Response) -> None:
        await reply(replace(response, body=chunks(response)))

    return watched if secrets.foreign(run.user) else reply
