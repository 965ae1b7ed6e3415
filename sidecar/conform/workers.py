"""The library of this package as the kinds see it: the calls of ``sidecar.worker``, and a way to watch them.

Another library is judged by a module with the same names (``benchmarks.predecessor`` is one). This file must
not know what is judged. The failure it prevents: assertions that only the library they were written for can
answer.
"""

from __future__ import annotations

import importlib
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from bridge.journal import Entry
from sidecar.conform.watched import Watch, Watched
from sidecar.errors import ConfigError, SidecarError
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
from sidecar.worker.store import file_of

__all__ = [
    "BRIEF_S", "REFUSED", "altered", "approve", "claim", "dispatch", "export", "last_checkpoint", "opened",
    "receive", "recover", "resume", "seize", "send", "status", "supervised", "together", "tools",
]  # fmt: skip

REFUSED: Final = (WorkError, StoreError, Fenced, UnknownOutcome)
"""What a call raises that has understood what it refuses."""

BRIEF_S: Final = 1.5
"""So long a worker that hangs keeps its handoffs in a store that was opened ``brief``."""

_FACTORY: Final = re.compile(r"([\w.]+):(\w+)")
_FACTORIES: Final = "name a function that returns a sidecar.worker.Voter, as module:function"
_OF_VOTERS: Final = ("session", "ttl_ms", *(each for each in vars(Voter) if not each.startswith("_")))


def opened(where: str, watch: Watch | None = None, *, brief: bool = False) -> Store:
    """A store as one more process has it.

    Args:
        where: a directory, ``sqlite:///FILE``, or ``module:factory`` of a ``Voter``.
        watch: called before each call to it.
        brief: a hanging worker is to be replaced soon; a ``Voter`` of your own has its own time.

    Raises:
        ConfigError: there is no such factory. StoreError: see it.
    """
    voter = _voter(where, brief=brief)
    return Store(voter if watch is None else _watched(voter, watch))


def approve(store: Store, handoff: str, approver: str) -> None:
    """Allow whatever a handoff asks for at this moment."""
    approve_request(store, handoff, approver, status(store, handoff)["request"])


def is_factory(where: str) -> bool:
    """Whether this names a maker of ``Voter``, and no place."""
    return _FACTORY.fullmatch(where) is not None and not Path(where).exists()


def altered(store: Store, old: bytes, new: bytes) -> Store:
    """The same store after somebody has changed a few bytes in its database."""
    return Store(_Altered(store.voter, old, new))


def tools(work: TaskContext) -> TaskContext:
    """What an MCP session has in hand: this very object, once there are such sessions."""
    return work


def supervised(where: str, name: str) -> Callable[[], bool]:
    """Look after a store as ``dhp-supervisor`` does: each call is a look, and says whether this one is to act."""
    lookout = importlib.import_module("sidecar.store.lookout").Lookout(file_of(where), name)
    first: Callable[[], bool] = lookout.first
    return first


def seize(store: Store, handoff: str) -> None:
    """What a stranger may try with a handoff that somebody else is working on."""
    resume(store, handoff, "stranger").suspend()


def send(store: Store, handoff: str, other: Store, *, away: bool = False) -> None:
    """Bring another host up to date, which may be away."""
    exported = export(store, handoff)
    if not away:
        receive(other, exported)


def together(store: Store, handoffs: list[str]) -> bytes:
    """Several handoffs in one file."""
    return b"".join(export(store, each) for each in handoffs)


def _voter(where: str, *, brief: bool) -> Voter:
    if not is_factory(where):
        if not brief:
            return Store(where).voter
        direct = importlib.import_module("sidecar.store.direct").DirectVoter
        path = where if "://" in where else str(Path(where) / "handoffs.db")
        voter: Voter = direct.open(path, ttl_ms=int(BRIEF_S * 1000))
        return voter
    module, name = where.split(":")
    try:
        made: Voter = getattr(importlib.import_module(module), name)()
    except SidecarError:
        raise
    except Exception as error:
        raise ConfigError(f"{where}: {type(error).__name__}: {error}", _FACTORIES) from error
    if missing := [each for each in _OF_VOTERS if not hasattr(made, each)]:
        raise ConfigError(f"{where} returned {made!r:.80}, which has no {', '.join(missing)}", _FACTORIES)
    return made


def _watched(voter: Voter, watch: Watch) -> Voter:
    door: Any = Watched(voter, watch)
    found: Voter = door
    return found


class _Altered(Watched):
    """A door behind which something else stands than was written."""

    def __init__(self, voter: Voter, old: bytes, new: bytes) -> None:
        super().__init__(voter, lambda: None)
        self._old, self._new = old, new

    def read(self, task: str, after: int = 0) -> list[Entry]:
        """The entries, those with the old bytes changed."""
        entries = self._door.read(task, after)
        return [
            each if each.body is None else each._replace(body=each.body.replace(self._old, self._new))
            for each in entries
        ]
