"""Finds the recording of a model call whose instructions a deploy has changed; see ``bridge.steps.deploys``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from bridge.calls.identity import instructions
from bridge.calls.identity.keys import Call
from bridge.steps.kinds import model
from bridge.steps.records import Recording
from sidecar.proxy.replay import local_output
from sidecar.recording.driver import StepDriver
from sidecar.recording.journal import CallJournal


async def match(journal: CallJournal, driver: StepDriver, call: Call) -> None:
    """If a model call has no equal recording, lets ``History.find`` return one with the old instructions.

    Raises:
        CallRefused, StoreError: the journal cannot be read.
    """
    deploys, step = driver.deploys, model.describe(call)
    if not deploys.has_happened or driver.history.find(step) or journal.run.owner.on_deploy is None:
        return
    steady, values = driver.local_output.without_values(call)
    bare, results = driver.frames.without_values(steady)
    alike = deploys.alike(step, bare)
    found = [each for group in alike.values() for each in deploys.unused(group)]
    if len(alike) > 1 and deploys.settled(found):  # sub-agents that differ only in their instructions
        found = deploys.unused(alike.get(await _predecessor(journal, alike, call) or "", ()))
    if found and not deploys.settled(found):
        deploys.outdate()
        journal.run.has_diverged = True
    for each in deploys.settled(found):
        if await local_output.is_harmless(journal, driver, each, values, results):
            deploys.accept(each, step)


async def _predecessor(journal: CallJournal, alike: Mapping[str, Sequence[Recording]], call: Call) -> str | None:
    requests = await journal.requests()
    stored = {name: requests.get(group[0].call) for name, group in alike.items()}
    bodies = {name: each.body if each is not None else None for name, each in stored.items()}
    return instructions.predecessor(bodies, call.body)
