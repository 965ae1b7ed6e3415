"""Reports a run's sleeps and timers, and ends those of a re-run early or late when the sidecar says so.

``bridge/steps/kinds/wait.py`` has the rules. A wait never blocks for the sidecar: its events travel with the run's
next call, or from a thread of the hook's. In a re-run, another such thread asks which pending wait may end.
"""

from __future__ import annotations

import os
import sys
from _contextvars import copy_context
from _thread import RLock, allocate_lock, get_ident, start_new_thread
from contextlib import suppress
from weakref import WeakKeyDictionary

from .. import runs
from ..lazy import Any, Function
from ..patching import Harmless, without_own_frames
from ..runs import monotonic as now
from . import draws, sites

SHORTEST_S, LONGEST_S = 0.05, 1e9
"""Other waits are not recorded. In a re-run a shorter one counts as work."""
EVENTS_MAX, SITE_LENGTH = 40_000, 16
REPORT_S, REPORT_SHARE = 2.0, 0.01
"""Events that no call carries are reported after this long, or after this share of the run's age."""
SLICE_S, PAUSE_MAX_S = 0.002, 0.05
IDLE_TURNS = 4
"""More turns of an event loop than lie between an answer in a socket and a task that is ready to run."""
_PARKED = ("asyncio.", "concurrent.futures.", "queue", "selectors", "socketserver", "threading", "uvloop")
"""A thread whose innermost frame is in one of these modules waits for other code."""

_harmless = Harmless("a wait may be served again")
_unreported: dict[Waits, float] = {}
"""The runs that have new events, each with the time of its next report."""
_reporters: set[int] = set()
"""Holds this process's id while its thread for those reports runs."""
_blocked: set[int] = set()
"""The threads that are inside a wait."""


def _nap(seconds: float) -> None:
    with (lock := allocate_lock()):
        lock.acquire(timeout=seconds)


class Wait:
    """One sleep or timer.

    Attributes:
        number: that of its first event, or 0 if it is not recorded.
        until: when it ends, on the real clock.
        is_settled: the sidecar has nothing more to say about it.
        is_held: its timer must not fire. A wait that blocks is never held: its thread may have steps to make.
    """

    def __init__(self, waits: Waits, number: int, seconds: float, loop: Any) -> None:
        self._waits, self.number, self._seconds, self.loop = waits, number, seconds, loop
        self.until, self.is_settled, self._has_ended = now() + seconds, False, False
        self.is_held, self._is_due = bool(number and loop and waits.may_shorten), False
        self._handle: Any = None
        self._call_early: Function | None = None

    @property
    def is_cancelled(self) -> bool:
        """Whether its timer will never fire."""
        return self._handle is not None and (self._handle.cancelled() or self.loop.is_closed())

    def _end(self, *, is_served: bool) -> None:
        self._has_ended = True
        with _harmless:
            self._waits.note_end(self, is_served=is_served)

    def block(self, sleep: Function) -> Any:
        """Blocks with a function like ``time.sleep`` or ``Event.wait``, and returns its result."""
        is_served, result = False, None
        _blocked.add(thread := get_ident())
        try:
            is_sliced = False
            while self._waits.may_shorten and not (self.is_settled or result) and self.until - now() > SLICE_S:
                result, is_sliced = sleep(SLICE_S), True
            result = result or sleep(
                max(0.0, self.until - now()) if is_sliced or self.is_settled else self._seconds
            )
            is_served = not result
            return result
        finally:
            _blocked.discard(thread)
            self._end(is_served=is_served)

    def timer(self, callback: Function, args: Any, context: Any) -> tuple[Function, Function]:
        """Returns the callback for the loop's timer, and a function that takes that timer's handle."""

        def fire(*args: Any) -> None:
            self._is_due = True  # before the check, since another thread may release it meanwhile
            if not (self._has_ended or self.is_cancelled or self.is_held):
                self._end(is_served=True)
                try:
                    callback(*args)
                except BaseException as error:
                    without_own_frames(error)
                    raise

        def started(handle: Any) -> Any:
            self._handle = handle
            if self._waits.may_shorten or self.is_settled or self.is_held:
                own = copy_context() if context is None else context
                self._call_early = lambda: self.loop.call_later(self.until - now(), fire, *args, context=own)
                if self.is_settled:
                    self.shorten(self._seconds)
            return handle

        return fire, started

    def shorten(self, rest_s: float) -> None:
        """Ends it after this long at the latest. Any thread may call this."""
        self.until, self.is_settled = min(self.until, now() + rest_s), True
        self.release()

    def release(self) -> None:
        """Lets its timer fire, and sets it again if it is overdue or shortened. Any thread may call this."""
        self.is_held = False
        if self._call_early is not None and (self._is_due or self.is_settled):
            with suppress(RuntimeError):  # the loop is closed
                self.loop.call_soon_threadsafe(self._call_early)


class Waits:
    """The waits of one run in this process.

    Attributes:
        may_shorten: earlier runs have recorded waits, and the sidecar may still end one early.
        loops, threads: where the run's code may be at work, besides ``Run.jobs``. Each loop has its thread.
    """

    def __init__(self, run: runs.Run, drawn: draws.Draws) -> None:
        drawn.fetch()
        self._run, self._drawn, self._lock, self._began = run, drawn, RLock(), now()
        self._events: dict[int, list[Any]] = {}
        self.may_shorten = drawn.longest_wait_ms > 0
        self.loops: WeakKeyDictionary[Any, int] = WeakKeyDictionary()
        self.threads: set[int] = set()
        self._pending: dict[Wait, bool] = {}
        self._count, self._is_pacing, self._was_idle = 0, False, False
        self._readings: dict[str, Any] = {}  # those before the newest wait
        if self.may_shorten:
            run.jobs = WeakKeyDictionary()

    def begin(self, site: str, seconds: float, loop: Any) -> Wait | None:
        """Returns a new wait, or None if it needs no attention."""
        is_recorded = SHORTEST_S <= seconds < LONGEST_S and self._count < EVENTS_MAX
        if not (is_recorded or (self.may_shorten and seconds < SHORTEST_S)):
            return None
        if is_recorded:
            self._readings = self._drawn.readings()
        with self._lock:
            began_ms = runs.ORIGINALS[1]() // 1_000_000
            number = self._note([site, round(seconds * 1000), began_ms]) if is_recorded else 0
            wait = Wait(self, number, seconds, loop)
            self._pending[wait] = True
            if self.may_shorten:
                self.loops.update({} if loop is None else {loop: get_ident()})
                if is_recorded and not self._is_pacing:
                    self._is_pacing = bool(start_new_thread(self._pace, ()))
        return wait

    def note_end(self, wait: Wait, *, is_served: bool) -> None:
        """Notes that a wait has ended, or has been interrupted."""
        with self._lock:
            if self._pending.pop(wait, 0) and wait.number:
                self._note([wait.number if is_served else -wait.number])

    def _note(self, event: list[Any]) -> int:
        self._count += 1
        self._events[self._count] = event
        self._report_later()
        return self._count

    def _report_later(self) -> None:
        if self not in _unreported:
            with runs.lock:
                _unreported[self] = now() + max(REPORT_S, REPORT_SHARE * (now() - self._began))
                if os.getpid() not in _reporters:
                    start_new_thread(_report_all, ())
                    _reporters.add(os.getpid())

    def _still_pending(self) -> list[Wait]:
        with self._lock:
            for each in [each for each in self._pending if each.is_cancelled]:
                self.note_end(each, is_served=False)
            return [*self._pending]

    def unconfirmed(self) -> dict[int, list[Any]]:
        """Returns the events that the sidecar has not confirmed, by number."""
        with self._lock:
            self._still_pending()
            return self._events.copy()

    def confirm(self, events: dict[int, Any]) -> None:
        """Forgets events that the sidecar has."""
        for number in events:
            self._events.pop(number, None)

    def _send(self, **more: Any) -> dict[str, Any]:
        # A reading before a wait that is skipped must be replayed. Later ones must count the outage.
        with self._lock:
            events, readings, self._readings = self.unconfirmed(), self._readings, {}
        answer = self._drawn.ask({"process": self._drawn.process, "waits": events, "clocks": readings, **more})
        self.confirm(events if "follows" in answer else {})
        return answer

    def report(self) -> None:
        """Sends the new events, unless all are of waits that have begun and were cancelled. It blocks."""
        events = self.unconfirmed()
        cancelled = {-each[0] for each in events.values() if not each[1:]} & events.keys()
        if self._drawn.has_ended:
            return
        if len(events) > 2 * len(cancelled):
            self._send()
        if self._pending:  # nothing tells of a timer that is cancelled
            self._report_later()

    # --- ending a re-run's waits early --------------------------------------------------------------------------

    def _pace(self) -> None:
        """Asks the sidecar about the pending waits for as long as there are any."""
        pause = 0.0
        while True:
            with self._lock:
                waits = {str(each.number): each for each in self._still_pending() if each.number}
                if not (self.may_shorten and any(not each.is_settled for each in waits.values())):
                    self._is_pacing = False
                    _release(waits, held=())
                    return
            has_shortened = False
            with _harmless:
                has_shortened = self._shorten_next(waits)
            pause = SLICE_S / 4 if has_shortened else min(2 * pause + SLICE_S / 4, PAUSE_MAX_S)
            _nap(pause)

    def _shorten_next(self, waits: dict[str, Wait]) -> bool:
        state = self._count, self._drawn.calls
        answer = self._send(pending=[*waits], idle=self._was_idle)
        rests = answer.get("rests")
        _release(waits, answer.get("held", ()))
        if rests is None or self._run.has_other_processes:
            self.may_shorten, self._run.jobs = False, None
            return False
        # The answer may follow an outcome that the agent has yet to read, so the check comes after it.
        self._was_idle = self._is_idle() and state == (self._count, self._drawn.calls)
        if not (rests and self._was_idle):
            return False
        for number in sorted(rests, key=rests.get):
            waits[number].shorten(rests[number] / 1000)
        return True

    def _is_idle(self) -> bool:
        """Returns whether all of the run's code waits. A wait may be waiting for any code that does not."""
        if threads := {*self.threads, *[*self._run.jobs.values()]} - _blocked:
            _nap(SLICE_S)  # a thread that has just been woken looks parked
            frames = sys._current_frames()
            busy = (each for each in threads & frames.keys() if not _is_parked(frames[each]))
            if 0 in threads or any(busy):
                return False
        loops = [
            each for each, thread in self.loops.copy().items() if each.is_running() and thread not in _blocked
        ]
        return all(map(_has_no_ready_task, loops)) and all(each.number for each in self._still_pending())


def _release(waits: dict[str, Wait], held: Any) -> None:
    """Releases the waits whose numbers are not in ``held``."""
    for number, wait in waits.items():
        if wait.is_held and number not in held:
            wait.release()


def _is_parked(frame: Any) -> bool:
    return str(frame.f_globals.get("__name__")).startswith(_PARKED)


def _has_no_ready_task(loop: Any) -> bool:
    """Has a loop look at its tasks in several turns. Those of other runs count too: the hook cannot tell whose."""
    asyncio, verdict, done = sys.modules["asyncio"], [False], allocate_lock()

    def look(turns: int) -> None:
        waiters = (getattr(each, "_fut_waiter", None) for each in asyncio.all_tasks(loop))
        verdict[0] = all(each is not None and not each.done() for each in waiters)
        loop.call_soon(look, turns - 1) if verdict[0] and turns else done.release()

    done.acquire()
    loop.call_soon_threadsafe(look, IDLE_TURNS)
    return done.acquire(timeout=PAUSE_MAX_S) and verdict[0]


def _report_all() -> None:
    while True:
        with runs.lock:
            if not _unreported:
                _reporters.clear()
                return
            due = [each for each, at in _unreported.items() if at <= now()]
            for each in due:
                del _unreported[each]
            pause = min([REPORT_S, *(at - now() for at in _unreported.values())])
        for each in due:
            with _harmless:
                each.report()
        _nap(0 if due else max(pause, PAUSE_MAX_S))


def _of(run: runs.Run) -> Waits | None:
    if (drawn := draws.of(run)) is None:
        return None
    waits: Waits | None = drawn.waits
    if waits is None:
        made = Waits(run, drawn)
        with runs.lock:
            waits = drawn.waits = run.drawn.waits or made  # another thread may have been faster
    return waits


def begin_rerun(run: runs.Run) -> None:
    """Notes that the calling thread or event loop serves a message of a re-run."""
    with _harmless:
        if (waits := _of(run)) is not None:
            asyncio = sys.modules.get("asyncio")
            if loop := asyncio and asyncio._get_running_loop():
                waits.loops[loop] = get_ident()
            else:
                waits.threads.add(get_ident())


def begin(library: str, frame: Any, seconds: float, *, is_sleep: bool, loop: Any = None) -> Wait | None:
    """Returns a new wait of the current run, or None if it needs no attention.

    Args:
        library: the module that waits, or "" for the agent's own code.
        frame: that code, or None for a task that consists of the wait.
        seconds: its length.
        is_sleep: it is no time-out.
        loop: the event loop whose timer it is, or None if it blocks.
    """
    run = runs.current()
    if run is None or (seconds < SHORTEST_S and not run.rerun) or (waits := _of(run)) is None:
        return None
    drawn = run.drawn
    if library and seconds >= SHORTEST_S:
        drawn.note_waiter(library)
    # A throttle that compares a replayed reading with another task's would pause for that reading's whole age.
    clock = drawn.clock
    follows_replay = is_sleep and clock and clock.replayed_at == drawn.calls and not run.has_other_processes
    is_throttle = follows_replay and seconds > 2 * drawn.longest_wait_ms / 1000 + 1
    if is_throttle and not drawn.ask({}).get("has_redone", True):
        wait = Wait(waits, 0, seconds, loop)
        wait.shorten(max(0.0, seconds - clock.lag))
        return wait
    if library:
        return waits.begin(f"{library}:{frame.f_lineno}", seconds, loop)
    return waits.begin(str(sites.of(frame)[0])[:SITE_LENGTH] if frame else "task", seconds, loop)
