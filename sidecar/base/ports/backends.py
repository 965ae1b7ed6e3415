"""The kinds of database, and their interfaces for workers, supervisors and commands."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Protocol

from bridge.consensus.quorum import Append, Appended, Claim, Refused
from bridge.consensus.tombstone import Tombstone
from bridge.journal import Entry
from sidecar.base.ports.store import Store, TaskCatalog, WorkScan
from sidecar.base.records import (
    Caller,
    DeadlineRow,
    Encryption,
    KeyRow,
    OrphanRow,
    ScannedTask,
    SessionRow,
    TaskScan,
    TaskView,
)


class BlockingVoter(Protocol):
    """Stores workers' journals. Methods are thread-safe and block until their write is durable.

    A ``StoreError`` means that nothing was written or that the outcome is unknown; the call may be retried.

    Attributes:
        session: this process's unique session name. Its handoffs become claimable when the session dies.
        ttl_ms: how long the session survives without a renewal.
    """

    session: str
    ttl_ms: int

    def read(self, task: str, after: int = 0) -> list[Entry]:
        """Returns a journal's committed entries after a position, in order."""
        ...

    def dispatch(self, append: Append, view: TaskView | None = None) -> Appended | Refused:
        """Creates a journal (``quorum.decide_dispatch``); refuses if it already exists."""
        ...

    def claim(self, claim: Claim, append: Append, view: TaskView | None = None) -> Appended | Refused:
        """Claims a journal and appends to it atomically (``takeover.decide_takeover``)."""
        ...

    def append(self, append: Append, view: TaskView | None = None) -> Appended | Refused:
        """Appends to a journal (``quorum.decide_append``). The same append may be sent more than once."""
        ...

    def gone(self, session: str) -> str:
        """Returns a stable reason code if a session has lost its lease, or "" while it holds it."""
        ...

    def renew(self) -> bool:
        """Renews this process's session. Returns False if the session has ended."""
        ...

    def close(self) -> None:
        """Ends the session."""
        ...


class BlockingStore(BlockingVoter, Protocol):
    """A ``BlockingVoter`` that also carries out operators' commands."""

    def seize(self, prepare: Callable[[], tuple[Claim, Append, TaskView | None]]) -> Appended | Refused:
        """Claims a journal even if its owner is alive. ``prepare`` builds the claim inside the transaction."""
        ...

    def open_work(self) -> list[str]:
        """Returns the task ids of the workers' handoffs that have not ended, oldest first."""
        ...

    def erase(self, tombstone: Tombstone) -> None:
        """Erases the content of a finished handoff."""
        ...

    def purge(self, before_ms: int) -> tuple[int, int]:
        """Deletes worker handoffs that ended before ``before_ms`` (Unix time).

        Returns:
            The number deleted, and the number of dead letters kept because they still await a decision.
        """
        ...


class StoreMonitor(Protocol):
    """One supervisor's blocking queries about workers' handoffs. Not thread safe. Each may raise StoreError."""

    @property
    def location(self) -> str:
        """The store's location for display, without credentials."""
        ...

    def first(self) -> bool:
        """Renews this supervisor's session and returns whether it is the oldest live supervisor."""
        ...

    def orphans(self) -> list[OrphanRow]:
        """Returns the started handoffs that have no live owner, using the sessions seen by the last ``first``."""
        ...

    def deadlines(self) -> list[DeadlineRow]:
        """Returns the deadlines of handoffs created since the last call; on the first call, of all active ones."""
        ...

    def requests(self) -> dict[str, int]:
        """Returns the expiry times (ms) of pending approval requests by task; may be empty if no process died."""
        ...

    def close(self) -> None:
        """Releases the session, so that another supervisor takes over, and closes the store."""
        ...


class StoreOverview(Protocol):
    """The console's queries. They need no table of their own, so they add nothing to the cost of a write."""

    async def last_number(self) -> int:
        """Returns the highest row id of a handoff. Later handoffs have higher ones."""
        ...

    async def scan(self, scan: TaskScan) -> list[ScannedTask]:
        """Returns the matching handoffs that have committed entries and are not purged, in any order."""
        ...

    async def milestones(self, numbers: Sequence[int], *, with_usage: bool = False) -> dict[int, list[Entry]]:
        """Returns each journal's changes of state or owner and its replayed calls, by row id.

        The entries have no fence and no hashes, and results and large messages have no body. One more ``event``
        gives the position and time of the last progress. ``with_usage`` adds the outcomes of paid calls, with only
        their phase, call, usage and meter.
        """
        ...

    async def sessions(self, ttl_ms: int) -> list[tuple[SessionRow, bool]]:
        """Returns each session and whether it lives. ``ttl_ms`` applies if the store does not record leases."""
        ...


class StoreInspector(TaskCatalog, WorkScan, Protocol):
    """Read-only access for commands. Opening it never creates or locks a store."""

    def overview(self) -> StoreOverview:
        """Returns the console's queries, which use this inspector's connections."""
        ...

    async def task_ids(self, after: str = "", limit: int = 1000, *, with_receivers: bool = False) -> list[str]:
        """Returns one page of sorted task ids; ``with_receivers``: only tasks that ever had a push receiver."""
        ...

    async def named_keys(self) -> list[KeyRow]:
        """Returns the key rows with the ids that agents have given to tasks. It reads all keys."""
        ...

    async def callers(self) -> list[Caller]:
        """Returns every caller that has a task in the store."""
        ...

    async def get_value(self, name: str) -> str | None:
        """Returns the value stored under a name, or None."""
        ...

    async def value_names(self, prefix: str) -> set[str]:
        """Returns the stored names that start with a prefix, with the prefix removed."""
        ...

    async def ended_work(self) -> list[str]:
        """Returns the ids of finished worker handoffs, newest first."""
        ...

    async def erased_entries(self, task: str) -> Sequence[Entry]:
        """Returns the remaining entries of an erased journal, or no entries if the journal was not erased."""
        ...

    async def close(self) -> None:
        """Closes the inspector's database connections."""
        ...


class Backend(Protocol):
    """One kind of database. ``store.backends.backend_for`` selects it by URL.

    Every method raises ``ConfigError`` for an invalid URL and ``StoreError`` if the store cannot be opened.
    """

    async def open(self, url: str | Path, *, ttl_ms: int = ..., margin_ms: int = ...) -> Store:
        """Opens a store for a sidecar, creating it if necessary.

        Args:
            url: the store's URL.
            ttl_ms: how long a session's renewal lasts.
            margin_ms: the extra time that other processes wait before they treat a lease as expired.
        """
        ...

    def open_blocking(self, url: str | Path, *, ttl_ms: int = ...) -> BlockingStore:
        """Opens a store for a worker or a command, creating it if necessary, and starts a session."""
        ...

    def open_monitor(self, url: str | Path, name: str) -> StoreMonitor:
        """Opens an existing store for the supervisor called ``name``."""
        ...

    def encryption(self, url: str | Path) -> Encryption:
        """Returns how much of a store is encrypted. It needs no key, and creates nothing."""
        ...

    def encrypt(self, url: str | Path) -> None:
        """Makes every later write encrypted, creating the store if necessary."""
        ...

    def seal_rest(self, url: str | Path) -> Iterator[float]:
        """After ``encrypt``, seals the earlier content. Yields the share that is done."""
        ...

    def open_inspector(self, url: str | Path) -> StoreInspector:
        """Opens an existing store read-only."""
        ...
