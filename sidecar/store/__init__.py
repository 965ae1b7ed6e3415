"""The SQLite store for journals, task views and sessions.

This is the only package that contains SQL. ``Store`` serves a sidecar's event loop, ``direct.DirectVoter`` serves
blocking workers, and ``open_readonly`` serves inspection commands.
"""

from sidecar.store.callers import callers
from sidecar.store.localvoter import Heard, LocalVoter
from sidecar.store.reads import HandoffRow, InboxRow, Reads
from sidecar.store.sessionrow import Renewal, Session, SessionRow
from sidecar.store.sessions import Sessions
from sidecar.store.store import Store, open_readonly
from sidecar.store.voter import SqlVoter

__all__ = [
    "HandoffRow",
    "Heard",
    "InboxRow",
    "LocalVoter",
    "Reads",
    "Renewal",
    "Session",
    "SessionRow",
    "Sessions",
    "SqlVoter",
    "Store",
    "callers",
    "open_readonly",
]
