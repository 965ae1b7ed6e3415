"""A store as workers use it: which handoffs this process owns, and that it is known to live.

One ``Store`` is enough for a process and all of its threads; a second one is to it what another process's is. It
holds one session for everything that is owned here: a single renewal now and then, however many handoffs there
are, and the kernel tells the others at once when the process dies. The same thread looks after what workers do not
say: a budget of time that runs out, a handoff whose worker has forgotten it.

This file must not know what a worker wants of a handoff (``handoffs``) or how a store works (``voter``). The
failure it prevents: a worker that thinks for an hour and is taken for dead.
"""

from __future__ import annotations

import importlib
import logging
import threading
from collections import OrderedDict, deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from bridge.errors import BridgeError
from bridge.journal import Kind
from bridge.work import Work
from sidecar.errors import BadInput, ConfigError, Held, SidecarError, StoreCorrupt
from sidecar.worker.given import shown
from sidecar.worker.hold import Hold
from sidecar.worker.voter import Voter

log = logging.getLogger(__name__)

FILE: Final = "handoffs.db"
KNOWN_MAX: Final = 256
LOOK_S: Final = 0.5
_OPENS: Final = "sidecar.store.direct"
"""Loaded by name when a store is opened: whoever imports this package for an agent's helper needs no database."""


class Store:
    """Where handoffs are kept: a directory, made if it is not there.

    Any number of processes of one host may use one directory at once. Close a store, or use it in a ``with``
    statement, to give up at once what is still owned; a process that ends without doing so gives up the same.

    Args:
        where: a directory; or ``sqlite:///FILE``; or a ``Voter`` of your own.

    Raises:
        BadInput: it is none of them.
        StoreError: it cannot be opened; see the subclasses.
    """

    def __init__(self, where: str | Path | Voter) -> None:
        self.voter: Voter = _opened(where)
        self._holds: dict[str, Hold | None] = {}
        self._timed: dict[str, Hold] = {}
        self._to_see: deque[str] = deque()
        self._known: OrderedDict[str, Work] = OrderedDict()
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._keeper: threading.Thread | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, value: object, traceback: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Give up what is still owned here, and close the files."""
        self._closed.set()
        for hold in [*self._holds.values()]:
            if hold is not None:
                with suppress(SidecarError):  # the end of the session says the same
                    hold.let_go(Kind.ORPHANED, "closed")
        self.voter.close()

    @contextmanager
    def claiming(self, task: str) -> Iterator[None]:
        """Keep other threads of this process from claiming a handoff, and refuse one that is owned here.

        Raises:
            Held: one of them owns it, or is claiming it.
        """
        self.held(task)  # it may have been taken away
        with self._lock:
            if task in self._holds:
                hold = self._holds[task]
                if hold is None or not (hold.over or hold.work.handoff.terminal):
                    who = f"worker {hold.work.handoff.owner!r}" if hold else "another thread"
                    raise Held(f"task {task}: {who} of this process has it", "let go of it there first")
            self._holds[task] = None
        try:
            yield
        finally:
            with self._lock:
                if self._holds.get(task) is None:
                    del self._holds[task]

    def keep(self, hold: Hold) -> None:
        """Look after a handoff from now on."""
        task = hold.work.handoff.task_id
        hold.tell = partial(self._to_see.append, task)
        with self._lock:
            self._holds[task] = hold
            if hold.timed:
                self._timed[task] = hold
            if self._keeper is None:
                self._keeper = threading.Thread(target=self._look_after, name="dhp-worker", daemon=True)
                self._keeper.start()

    def held(self, task: str) -> Hold | None:
        """What this process owns of a task, or owned last; the store is asked which of the two."""
        hold = self._holds.get(task)
        if hold is not None:
            hold.refresh()
        return hold

    def take(self, task: str, *, fresh: bool = True) -> Work:
        """The fold of a journal for the caller alone; ``remember`` it afterwards, unless it is owned then.

        Args:
            task: task id.
            fresh: with what others have written in the meantime.

        Raises:
            StoreCorrupt: the journal is not what was written. StoreError: it could not be read.
        """
        with self._lock:
            work = self._known.pop(task, None)
        if work is not None and not fresh:
            return work
        work = work or Work(task)
        self.catch_up(work)
        return work

    def catch_up(self, work: Work) -> None:
        """Fold what a journal has beyond this; errors as ``take``."""
        task = work.handoff.task_id
        try:
            work.read_on(self.voter.read(task, work.handoff.tip.seq))
        except BridgeError as error:
            hint = "`dhp-sidecar verify` says what else is wrong; restore the store from a copy"
            raise StoreCorrupt(f"task {task}: its journal was changed: {error}", hint) from error

    def remember(self, work: Work) -> None:
        """Keep a fold: the next look reads only what is new."""
        if work.handoff.tip.seq:
            with self._lock:
                self._known[work.handoff.task_id] = work
                if len(self._known) > KNOWN_MAX:
                    self._known.popitem(last=False)

    def _look_after(self) -> None:
        every_s, lives = min(LOOK_S, self.voter.ttl_ms / 4000), True
        while not self._closed.wait(every_s):
            try:
                lived, lives = lives, self.voter.renew()
                if lived and not lives:
                    log.error("this process is taken for dead by the store: others may claim what it owns")
            except SidecarError as error:
                log.warning("the store was not told that this process lives: %s", error)
            # The others cost nothing, however many there are: they say when there is something to see.
            told = [self._to_see.popleft() for _ in range(len(self._to_see))]
            for task in dict.fromkeys([*told, *self._timed]):
                self._look_at(task, self._holds.get(task))

    def _look_at(self, task: str, hold: Hold | None) -> None:
        if hold is None:
            return
        try:
            hold.look()
        except SidecarError as error:
            log.warning("task %s: %s", task, error, extra={"task": task, "fence": hold.fence.n})
        if hold.over or hold.work.handoff.terminal is not None:
            with self._lock:
                if self._holds.get(task) is hold:
                    del self._holds[task]
                    self._timed.pop(task, None)
            self.remember(hold.work)
        elif hold.wants:
            self._to_see.append(task)  # the store could not be used, or somebody was writing


def _opened(where: str | Path | Voter) -> Voter:
    if not isinstance(where, str | Path):
        if not callable(getattr(where, "claim", None)):
            raise BadInput(f"{where!r} is no store", "give a directory, sqlite:///FILE, or a Voter")
        return where
    try:
        voter: Voter = importlib.import_module(_OPENS).DirectVoter.open(file_of(where))
    except ConfigError as error:
        raise BadInput(error.message, "give a directory, or sqlite:///FILE") from None
    return voter


def check_store(store: object) -> None:
    """Refuse what a program has taken for a store: its directory, say.

    Raises:
        BadInput: it is none.
    """
    if not isinstance(store, Store):
        raise BadInput(f"store: {shown(store)} is none", "open one: Store(directory)")


def file_of(where: str | Path) -> str:
    """The database of a store: in a directory, or as it is named.

    Raises:
        BadInput: there can be none.
    """
    text = str(where)
    if not text or "\0" in text:
        raise BadInput(f"{text!r} names no directory", "say where the handoffs are to be kept")
    there = False
    with suppress(OSError):  # whoever opens it will say why it cannot be
        there = Path(text).is_file()
    return text if "://" in text or there else str(Path(text) / FILE)
