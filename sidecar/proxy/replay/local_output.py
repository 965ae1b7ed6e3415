"""Finds a recording that differs from a model call only in local output, or in its commands' frames.

The rules are in ``bridge.calls.identity.local_output`` and ``bridge.calls.identity.frames``.
"""

from __future__ import annotations

import asyncio

from bridge.calls.identity import frames, local_output
from bridge.calls.identity.keys import Call
from bridge.calls.stored.ledger import CallPhase, content_of
from bridge.steps.kinds import model
from bridge.steps.records import Recording
from sidecar.config.recording import ANSWER_BYTES_LIMIT
from sidecar.recording.driver import StepDriver
from sidecar.recording.journal import CallJournal
from sidecar.records import Json
from sidecar.util.encoding import decoded


async def match(journal: CallJournal, driver: StepDriver, call: Call) -> None:
    """If a call has no equal recording, lets ``History.find`` return one that differs only in unused values.

    Raises:
        CallRefused, StoreError: the journal cannot be read.
    """
    candidates, values = model.differing_locally(driver.history, driver.local_output, call)
    for each in candidates:
        changed = local_output.changed((await journal.read(each.call))["local_values"], values)
        last_uses = await _last_uses(journal, driver)
        if all(last_uses.get(value, 0) < each.call for value in changed):
            each.accept(model.describe(call))
            return
    await _match_frames(journal, driver, call)


async def _match_frames(journal: CallJournal, driver: StepDriver, call: Call) -> None:
    candidates, values, results = model.differing_in_frames(
        driver.history, driver.local_output, driver.frames, call
    )
    for each in candidates:
        if await is_harmless(journal, driver, each, values, results):
            each.accept(model.describe(call))
            return


async def is_harmless(
    journal: CallJournal, driver: StepDriver, recording: Recording, values: list[str], results: list[frames.Result]
) -> bool:
    """Returns whether a call with these values and framed results differs from a recording only in unused ones."""
    if not (values or results):
        return True
    intent, last_uses = await journal.read(recording.call), await _last_uses(journal, driver)
    changed = driver.frames.changed(intent, results, driver.commands.were_replayed) if results else set()
    if changed is None:
        return False
    changed |= local_output.changed(intent.get("local_values", ()), values)
    return all(last_uses.get(value, 0) < recording.call for value in changed)


async def _last_uses(journal: CallJournal, driver: StepDriver) -> dict[str, int]:
    """Returns the position of the last answer that uses each value. One pass over the journal serves a run."""
    async with journal.run.loading:
        if driver.last_uses is None:
            values: set[str] = set()
            digests: set[str] = set()
            found: dict[str, int] = {}
            async for position, body in journal.calls():
                values.update(body.get("local_values", ()))
                digests |= driver.frames.note(body)
                if (values or digests) and body.get("phase") == CallPhase.ANSWER and "omitted" not in body:
                    found |= dict.fromkeys(_used(values, digests, body), position)
                    await asyncio.sleep(0)
            driver.last_uses = found
    return driver.last_uses


def _used(values: set[str], digests: set[str], answer: Json) -> set[str]:
    if {"text", "base64"}.isdisjoint(answer):  # it is encrypted with another key
        return values | digests
    headers = dict(answer["headers"])
    content = decoded(content_of(answer), headers.get("content-encoding", ""), ANSWER_BYTES_LIMIT)
    if content is None:
        return values | digests
    kind = headers.get("content-type", "")
    return local_output.used(values, kind, content) | frames.used(digests, local_output.text_of(kind, content))
