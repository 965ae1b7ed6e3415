"""The connections of hooked clients: whether a call needs one, and the record and replay of those that fail.

``bridge.steps.kinds.connection`` has the rules of such a step.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from bridge.steps import actions as do
from bridge.steps.kinds import connection
from bridge.steps.model import Outcome
from sidecar.base.errors import StoreError
from sidecar.base.records import Json
from sidecar.recorder.proxy.admission.attribution import Attribution
from sidecar.recorder.proxy.messages import UpstreamFailed
from sidecar.recorder.proxy.outbound.child_sidecars import ChildSidecars
from sidecar.recorder.proxy.steps import LiveStep, OpenStep, Performer, StepRequest, run_step
from sidecar.recorder.recording.driver import StepDrivers
from sidecar.recorder.recording.journal import CallRefused
from sidecar.runtime.agent_state.runs import Run
from sidecar.runtime.environment import Environment


class _FailedConnection(Performer):
    """The failure has happened before its step begins, and there is no request to describe."""

    HAS_REQUEST, MAY_BE_NEW = False, True

    def __init__(self, *, timed_out: bool) -> None:
        self._members = connection.failure(timed_out=timed_out)

    async def begin(self, step: OpenStep) -> str:  # noqa: ARG002
        return ""

    async def prepare(self, step: OpenStep, verdict: do.Prepare) -> bool:  # noqa: ARG002
        return False

    def annotate(self, step: OpenStep, intent: Json) -> Json:  # noqa: ARG002
        return intent | {"outline": {}}

    async def perform(self, live: LiveStep) -> None:
        await live.step.journal.committed(live.append(Outcome.FAILED, self._members))
        raise UpstreamFailed.of_entry(self._members)


class Connections:
    """Answers the server's questions before it connects to a target.

    Attributes:
        sidecars: the targets that are known to be other agents' sidecars.
    """

    def __init__(
        self, env: Environment, attribution: Attribution, steps: StepDrivers, sidecars: ChildSidecars
    ) -> None:
        self._env, self._attribution, self._steps, self.sidecars = env, attribution, steps, sidecars

    async def may_replay(self, token: str, target: str) -> bool:
        """Returns whether a call of this run, or else of any, may need no connection to its target."""
        if self.sidecars.group_of_server(f"//{target}"):  # the call will wait for that sidecar
            return True
        try:
            for run in self._attribution.runs_of(self._attribution.token_of_caller(token)):
                journal = self._steps.journal(run)
                history = (await self._steps.of(journal)).history if journal.ledger else None
                if run.recorded_only or (history is not None and history.has_recording_for(target)):
                    return True
        except (CallRefused, StoreError):  # the call itself will meet this
            return True
        return False

    async def next_on(self, token: str, target: str) -> str:
        """Returns the label of the oldest recording for a target that a run has yet to be given, or ""."""
        with suppress(CallRefused, StoreError):
            if (run := self._attribution.active(token)) is not None:
                found = (await self._steps.of_run(run)).history.next_on(target)
                return found.label if found is not None else ""
        return ""

    async def fails_next(self, token: str, target: str) -> bool:
        """Returns whether an earlier run could not connect to a target at the point that this run has reached."""
        if (run := self._attribution.active(token)) is None:
            return False
        with suppress(CallRefused, StoreError):
            is_rerun = run.journal is None or (run.follows_others and run.journal.handoff.calls is not None)
            return is_rerun and connection.fails_next((await self._steps.of_run(run)).history, target)
        return False

    async def replay_failure(self, token: str, target: str) -> UpstreamFailed | None:
        """Replays an earlier run's failure to connect, if that is this run's next step on a target."""
        if await self.fails_next(token, target) and (run := self._attribution.active(token)) is not None:
            return await self._fail(run, target, timed_out=False)
        return None

    async def note_failure(self, token: str, target: str, *, timed_out: bool) -> None:
        """Commits that a run could not connect to a target."""
        run = self._attribution.active(token)
        if run is not None and not await run.blames_shutdown() and self._env.config.records(target):
            await self._fail(run, target, timed_out=timed_out)

    async def _fail(self, run: Run, target: str, *, timed_out: bool) -> UpstreamFailed | None:
        request = StepRequest(connection.identify(target), _FailedConnection(timed_out=timed_out), asyncio.Event())
        try:
            step = OpenStep(self._env, self._steps.journal(run), await self._steps.of_run(run), request)
            if step.driver.facts.policy.sends or step.driver.history.find(step.identity):  # else it is no miss
                await run_step(step)
        except UpstreamFailed as failure:
            return failure
        except (CallRefused, StoreError):
            pass
        return None
