"""Wire formats with which two hosts compare their handoffs' commit positions, in bounded batches."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from msgspec import Meta

from sidecar.peers.packing import Codec, Packed, Plain, Whole, as_it_is

Stand = tuple[str, int]
"""A task id and its known commit position."""


Begun = tuple[int, str, int]
"""A handoff's sequence number in one store, its task id and its commit position."""


BEHIND_MAX = 1000
"""Maximum number of handoffs in one request or reply."""


class _Begun(Packed):
    number: Whole
    task: Plain
    committed: Whole


class _Stand(Packed):
    task: Plain
    committed: Whole


_Stands = Annotated[list[_Stand], Meta(max_length=BEHIND_MAX)]
_Tasks = Annotated[list[Plain], Meta(max_length=BEHIND_MAX)]


STANDS: Codec[Sequence[Stand]] = Codec(
    _Stands, as_it_is, lambda packed: [(each.task, each.committed) for each in packed]
)
BEGUN_ANSWER: Codec[Sequence[Begun]] = Codec(
    Annotated[list[_Begun], Meta(max_length=BEHIND_MAX)],
    as_it_is,
    lambda packed: [(each.number, each.task, each.committed) for each in packed],
)
BEHIND_ANSWER: Codec[list[str]] = Codec(_Tasks, as_it_is, as_it_is)
