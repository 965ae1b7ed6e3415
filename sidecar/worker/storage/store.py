"""``Store``: a worker process's session, the handoffs that it owns and a cache of folded journals.

One ``Store`` serves all threads of a process; a second one behaves like another process. All handoffs share one
session, so one periodic renewal covers them however long a worker is silent, and the kernel signals the process's
death to others at once. The renewal thread also enforces time budgets and releases abandoned handoffs.
"""

from __future__ import annotations

import logging
import os
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, NoReturn, Self, cast

from bridge.errors import BridgeError
from bridge.journal import Entry, Kind
from bridge.lifecycle.work import Work, task_of_work
from sidecar.base.config.paths import WORKER_FILE, store_location
from sidecar.base.config.store_url import is_postgres, redacted
from sidecar.base.errors import BadInput, ConfigError, Held, SidecarError, StoreCorrupt, UnknownHandoff
from sidecar.base.util.caches import BoundedDict
from sidecar.store.backends import backend_for
from sidecar.worker.storage.journal import OwnedHandoff
from sidecar.worker.storage.voter import Voter
from sidecar.worker.validation import identity, short_repr

if TYPE_CHECKING:
    from sidecar.worker.storage.client import Client
    from sidecar.worker.storage.mirror import Mirror

log = logging.getLogger(__name__)

KNOWN_MAX: Final = 256
NEW_MAX, NEW_BYTES_MAX = 4096, 4096
"""This process claims its latest dispatches without reading them back, if they are small."""

UPKEEP_INTERVAL_S: Final = 0.5


class Store:
    """A store of handoffs: a directory, created if it is missing, a Postgres database, or a sidecar's store.

    Any number of processes on one host may share a directory, and any hosts a database or a sidecar. Closing the
    store, or leaving its ``with`` block, releases all owned handoffs at once. So does the end of the process; in a
    database or at a sidecar, once its lease has expired.

    Args:
        where: a directory, ``sqlite:///FILE``, ``postgresql://…``, your own ``Voter``, or the ``https://`` URLs of
            sidecars' control ports, separated by commas.
        token: for sidecars, an operator's token; by default the first in ``DHP_SIDECAR_OPERATOR_TOKEN_FILE``.
        ca_file: for sidecars, the CA to trust; by default ``DHP_SIDECAR_TLS_CA_FILE``, or else the system's.

    Attributes:
        remote: the client of the sidecars; None if the store is opened directly.

    Raises:
        BadInput: ``where`` is none of these.
        StoreError: the store cannot be opened; see the subclasses.
    """

    def __init__(
        self, where: str | Path | Voter, *, token: str | None = None, ca_file: str | Path | None = None
    ) -> None:
        self.remote = _client(where, token, ca_file)
        self.voter: Voter = cast("Voter", _NoVoter()) if self.remote else _open_voter(where)
        self.mirrors: BoundedDict[str, Mirror] = BoundedDict(KNOWN_MAX)  # for later claims of shipped handoffs
        self.requested: deque[str] = deque(maxlen=KNOWN_MAX)  # approval ids that this process may not answer
        self._holds: dict[str, OwnedHandoff | None] = {}
        self._timed: dict[str, OwnedHandoff] = {}
        self._to_see: deque[str] = deque()
        self._folds = BoundedDict[str, Work](KNOWN_MAX)
        self._new = BoundedDict[str, Entry](NEW_MAX)
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._keeper: threading.Thread | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, value: object, traceback: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Releases all handoffs that this store owns, and closes its files."""
        self._closed.set()
        for hold in [*self._holds.values()]:
            if hold is not None:
                with suppress(SidecarError):  # ending the session releases it too
                    hold.let_go(Kind.ORPHANED, "closed")
        (self.remote or self.voter).close()

    def get_envelope(self, hid: str) -> dict[str, Any]:
        """Returns a handoff's description in dhp-protocol's format, for ``NetShipper.ship_envelope``.

        Raises:
            BadInput, UnknownHandoff, StoreError: see their classes.
        """
        from sidecar.worker.storage.mirror import shippable  # noqa: PLC0415 - only programs that ship load the transport

        task = task_of_work(identity(hid))
        work = self.take_fold(task)
        if not work.handoff.tip.seq:
            raise UnknownHandoff(f"handoff {hid[:12]}… is not in this store", "dispatch or ingest it first")
        envelope = shippable(work, self.voter, partial(self._attach, task))
        self.cache_fold(work)
        return envelope

    def _attach(self, task: str, mirror: Mirror) -> None:
        with self._lock:
            self.mirrors[task] = mirror
        hold = self.owned_handoff(task)
        if hold is None or not hold.live:
            mirror.confirm()
        else:
            hold.ship_through(mirror)
            hold.confirm_shipped()

    @contextmanager
    def claiming(self, task: str) -> Iterator[None]:
        """Reserves a handoff against this process's other threads for the duration of a claim.

        Raises:
            Held: another thread owns the handoff or is claiming it.
        """
        self.owned_handoff(task)  # detects a takeover
        with self._lock:
            if task in self._holds:
                hold = self._holds[task]
                if hold is None or hold.live:
                    holder = f"worker {hold.work.handoff.owner!r}" if hold else "another thread"
                    raise Held(
                        f"task {task}: {holder} of this process holds it",
                        "release the handoff in that worker or thread first",
                    )
            self._holds[task] = None
        try:
            yield
        finally:
            with self._lock:
                if self._holds.get(task) is None:
                    del self._holds[task]

    def keep(self, hold: OwnedHandoff) -> None:
        """Registers an owned handoff, and starts the background thread if needed."""
        task = hold.work.handoff.task_id
        hold.on_upkeep_due = partial(self._to_see.append, task)
        with self._lock:
            self._holds[task] = hold
            if hold.has_time_limit:
                self._timed[task] = hold
            if self._keeper is None:
                self._keeper = threading.Thread(target=self._upkeep_loop, name="dhp-worker", daemon=True)
                self._keeper.start()

    def owned_handoff(self, task: str) -> OwnedHandoff | None:
        """Returns this process's current or last ``OwnedHandoff`` of a task, refreshed from the store, or None."""
        hold = self._holds.get(task)
        if hold is not None:
            hold.refresh()
        return hold

    def take_fold(self, task: str, *, fresh: bool = True) -> Work:
        """Returns a journal's fold for the caller's exclusive use, taking it out of the cache if it is there.

        Return it with ``cache_fold`` afterwards, unless a hold owns it by then.

        Args:
            task: the task id.
            fresh: whether to bring a cached fold up to date.

        Raises:
            StoreCorrupt: the journal fails verification.
            StoreError: the journal could not be read.
        """
        with self._lock:
            work, first = self._folds.pop(task, None), self._new.pop(task, None)
        if work is None and first is not None and not fresh:
            work = Work(task)
            work.apply(first, trusted=True)
        if work is not None and not fresh:
            return work
        work = work or Work(task)
        self.catch_up(work)
        return work

    def catch_up(self, work: Work) -> None:
        """Applies the store's newer entries to a folded journal. Raises the errors of ``take_fold``."""
        task = work.handoff.task_id
        try:
            work.read_on(self.voter.read(task, work.handoff.tip.seq))
        except BridgeError as error:
            hint = "run `dhp-sidecar verify` to find other damage, and `dhp-sidecar review list` for what to do"
            raise StoreCorrupt(f"task {task}: its journal was changed: {error}", hint) from error

    def cache_fold(self, work: Work) -> None:
        """Caches a fold, so that the next read fetches only new entries."""
        if work.handoff.tip.seq:
            with self._lock:
                self._folds[work.handoff.task_id] = work

    def remember_dispatch(self, task: str, entry: Entry) -> None:
        """Caches the first entry of a journal that this process has just created."""
        if len(entry.body or b"") <= NEW_BYTES_MAX:
            with self._lock:
                self._new[task] = entry

    def _upkeep_loop(self) -> None:
        every_s, is_alive = min(UPKEEP_INTERVAL_S, self.voter.ttl_ms / 4000), True
        while not self._closed.wait(every_s):
            try:
                was_alive, is_alive = is_alive, self.voter.renew()
                if was_alive and not is_alive:
                    log.error("the store considers this process dead: other workers may claim its handoffs")
            except SidecarError as error:
                log.warning("could not renew this process's session in the store: %s", error)
            # Only timed holds are polled. The others enqueue themselves when needed, so idle ones cost nothing.
            notified = [self._to_see.popleft() for _ in range(len(self._to_see))]
            for task in dict.fromkeys([*notified, *self._timed]):
                self._upkeep(task, self._holds.get(task))

    def _upkeep(self, task: str, hold: OwnedHandoff | None) -> None:
        if hold is None:
            return
        try:
            hold.upkeep()
        except SidecarError as error:
            log.warning("task %s: %s", task, error, extra={"task": task, "fence": hold.fence.n})
        if not hold.live:
            with self._lock:
                if self._holds.get(task) is hold:
                    del self._holds[task]
                    self._timed.pop(task, None)
            self.cache_fold(hold.work)
        elif hold.needs_upkeep:
            self._to_see.append(task)  # retry: the store was unavailable, or the hold was locked


class _NoVoter:
    def __getattr__(self, name: str) -> NoReturn:
        raise BadInput(
            "this call needs direct access to the store", "open its directory or database, not a sidecar"
        )


def _client(where: object, token: str | None, ca_file: str | Path | None) -> Client | None:
    if isinstance(where, str) and where.lstrip().lower().startswith(("http://", "https://")):
        from sidecar.worker.storage.client import Client  # noqa: PLC0415 - only a remote store needs httpx

        return Client(where, token, ca_file)
    if token is not None or ca_file is not None:
        raise BadInput("token= and ca_file= apply only to a store at an https:// URL")
    return None


def _open_voter(where: str | Path | Voter) -> Voter:
    if not isinstance(where, str | Path):
        if not callable(getattr(where, "claim", None)):
            raise BadInput(f"{where!r} is not a valid store", "give a directory, sqlite:///FILE, or a Voter")
        return where
    try:
        url = file_of(where)
        return backend_for(url).open_blocking(url)
    except ConfigError as error:
        hint = error.hint if is_postgres(where) else "give a directory, sqlite:///FILE or postgresql://…"
        raise BadInput(error.message, hint) from None


def check_store(store: object) -> Store:
    """Returns an argument if it is a ``Store`` and not, for example, its directory.

    Raises:
        BadInput: it is not a ``Store``.
    """
    if not isinstance(store, Store):
        raise BadInput(f"store: {short_repr(store)} is not a Store", "open one: Store(directory)")
    return store


def file_of(where: str | Path) -> str:
    """Returns a store's database: ``where`` itself if it is a URL or a file, otherwise the file in that directory.

    Raises:
        BadInput: ``where`` is empty, contains a NUL character, or begins with a variable that is not set.
    """
    text = str(where)
    if not text or "\0" in text:
        raise BadInput(
            f"{redacted(text)!r} does not name a directory", "give the directory in which to store handoffs"
        )
    try:
        text = store_location(text, os.environ)
    except ConfigError as error:
        raise BadInput(error.message, error.hint) from None
    exists = False
    with suppress(OSError):  # opening it will report the error
        exists = Path(text).is_file()
    return text if "://" in text or exists else str(Path(text) / WORKER_FILE)
