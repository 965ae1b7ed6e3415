"""Bursts: a first run's quick writes to Redis or SQLite, of which only the first waits for a commit.

The hook opens a connection to the ``channel`` for each burst, and sends these lines:

| members after ``burst``, its id | meaning |
|---|---|
| none | the first line. The run's next write waits for the sidecar as usual, and names this burst |
| ``begin``, a number, and ``request`` | this write is about to be sent |
| ``end``, that number, and ``report`` | its outcome. If the channel does not take it, it goes to ``/.dhp/burst`` |
| the same with ``is_early`` | its reply, which stands for the outcome if the agent dies before that |
| ``reads`` | a ``reads`` request, as described in ``kinds.transactions`` |

The intent of the write that waits marks the burst as open. For ``LASTS_S`` from that request, the hook may write
to the same target without asking. Each such write is journalled as an ordinary step, and replayed like one.
The sidecar closes a burst by shutting its connection, reading the rest, and appending a ``burst`` entry. A journal
without that entry may lack writes, so its task needs a review before a re-run.
"""

from __future__ import annotations

import asyncio
import json
import logging
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from bridge.calls.stored.ledger import CallPhase
from bridge.steps.kinds.value import Report
from sidecar.base.records import Json
from sidecar.base.util.caches import BoundedDict
from sidecar.recorder.proxy.admission.attribution import Attribution
from sidecar.recorder.proxy.channel import Sender
from sidecar.recorder.proxy.local import LocalPerformer
from sidecar.recorder.proxy.steps import LiveStep, OpenStep, StepRequest
from sidecar.recorder.recording.driver import StepDrivers
from sidecar.recorder.recording.journal import CallRefused
from sidecar.recorder.recording.values import ValueJournal

log = logging.getLogger(__name__)

LASTS_S = 0.1
OUTCOME_WAIT_S = 1.0
"""How long a run that is given up waits for a write of a closed burst, whose process may have died."""
BURSTS_KEPT = 1000
_KEEPS_LINES = sys.platform == "linux"
"""Other systems may discard the unread lines of a connection that is shut."""


class Target(NamedTuple):
    """How a burst's lines about one database are read.

    Attributes:
        request_of: returns the request for a write. Its performer is a ``LocalPerformer``.
        on_reads: takes the run's reads.
        on_close: is given the burst's steps.
    """

    request_of: Callable[[Json], StepRequest]
    on_reads: Callable[[Json], None] | None = None
    on_close: Callable[[list[int]], object] = lambda _: None


class _Burst:
    """One burst.

    Attributes:
        opener: the last write that has opened or prolonged it; None before the first.
        steps: the writes without an outcome, by the hook's numbers.
        replies: the early reports of some of them.
        has_expired: its time has ended it, so its hook may be about to report an outcome.
        is_whole: every line has been journalled.
    """

    def __init__(self, name: str, sender: Sender) -> None:
        self.name, self.sender = name, sender
        self.opener: OpenStep | None = None
        self.targets: dict[str, Target] = {}
        self.calls: dict[str, list[int]] = {}
        self.steps: dict[int, LiveStep] = {}
        self.replies: dict[int, Json] = {}
        self.has_expired, self.is_whole = False, True
        self.timer = asyncio.get_running_loop().call_later(LASTS_S, self._expire)

    def prolong(self) -> None:
        self.timer.cancel()
        self.timer = asyncio.get_running_loop().call_later(LASTS_S, self._expire)

    def _expire(self) -> None:
        self.has_expired = True
        self.sender.shut()


class Bursts:
    """The bursts of all runs.

    Attributes:
        path: returns where the agent finds the channel, or "".
    """

    def __init__(self, attribution: Attribution, steps: StepDrivers) -> None:
        self._attribution, self._steps = attribution, steps
        self._open: dict[str, _Burst] = {}
        self._unfinished = BoundedDict[str, _Burst](BURSTS_KEPT)  # closed, with a write in flight
        self.path: Callable[[], str] = str

    def join(self, step: OpenStep, intent: Json, asked: Mapping[str, object], target: Target) -> Json:
        """Marks the burst that a write names as open, if that is safe. Returns members for the hook's ``go``."""
        run, burst = step.run, self._open.get(str(asked.get("burst")))
        if not ("burst" in asked and _KEEPS_LINES and asked["token"] == run.token):
            return {}
        if not self._has_nothing_to_check(step):
            return {}
        if burst is None:
            return {"channel": self.path()}
        if burst.opener is None:
            # A run has one burst at a time, because the order of two connections' lines is not known. Closing the
            # other here would append entries, and this intent already has its position.
            if run.calls.close_burst is not None:
                return {}
            run.calls.close_burst = burst.sender.shut
        burst.opener, burst.targets[step.call.target], intent["burst"] = step, target, burst.name
        burst.prolong()
        return {"channel": self.path(), "burst": True}

    def _has_nothing_to_check(self, step: OpenStep) -> bool:
        """Whether the sidecar would only record a run's writes, and neither replay, hold nor refuse one."""
        run, driver = step.run, step.driver
        if run.journal is None or run.follows_others or run.halting or run.token_is_shared:
            return False
        has_retries = any(recording.effect for recording in driver.history.unused.values())
        has_files = run.files is not None or driver.commands.running
        has_doubts = run.conversation.may_lack_turns() or step.env.doubt_of(run.journal.handoff)
        return not (has_retries or has_files or has_doubts or self._steps.secrets)

    def close_all(self) -> None:
        """Makes every run ask before its next write."""
        for burst in [*self._open.values()]:
            burst.sender.shut()

    def take(self, sender: Sender | None, lines: Sequence[bytes]) -> None:
        """Journals some lines of one burst. They have no sender if they have come as a request."""
        name = json.loads(lines[0])["burst"]
        burst = self._open.get(name) or self._unfinished.get(name)
        if burst is None and sender is not None:
            burst = self._open[name] = _Burst(name, sender)
            sender.on_end = partial(self._end, burst)
            sender.follow()
        elif burst is not None and (opener := burst.opener) is not None and opener.run.journal is not None:
            with opener.run.journal.gathering():
                for line in lines:
                    self._take_line(burst, opener, json.loads(line))

    def _take_line(self, burst: _Burst, opener: OpenStep, members: Json) -> None:
        try:
            self._journal(burst, opener, members)
        except Exception as error:
            burst.is_whole = False
            asyncio.get_running_loop().call_soon(burst.sender.shut)
            if not isinstance(error, CallRefused):  # otherwise the run is lost
                task, text = opener.run.task, "task %s: a write of a burst cannot be journalled"
                log.exception(text, task, extra={"task": task, "fence": 0})

    def _journal(self, burst: _Burst, opener: OpenStep, members: Json) -> None:
        if "begin" in members:
            target = members["request"].get("target") or members["request"]["server"]
            live = self._begin(burst, opener, burst.targets[target].request_of(members["request"]))
            burst.steps[members["begin"]] = live
            burst.calls.setdefault(target, []).append(live.recording.call)
        elif "is_early" in members:
            burst.replies[members["end"]] = members["report"]
        elif members.get("end") in burst.steps:
            live = burst.steps.pop(members["end"])
            burst.replies.pop(members["end"], None)
            if not burst.steps:
                self._unfinished.pop(burst.name, None)
            live.stop_waiting()
            assert isinstance(live.step.performer, LocalPerformer)
            live.step.performer.note_report(live, members["report"])
        elif "reads" in members:
            next(filter(None, (target.on_reads for target in burst.targets.values())))(members["reads"])

    def _begin(self, burst: _Burst, opener: OpenStep, request: StepRequest) -> LiveStep:
        journal, run, call = opener.journal, opener.run, request.call
        if (report := Report.parse(call.fresh.drawn)) is not None:
            ValueJournal(journal, self._steps.secrets).record(report, call)
        if self._attribution.is_contradicted(run, call):  # it may be any task's write
            asyncio.get_running_loop().call_soon(burst.sender.shut)
            for other in self._attribution.runs_of(""):
                with suppress(CallRefused):
                    self._steps.journal(other).append_unrecorded(call.target)
        return OpenStep(opener.env, journal, opener.driver, request).note_begun()

    def _end(self, burst: _Burst) -> None:
        burst.timer.cancel()
        del self._open[burst.name]
        if burst.opener is None:
            return
        burst.opener.run.calls.close_burst = None
        for number, report in () if burst.has_expired else [*burst.replies.items()]:
            self._take_line(burst, burst.opener, {"end": number, "report": report})
        for live in burst.steps.values():
            self._unfinished[burst.name] = burst
            asyncio.get_running_loop().call_later(OUTCOME_WAIT_S, live.stop_waiting)
        with suppress(CallRefused):
            if burst.is_whole:
                burst.opener.journal.append({"phase": CallPhase.BURST, "call": 0, "burst": burst.name})
        for target, calls in burst.calls.items():
            burst.targets[target].on_close(calls)
