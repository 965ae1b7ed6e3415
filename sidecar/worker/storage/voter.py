"""``Voter``: the storage interface for workers' journals.

To use another kind of store, implement it and pass the object to ``Store``. Do not reimplement the rules for
claims and appends: decide with the pure functions in ``bridge.consensus.quorum``, and apply each decision in one
transaction.
"""

from __future__ import annotations

from typing import Protocol

from sidecar.base.ports import BlockingVoter


class Voter(BlockingVoter, Protocol):
    """Stores a worker's journals. ``sidecar.base.ports.BlockingVoter`` describes the methods."""


StoreBackend = Voter
"""dhp-protocol's name for the storage interface. The methods differ."""
