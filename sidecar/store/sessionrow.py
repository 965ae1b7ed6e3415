"""Data types that describe a session.

They hold facts only, such as the age of the last renewal. ``bridge.lease`` decides whether those allow a claim.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from bridge.lease import Evidence


class Renewal(StrEnum):
    """The result of a renewal. If the outcome is unknown, the renewal raises instead."""

    RENEWED = "renewed"
    FENCED = "fenced"  # a newer session of this name exists, or this one was released


@dataclass(frozen=True, slots=True)
class Session:
    """A registered session.

    Attributes:
        session: boot nonce: 16 random bytes in hex.
        name: the sidecar's name, unique in the store.
        boot: counts the sessions of this name.
    """

    session: str
    name: str
    boot: int


@dataclass(frozen=True, slots=True)
class SessionRow:
    """The known state of a session.

    Attributes:
        session, name, boot: see ``Session``.
        group: the agent group.
        role, url: as registered.
        address: the address of its wake-up socket.
        ready, draining, capacity: as of its last renewal.
        age_ms: the time since its last renewal.
        this_boot: it was registered since the host booted. If not, its process is dead and the age is meaningless.
        lock_free: its lock is free, or its lock file is missing and it has expired or been released.
        fenced: a newer session of the same name was registered.
        released: it ended itself.
        refused: its address refuses connections, and the operator has configured that to count as proof of death.
    """

    session: str
    name: str
    boot: int
    group: str
    role: str
    url: str
    address: str
    ready: bool
    draining: bool
    capacity: int
    age_ms: int
    this_boot: bool
    lock_free: bool
    fenced: bool
    released: bool
    refused: bool = False

    @property
    def evidence(self) -> Evidence | None:
        """The strongest evidence that the session is gone, if any."""
        if self.released:
            return Evidence.RELEASED
        if self.fenced:
            return Evidence.NEWER_BOOT
        if self.lock_free or not self.this_boot:
            return Evidence.LOCK_FREED
        return Evidence.REFUSED if self.refused else None
