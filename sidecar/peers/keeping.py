"""Key-value interface for the few values that a cluster node must remember across restarts."""

from __future__ import annotations

from typing import Protocol


class Keeping(Protocol):
    """A durable store of small values (``store.kept``)."""

    async def keep(self, name: str, value: str) -> None:
        """Stores a value. It is durable when this returns."""
        ...

    async def kept(self, name: str) -> str | None:
        """Returns the value stored under a name, or None."""
        ...


class OwnFile(Keeping, Protocol):
    """A ``Keeping`` that also exposes its store's voter id (``bridge.voterid``)."""

    voter_id: str
