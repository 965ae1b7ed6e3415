"""What a kind has in hand: stores, fresh handoffs, workers in processes of their own, and words for its verdict.

A kind gets a ``Stand`` and either returns, or raises ``Broken`` with what happened, or ``NotHere`` with why it
cannot be had. Whatever was opened or started for it ends with it. This file must not know any kind. The failure
it prevents: an assertion that passes because the call it looks at failed for another reason.
"""

from __future__ import annotations

import itertools
import multiprocessing
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from types import TracebackType
from typing import Any, Final, NamedTuple, Self

from sidecar.conform import actors
from sidecar.conform.watched import Halted, Halts, Watch
from sidecar.conform.workers import is_factory

PATIENCE_S: Final = 30.0
"""So long anybody waits for a dead worker to be replaced."""

PLACES_MAX: Final = 24
_ANSWER_S: Final = 120.0
_PROCESSES: Final = multiprocessing.get_context("forkserver")
_PROCESSES.set_forkserver_preload(["sidecar.conform.actors", "sidecar.conform.workers", "sidecar.store.direct"])


class Broken(Exception):
    """A promise was broken; says how."""


class NotHere(Exception):
    """It cannot be shown at this store; says why."""


class Subject(NamedTuple):
    """What is judged.

    Attributes:
        library: module with the calls of ``sidecar.conform.workers``.
        where: its store.
        elsewhere: directory for stores on other hosts.
        run: makes the handoffs of this run different from those of others.
    """

    library: str
    where: str
    elsewhere: Path
    run: str


class Stand:
    """What a kind works with.

    Attributes:
        lib: the calls.
        store: the store, opened.
    """

    def __init__(self, subject: Subject) -> None:
        self.lib: Any = import_module(subject.library)
        self._subject, self._numbers = subject, itertools.count(1)
        self._stores: list[Any] = []
        self._halts: list[Halts] = []
        self._processes: list[Any] = []
        self.store: Any = self.open()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, value: object, traceback: TracebackType | None) -> None:
        for halts in self._halts:
            halts.wake()
        for process in self._processes:
            process.kill()
            process.join()
        for store in self._stores:
            with suppress(Exception):  # its end is not what is judged
                store.close()

    @property
    def is_place(self) -> bool:
        """Whether the store is a directory or a file, and no ``Voter`` of somebody's own."""
        return not is_factory(self._subject.where)

    def open(self, watch: Watch | None = None, *, brief: bool = False) -> Any:
        """The same store as one more process has it."""
        if isinstance(watch, Halts):
            self._halts.append(watch)
        self._stores.append(self.lib.opened(self._subject.where, watch, brief=brief))
        return self._stores[-1]

    def elsewhere(self) -> Any:
        """The empty store of another host."""
        self._stores.append(self.lib.opened(str(self._subject.elsewhere / str(next(self._numbers)))))
        return self._stores[-1]

    def fresh(self, kind: str = "conform", *arguments: Any, **named: Any) -> str:
        """A handoff that nobody has dispatched before."""
        key = f"{self._subject.run}-{next(self._numbers)}"
        handoff: str = self.lib.dispatch(self.store, kind, *arguments, **{"key": key, **named})
        return handoff

    def refuses(self, what: str, call: Callable[..., Any], *with_what: Any, **named: Any) -> None:
        """Have something refused that must be.

        Raises:
            Broken: it was accepted, or the answer is an error of somebody who did not foresee it.
        """
        try:
            call(*with_what, **named)
        except self.lib.REFUSED:
            return
        except Exception as error:
            raise Broken(f"{what}: answered with a raw {type(error).__name__}: {error}"[:200]) from error
        raise Broken(f"{what}: accepted")

    def does(self, call: Callable[..., Any], *with_what: Any, **named: Any) -> bool:
        """Whether something that may be refused was done."""
        try:
            call(*with_what, **named)
        except self.lib.REFUSED:
            return False
        return True

    def takes(self, handoff: str, store: Any = None, worker: str = "standby") -> Any:
        """Have a standby go on with what a dead or hanging worker has left.

        Raises:
            Broken: it never can.
        """
        try:
            return self.lib.recover(store or self.store, handoff, worker, wait_s=PATIENCE_S)
        except self.lib.REFUSED as refused:
            raise Broken(f"a standby can never have it: {refused}"[:300]) from refused

    def state(self, handoff: str, store: Any = None) -> Any:
        """How a handoff stands."""
        return self.lib.status(store or self.store, handoff)

    def start(self, play: Callable[..., None], *arguments: Any) -> Actor:
        """A worker in a process of its own; ``play`` is one of ``actors``.

        Raises:
            NotHere: other processes do not see this store.
        """
        if play is not actors.sees and not self.is_place:  # a place that refuses the question has failed
            self._need_processes()
        here, there = _PROCESSES.Pipe()
        process = _PROCESSES.Process(
            target=actors.enter,
            args=(play, there, self._subject.library, self._subject.where, *arguments),
            daemon=True,
        )
        process.start()
        there.close()
        self._processes.append(process)
        return Actor(process, here)

    def killed(self, handoffs: Sequence[str], state: Any = None) -> None:
        """Have a worker claim these and be killed."""
        actor = self.start(actors.owns, handoffs, state)
        actor.hear()
        actor.kill()

    def _need_processes(self) -> None:
        if not self.start(actors.sees, self.fresh()).hear():
            raise NotHere("what this Voter keeps is not seen by other processes")


class Actor:
    """A worker in a process of its own."""

    def __init__(self, process: Any, pipe: Any) -> None:
        self._process, self._pipe = process, pipe

    def hear(self) -> Any:
        """What it says next; None once it has ended.

        Raises:
            Broken: it says nothing.
        """
        if not self._pipe.poll(_ANSWER_S):
            raise Broken("a worker's process did not answer")
        try:
            return self._pipe.recv()
        except EOFError:
            return None

    def say(self, word: str) -> None:
        """Let it go on, where it waits for that."""
        self._pipe.send(word)

    def answers(self, word: str) -> Any:
        """What it says to a word."""
        self.say(word)
        return self.hear()

    def kill(self) -> None:
        """SIGKILL."""
        self._process.kill()
        self._process.join()

    def survived(self) -> bool:
        """Whether it came to its end by itself."""
        self._process.join()
        return bool(self._process.exitcode == 0)


def everywhere(begin: Callable[[], Any], do: Callable[[Any], Any]) -> list[tuple[Any, Halted]]:
    """Have the same done again and again, each time halted before another call to the store.

    Args:
        begin: makes what it is done with.
        do: what is done.

    Returns:
        What each was done with, and who stands still; the last one has come to its end.
    """
    found = []
    for place in range(1, PLACES_MAX + 1):
        subject = begin()
        each = Halted(place, do, subject)
        found.append((subject, each))
        if not each.reached:
            break
    return found


def pause(seconds: float) -> None:
    """Let time pass where the passing of time is what is judged."""
    time.sleep(seconds)
