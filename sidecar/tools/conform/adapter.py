"""The adapter through which the checks call ``sidecar.worker``, with hooks for fault injection.

To test another library, write a module with the same names; ``benchmarks.predecessor`` is an example.
"""

from __future__ import annotations

import importlib
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final, cast

from bridge.journal import Entry
from sidecar.base.errors import ConfigError, SidecarError
from sidecar.store.backends import backend_for
from sidecar.tools.conform.faults import HookedStore, Watch
from sidecar.worker import (
    Fenced,
    Store,
    StoreError,
    TaskContext,
    UnknownOutcome,
    Voter,
    WorkError,
    claim,
    dispatch,
    export,
    last_checkpoint,
    receive,
    recover,
    resume,
    status,
)
from sidecar.worker import approve as approve_request
from sidecar.worker.storage.store import file_of

__all__ = [
    "BRIEF_S", "REFUSED", "altered", "approve", "claim", "dispatch", "export", "last_checkpoint", "opened",
    "receive", "recover", "resume", "seize", "send", "status", "supervised", "together", "tools",
]  # fmt: skip

REFUSED: Final = (WorkError, StoreError, Fenced, UnknownOutcome)
"""The typed errors that count as a deliberate refusal."""

BRIEF_S: Final = 1.5
"""The lease duration of a store opened with ``brief``."""

_FACTORY: Final = re.compile(r"([\w.]+):(\w+)")
_FACTORIES: Final = "name a function that returns a sidecar.worker.Voter, as module:function"
_OF_VOTERS: Final = ("session", "ttl_ms", *(each for each in vars(Voter) if not each.startswith("_")))


def opened(where: str, watch: Watch | None = None, *, brief: bool = False) -> Store:
    """Opens a store with a new session, as another process would.

    Args:
        where: a directory, ``sqlite:///FILE``, or the ``module:factory`` of a ``Voter``.
        watch: a hook that runs before each store call.
        brief: use a short lease, so that a hung worker is replaced soon. Ignored for a custom ``Voter``.

    Raises:
        ConfigError: the factory is missing or unusable.
        StoreError: the store cannot be opened.
    """
    voter = _voter(where, brief=brief)
    return Store(voter if watch is None else cast("Voter", HookedStore(voter, watch)))


def approve(store: Store, handoff: str, approver: str) -> None:
    """Approves the handoff's pending request."""
    approve_request(store, handoff, approver, status(store, handoff)["request"])


def is_factory(where: str) -> bool:
    """Returns whether ``where`` names a ``Voter`` factory rather than a path."""
    return _FACTORY.fullmatch(where) is not None and not Path(where).exists()


def altered(store: Store, old: bytes, new: bytes) -> Store:
    """Returns a view of the store in which ``old`` is replaced by ``new`` in entry bodies, as if tampered with."""
    return Store(_TamperingVoter(store.voter, old, new))


def tools(work: TaskContext) -> TaskContext:
    """Returns the object that an MCP session would call; for ``sidecar.worker``, the task context itself."""
    return work


def supervised(where: str, name: str) -> Callable[[], bool]:
    """Returns a function that runs one ``dhp-supervisor`` round and says whether this supervisor is active."""
    url = file_of(where)
    return backend_for(url).open_monitor(url, name).first


def seize(store: Store, handoff: str) -> None:
    """Tries to resume and suspend a handoff that another worker owns."""
    resume(store, handoff, "stranger").suspend()


def send(store: Store, handoff: str, other: Store, *, away: bool = False) -> None:
    """Exports a handoff and imports it into another host's store, unless that host is ``away``."""
    exported = export(store, handoff)
    if not away:
        receive(other, exported)


def together(store: Store, handoffs: list[str]) -> bytes:
    """Returns the exports of several handoffs, concatenated."""
    return b"".join(export(store, each) for each in handoffs)


def _voter(where: str, *, brief: bool) -> Voter:
    if not is_factory(where):
        if not brief:
            return Store(where).voter
        path = where if "://" in where else str(Path(where) / "handoffs.db")
        return backend_for(path).open_blocking(path, ttl_ms=int(BRIEF_S * 1000))
    module, name = where.split(":")
    try:
        voter: Voter = getattr(importlib.import_module(module), name)()
    except SidecarError:
        raise
    except Exception as error:
        raise ConfigError(f"{where}: {type(error).__name__}: {error}", _FACTORIES) from error
    if missing := [each for each in _OF_VOTERS if not hasattr(voter, each)]:
        raise ConfigError(f"{where} returned {voter!r:.80}, which has no {', '.join(missing)}", _FACTORIES)
    return voter


class _TamperingVoter(HookedStore):
    """A voter proxy that tampers with the entries that it reads."""

    def __init__(self, voter: Voter, old: bytes, new: bytes) -> None:
        super().__init__(voter, lambda: None)
        self._old, self._new = old, new

    def read(self, task: str, after: int = 0) -> list[Entry]:
        """Returns the entries with the old bytes replaced by the new ones."""
        entries = self._voter.read(task, after)
        return [
            each if each.body is None else each._replace(body=each.body.replace(self._old, self._new))
            for each in entries
        ]
