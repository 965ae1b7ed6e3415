"""Journals the draws of a call, and keeps a replayed key or nonce from going out with new content."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from bridge.calls.keys import Call
from bridge.steps.kinds.value import Report
from sidecar.proxy.messages import Request, Response, Send, UpstreamFailed
from sidecar.recording.values import ValueJournal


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

    @asynccontextmanager
    async def refuse(_: Request) -> AsyncIterator[Response]:
        nonlocal is_refused
        is_refused = True
        await values.refuse(report, call)
        raise UpstreamFailed("it uses a replayed secret for other content", sent=False)
        yield  # makes this a generator

    yield refuse
    if not is_refused:
        values.note_replayed(report)
