"""The store as a voter: claims and appends run as conditional transactions.

``bridge.quorum`` decides on rows read in the same transaction that writes the result, and the answer is sent after
the commit. So no write can come between a fence check and its append. With a single voter every stored entry is
committed; in a cluster (``localvoter``) the owner reports the committed position.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import Any, TypeVar

from bridge.journal import Entry
from bridge.quorum import (
    Append,
    Appended,
    AppendPlan,
    Claim,
    Granted,
    Refused,
    VoterView,
    decide_append,
    decide_claim,
    decide_dispatch,
)
from sidecar.records import KeyRow, TaskView
from sidecar.store.hosttime import now_ms
from sidecar.store.rows import Rows
from sidecar.store.writer import OPERATION_BYTES, Writer

T = TypeVar("T")

Decide = Callable[
    [VoterView, Append, Callable[[int], str | None]], tuple[VoterView, AppendPlan, Appended] | Refused
]
"""The rule that decides an append: ``quorum.decide_append`` or a wrapper, with the number of voters bound."""

HolderBlocks = Callable[[str, str], bool]
"""Returns whether the holder's session (first argument) blocks a claim by the candidate (second argument).

The writer calls it inside the transaction.
"""


class SqlVoter:
    """A ``ports.Voter`` backed by this process's writer.

    Args:
        writer: commits the operations.
        read: reads committed entries.
        holder_blocks: decides whether the owner's session blocks a claim.
        alone: this is the only voter, so stored entries are committed. Otherwise the owner reports the commits.
    """

    def __init__(
        self,
        writer: Writer,
        read: Callable[[str, int, int], Awaitable[list[Entry]]],
        holder_blocks: HolderBlocks,
        *,
        alone: bool = True,
    ) -> None:
        self._writer = writer
        self._read = read
        self._holder_blocks = holder_blocks
        voters = 1 if alone else 2
        self._decide = partial(decide_append, voters=voters)
        self._decide_dispatch = partial(decide_dispatch, voters=voters)

    def claim(
        self,
        claim: Claim,
        known: Sequence[Entry] = (),  # noqa: ARG002 - with one voter, the candidate reads missing entries itself
    ) -> Coroutine[Any, Any, Granted | Refused]:
        """Queues a claim at once and returns a coroutine for the answer.

        Raises:
            StoreError: the write failed or its outcome is unknown. It is safe to retry.
        """
        future: asyncio.Future[Granted | Refused] = asyncio.get_running_loop().create_future()
        self._writer.submit(Claiming(future, claim, self._holder_blocks))
        return answer(future)

    def append(
        self,
        append: Append,
        view: TaskView | None = None,
        keys: Sequence[KeyRow] = (),
        inbox: Sequence[int] = (),
    ) -> Coroutine[Any, Any, Appended | Refused]:
        """Queues an append at once and returns a coroutine for the answer. See ``ports.Voter``."""
        return answer(self.append_soon(append, view, keys, inbox))

    def dispatch(
        self, append: Append, view: TaskView, keys: Sequence[KeyRow] = ()
    ) -> Coroutine[Any, Any, Appended | Refused]:
        """Claims a new journal and writes its first entries, in one transaction."""
        future: asyncio.Future[Appended | Refused] = asyncio.get_running_loop().create_future()
        self._writer.submit(_Append(future, append, view, keys, (), self._decide_dispatch))
        return answer(future)

    def append_soon(
        self,
        append: Append,
        view: TaskView | None = None,
        keys: Sequence[KeyRow] = (),
        inbox: Sequence[int] = (),
        *,
        may_wait: bool = False,
    ) -> asyncio.Future[Appended | Refused]:
        """Queues an append and returns a future. For pipelining: a future costs a tenth of an asyncio task."""
        future: asyncio.Future[Appended | Refused] = asyncio.get_running_loop().create_future()
        self._writer.submit(_Append(future, append, view, keys, inbox, self._decide), may_wait=may_wait)
        return future

    async def read(self, task: str, after: int = 0, limit: int = 1000) -> list[Entry]:
        """Returns the committed entries of a journal after a position."""
        return await self._read(task, after, limit)


def continued(rows: Rows, append: Append, decide: Decide, view: TaskView | None) -> Appended | Refused:
    """Decides an append against the voter's row and applies it in the same transaction.

    Args:
        rows: the transaction's working set.
        append: the request.
        decide: the rule to apply.
        view: the task view to store with the entries; None leaves the stored view unchanged.
    """
    held = rows.held(append.task)
    decision = decide(held.view, append, lambda seq: rows.stored_hash(held, seq))
    if isinstance(decision, Refused):
        return decision
    after, plan, appended = decision
    rows.put(held, after, plan.add, plan.cut_from)
    if view is not None:
        rows.show(held, view)
    return appended


def size_of(append: Append) -> int:
    """Returns the approximate memory, in bytes, that a queued append occupies."""
    return OPERATION_BYTES + sum([256 + len(entry.body or b"") for entry in append.entries])


async def answer(future: asyncio.Future[T]) -> T:
    """Wraps a future in a coroutine."""
    return await future


class Claiming:
    """The writer operation that decides a claim or a pre-vote.

    Args:
        future: receives the answer.
        claim: the request.
        holder_blocks: decides whether the last owner's session blocks the claim.
        ask: this is a pre-vote, so nothing is written.
    """

    __slots__ = ("_ask", "_claim", "_holder_blocks", "future", "size")

    def __init__(
        self,
        future: asyncio.Future[Granted | Refused],
        claim: Claim,
        holder_blocks: HolderBlocks,
        *,
        ask: bool = False,
    ) -> None:
        self.future = future
        self.size = OPERATION_BYTES
        self._claim, self._holder_blocks, self._ask = claim, holder_blocks, ask

    def run(self, rows: Rows) -> Granted | Refused:
        """Decides the claim against the voter's row."""
        claim = self._claim
        held = rows.held(claim.task)
        holder = held.view.tip.fence.session
        blocks = (
            holder not in ("", claim.candidate)
            and not held.gist.released
            and self._holder_blocks(holder, claim.candidate)
        )
        decision = decide_claim(held.view, claim, holder_blocks=blocks, now_ms=now_ms(), over=held.over)
        if isinstance(decision, Refused):
            return decision
        view, granted = decision
        if not self._ask:
            rows.put(held, view)
        return granted


class _Append:
    __slots__ = ("_append", "_decide", "_inbox", "_keys", "_view", "future", "size")

    def __init__(
        self,
        future: asyncio.Future[Appended | Refused],
        append: Append,
        view: TaskView | None,
        keys: Sequence[KeyRow],
        inbox: Sequence[int],
        decide: Decide,
    ) -> None:
        self._decide = decide
        self.future = future
        self.size = size_of(append)
        self._append = append
        self._view = view
        self._keys = keys
        self._inbox = inbox

    def run(self, rows: Rows) -> Appended | Refused:
        answered = continued(rows, self._append, self._decide, self._view)
        if not isinstance(answered, Refused):
            rows.key(self._keys)
            rows.inbox_done(self._inbox)
        return answered
