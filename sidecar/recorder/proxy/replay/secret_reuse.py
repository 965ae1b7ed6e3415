"""Journals the draws of a call, and keeps a replayed key or nonce from new content and from other tasks."""

from __future__ import annotations

import logging
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import reduce

from bridge.steps.kinds.secret import OVERLAP, ProcessSecrets, Replayed, User, as_text, words_with
from bridge.steps.kinds.value import Report
from sidecar.recorder.proxy.messages import Reply, Response, UpstreamFailed
from sidecar.recorder.proxy.steps import StepRequest
from sidecar.recorder.recording.values import ValueJournal
from sidecar.runtime.agent_state.runs import Run

log = logging.getLogger(__name__)

_INFLATED_BYTES_MAX = 8 << 20


@asynccontextmanager
async def with_draws(values: ValueJournal, request: StepRequest) -> AsyncIterator[StepRequest]:
    """Journals a request's draws, and yields it. If it misuses a secret, sending it starts a review instead.

    Raises:
        CallRefused, StoreError: the journal cannot be read or written.
    """
    report = Report.parse(request.call.fresh.drawn)
    if report is None or not await values.record_call(report, request.call):
        yield request
        return
    is_refused = False

    async def refuse() -> None:
        nonlocal is_refused
        is_refused = True
        await values.refuse(report, request.call)
        raise UpstreamFailed("it uses a replayed secret for other content", sent=False)

    yield _with_veto(request, refuse)
    if not is_refused:
        values.note_replayed(report)


def _with_veto(request: StepRequest, veto: Callable[[], Awaitable[None]]) -> StepRequest:
    return request._replace(vetoes=(veto, *request.vetoes))


def of_run(secrets: ProcessSecrets, values: ValueJournal, run: Run, request: StepRequest) -> StepRequest:
    """Returns a request that cannot send a secret which was replayed to another task.

    Such a secret is redacted like the task's own, and sending the request starts a review instead.
    """
    call, text = request.call, ""
    if secrets.foreign(run.user):
        text, request = (
            _text(request),
            request._replace(on_answer=lambda told: secrets.note_answer(run.user, told)),
        )

    async def refuse_shared() -> None:
        await values.refuse_shared(shared, call)
        raise UpstreamFailed("it holds another task's replayed secret", sent=False)

    async def refuse_if_diverged() -> None:
        """A restored turn's secret may be a key, under which the lost run has sent other content at this point."""
        if run.has_diverged and (restored := secrets.restored_for(run.user)):
            await values.refuse_shared(restored, call)
            raise UpstreamFailed("it may use an earlier turn's secret for other content", sent=False)

    if not (text and (shared := secrets.misused(run.user, text, run.messages()))):
        return _with_veto(request, refuse_if_diverged) if run.number > 1 else request
    words = words_with((mark for each in shared for mark in each.marks), text)
    label = reduce(lambda label, word: label.replace(word, "…"), words, call.label)
    call = replace(call, label=label, fresh=call.fresh._replace(secrets=[*call.fresh.secrets, *words]))
    return _with_veto(request._replace(call=call), refuse_shared)


def of_unknown_run(secrets: ProcessSecrets, runs: Sequence[Run], token: str, request: StepRequest) -> StepRequest:
    """Like ``of_run``, for a request that any of these runs, or none, may have made. It only fails."""
    if not secrets:
        return request
    text, shared = _text(request), list[Replayed]()
    for user, messages in [(run.user, run.messages()) for run in runs] or [(User(""), ())]:
        shared += [each for each in secrets.misused(user, text, messages) if each.token != token]

    async def refuse() -> None:
        log.warning(
            "a call to %s was not sent: it names no task, and holds a secret that was replayed to task %s; "
            "restart the agent, so that it draws a new one", request.call.target, shared[0].task,
        )  # fmt: skip
        raise UpstreamFailed("it holds a task's replayed secret", sent=False)

    return _with_veto(request, refuse) if shared else request


def _text(request: StepRequest) -> str:
    is_encoded = any(name == "content-encoding" for name, _ in request.headers)
    body = as_text(request.call.body) if is_encoded or b"\\" in request.content else ""
    headers = (value for _, value in request.headers)
    return "\n".join((request.path, *headers, request.content.decode("latin-1"), body))


def watched_reply(on_answer: Callable[[str], None], reply: Reply) -> Reply:
    """Returns a ``Reply`` that also gives ``on_answer`` the text of an HTTP response."""

    async def chunks(response: Response) -> AsyncIterator[bytes]:
        inflater = zlib.decompressobj(47) if response.header("content-encoding") in ("gzip", "deflate") else None
        on_answer("\n".join(value for _, value in response.headers))
        text = ""
        async for chunk in response.body:
            with suppress(zlib.error):  # an unread answer costs at most a review
                plain = chunk if inflater is None else inflater.decompress(chunk, _INFLATED_BYTES_MAX)
                text = text[-OVERLAP:] + plain.decode("latin-1")
                on_answer(text)
            yield chunk

    return lambda response: reply(replace(response, body=chunks(response)))
