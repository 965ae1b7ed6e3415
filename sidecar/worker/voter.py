"""``Voter``: the storage interface for workers' journals.

To use a store other than SQLite, implement it and pass the object to ``Store``. Do not reimplement the rules for
claims and appends: decide with the pure functions in ``bridge.quorum``, and apply each decision in one
transaction.
"""

from __future__ import annotations

from typing import Protocol

from bridge.journal import Entry
from bridge.quorum import Append, Appended, Claim, Refused
from sidecar.records import TaskView


class Voter(Protocol):
    """Stores journals. Methods are thread-safe and block until their write is durable.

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
