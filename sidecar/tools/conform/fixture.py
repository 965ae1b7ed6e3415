"""``Fixture``: the fixture that gives a check its stores, new handoffs, worker processes and assertions.

A check passes by returning, fails by raising ``Broken`` and is skipped by raising ``NotApplicable``. Its stores
and processes are closed when it ends. Only the library's typed errors count as refusals, so a call that crashes
for another reason cannot pass a check.
"""

from __future__ import annotations

import itertools
import multiprocessing
from collections.abc import Callable, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Final, NamedTuple

from sidecar.tools.conform import actors
from sidecar.tools.conform.adapter import is_factory
from sidecar.tools.conform.faults import PausedThread, PauseHook, Watch

TIMEOUT_S: Final = 30.0
"""How long a check waits for a dead worker to be replaced."""

PAUSE_POINTS_MAX: Final = 24
_ANSWER_S: Final = 120.0
_PROCESSES: Final = multiprocessing.get_context("forkserver")
_PROCESSES.set_forkserver_preload(
    ["sidecar.tools.conform.actors", "sidecar.tools.conform.adapter", "sidecar.store.sqlite.backend"]
)


class Broken(Exception):
    """Raised when a conformance check fails; the message says how."""


class NotApplicable(Exception):
    """Raised when a conformance check cannot run on the store under test; the message says why."""


class Subject(NamedTuple):
    """The library and store under test.

    Attributes:
        library: the name of a module with the functions of ``sidecar.tools.conform.adapter``.
        where: the store's location.
        remote_directory: a directory for stores that represent other hosts.
        run: a prefix that makes this run's handoffs unique.
    """

    library: str
    where: str
    remote_directory: Path
    run: str


class Fixture:
    """The stores, handoffs, worker processes and assertions available to one conformance check.

    Attributes:
        lib: the library under test.
    """

    def __init__(self, subject: Subject) -> None:
        self.lib: Any = import_module(subject.library)
        self._subject, self._numbers = subject, itertools.count(1)
        self._stores: list[Any] = []
        self._halts: list[PauseHook] = []
        self._processes: list[Any] = []
        self.store: Any = self.open()

    def close(self) -> None:
        """Wakes the paused threads, kills the processes and closes the stores."""
        for halts in self._halts:
            halts.wake()
        for process in self._processes:
            process.kill()
            process.join()
        for store in self._stores:
            with suppress(Exception):  # closing is not under test
                store.close()

    @property
    def is_path(self) -> bool:
        """Whether the store is a directory or a file rather than a custom ``Voter``."""
        return not is_factory(self._subject.where)

    def open(self, watch: Watch | None = None, *, brief: bool = False) -> Any:
        """Opens the same store again, as another process would."""
        if isinstance(watch, PauseHook):
            self._halts.append(watch)
        self._stores.append(self.lib.opened(self._subject.where, watch, brief=brief))
        return self._stores[-1]

    def open_remote(self) -> Any:
        """Opens an empty store that represents another host."""
        self._stores.append(self.lib.opened(str(self._subject.remote_directory / str(next(self._numbers)))))
        return self._stores[-1]

    def dispatch_new(self, kind: str = "conform", *arguments: Any, **kwargs: Any) -> str:
        """Dispatches a new, unique handoff and returns its id."""
        key = f"{self._subject.run}-{next(self._numbers)}"
        handoff: str = self.lib.dispatch(self.store, kind, *arguments, **{"key": key, **kwargs})
        return handoff

    def refuses(self, description: str, call: Callable[..., Any], *arguments: Any, **kwargs: Any) -> None:
        """Asserts that the library refuses a call with one of its typed errors.

        Raises:
            Broken: the call succeeded or raised another exception.
        """
        try:
            call(*arguments, **kwargs)
        except self.lib.REFUSED:
            return
        except Exception as error:
            raise Broken(f"{description}: raised an untyped {type(error).__name__}: {error}"[:200]) from error
        raise Broken(f"{description}: accepted, but should have been refused")

    def succeeds(self, call: Callable[..., Any], *arguments: Any, **kwargs: Any) -> bool:
        """Makes a call and returns True if it succeeded, or False if the library refused it."""
        try:
            call(*arguments, **kwargs)
        except self.lib.REFUSED:
            return False
        return True

    def takes(self, handoff: str, store: Any = None, worker: str = "standby") -> Any:
        """Claims a dead or hung worker's handoff as a standby, and returns the context.

        Raises:
            Broken: the claim is refused, or does not succeed within ``TIMEOUT_S``.
        """
        try:
            return self.lib.recover(store or self.store, handoff, worker, wait_s=TIMEOUT_S)
        except self.lib.REFUSED as refused:
            raise Broken(f"a standby can never claim the handoff: {refused}"[:300]) from refused

    def state(self, handoff: str, store: Any = None) -> Any:
        """Returns a handoff's status."""
        return self.lib.status(store or self.store, handoff)

    def start(self, play: Callable[..., None], *arguments: Any) -> WorkerProcess:
        """Starts a worker process that runs ``play``, a routine from ``actors``.

        Raises:
            NotApplicable: other processes cannot see this store.
        """
        needs_proof = play is not actors.report_visibility and not self.is_path  # files are always shared
        if needs_proof and not self.start(actors.report_visibility, self.dispatch_new()).receive():
            raise NotApplicable("this Voter's data is not visible to other processes")
        parent_end, child_end = _PROCESSES.Pipe()
        process = _PROCESSES.Process(
            target=actors.enter,
            args=(play, child_end, self._subject.library, self._subject.where, *arguments),
            daemon=True,
        )
        process.start()
        child_end.close()
        self._processes.append(process)
        return WorkerProcess(process, parent_end)

    def kill_owner(self, handoffs: Sequence[str]) -> None:
        """Starts a worker that claims the handoffs, and kills it."""
        actor = self.start(actors.owns, handoffs)
        actor.receive()
        actor.kill()


class WorkerProcess:
    """A handle to a worker process."""

    def __init__(self, process: Any, pipe: Any) -> None:
        self._process, self._pipe = process, pipe

    def receive(self) -> Any:
        """Returns the worker's next message, or None if it has exited.

        Raises:
            Broken: the worker did not answer in time.
        """
        if not self._pipe.poll(_ANSWER_S):
            raise Broken("a worker's process did not answer")
        try:
            return self._pipe.recv()
        except EOFError:
            return None

    def send(self, message: str) -> None:
        """Sends a message to the worker."""
        self._pipe.send(message)

    def answers(self, message: str) -> Any:
        """Sends a message to the worker and returns its reply."""
        self.send(message)
        return self.receive()

    def kill(self) -> None:
        """Sends SIGKILL and waits for the exit."""
        self._process.kill()
        self._process.join()

    def survived(self) -> bool:
        """Waits for the process to end, and returns whether it exited normally."""
        self._process.join()
        return bool(self._process.exitcode == 0)


def at_every_store_call(begin: Callable[[], Any], do: Callable[[Any], Any]) -> list[tuple[Any, PausedThread]]:
    """Runs an operation repeatedly, pausing the n-th run before its n-th store call.

    Args:
        begin: creates the argument for one run.
        do: the operation.

    Returns:
        Each run's argument and paused thread. The last thread has run to its end without pausing.
    """
    found = []
    for place in range(1, PAUSE_POINTS_MAX + 1):
        subject = begin()
        each = PausedThread(place, do, subject)
        found.append((subject, each))
        if not each.reached:
            break
    return found
