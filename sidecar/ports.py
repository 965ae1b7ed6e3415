"""The protocols through which the runtime calls agents, voters, the clock and metrics.

``main`` wires in the implementations, and tests substitute fakes.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple, Protocol

from bridge.a2a.faults import REFUSALS
from bridge.journal import Entry, Tip
from bridge.quorum import Append, Appended, Claim, Granted, Refused
from bridge.session import Renewal
from sidecar.records import (
    Json,
    KeyRow,
    Riders,
    SessionCard,
    TaskView,
)
from sidecar.responses import BUSY, AgentResponse


class Voter(Protocol):
    """A journal store that responds only after its write is on disk.

    Calls are queued in order and committed by one writer. A claim and an append issued back to back share one
    commit; awaiting a call only waits for its result.
    """

    async def claim(self, claim: Claim, known: Sequence[Entry] = ()) -> Granted | Refused:
        """Requests ownership of a handoff.

        Args:
            claim: the handoff and the new fence.
            known: the journal prefix that the candidate has verified. If the grant matches it, it is not read
                again.
        """
        ...

    async def dispatch(self, append: Append, view: TaskView, keys: Sequence[KeyRow] = ()) -> Appended | Refused:
        """Claims a new journal and writes its first entries, in one transaction.

        Refused if the task already has a journal, regardless of its owner.
        """
        ...

    def append_soon(
        self,
        append: Append,
        view: TaskView | None = None,
        keys: Sequence[KeyRow] = (),
        inbox: Sequence[int] = (),
        *,
        may_wait: bool = False,
    ) -> asyncio.Future[Appended | Refused]:
        """Like ``append``, but queues the write before returning, so that the caller can pipeline.

        With ``may_wait``, the write may be delayed briefly to share a commit with others.
        """
        ...

    async def append(
        self,
        append: Append,
        view: TaskView | None = None,
        keys: Sequence[KeyRow] = (),
        inbox: Sequence[int] = (),
    ) -> Appended | Refused:
        """Appends entries to a journal.

        Args:
            append: the entries and their position.
            view: the task's row for reads, if it changed.
            keys: message keys that these entries establish or answer (inserted or replaced).
            inbox: ids of the inbox rows that these entries consume; deleted in the same transaction.

        Raises:
            StoreError: nothing was written, or the outcome is unknown. The same append may be retried.
        """
        ...

    async def read(self, task: str, after: int = 0, limit: int = 1000) -> list[Entry]: ...


class RemoteVoter(Protocol):
    """One of a cluster's voters: this sidecar's own file, or a peer's.

    Requests are delivered and processed in order, because a proof of ownership depends on the renewal sent before
    it. A voter responds only after its write is on disk. Without a response (no connection, a timeout, a failed
    disk), a call raises ``StoreError``. The outcome is then unknown, which is not a refusal.

    Attributes:
        voter: id of the voter's file; a file with another id refuses requests meant for this one.
    """

    @property
    def voter(self) -> str: ...

    async def pre_vote(self, claim: Claim) -> Granted | Refused:
        """Returns the response that this claim would get, without changing anything."""
        ...

    async def claim(self, claim: Claim) -> Granted | Refused: ...

    async def read_prefix(self, task: str, tip: Tip, after: int) -> tuple[Entry, ...] | None:
        """Reads a chunk of the journal that ends in exactly this tip, committed or not; None if it is gone."""
        ...

    def append_soon(self, append: Append, riders: Riders) -> asyncio.Future[Appended | Refused]:
        """Queues an append before returning. If the future fails, the append may be retried."""
        ...

    async def renew(self, renewal: Renewal, card: SessionCard) -> bool:
        """Renews a session's lease and returns whether this voter accepts the renewal."""
        ...

    async def release(self, renewal: Renewal) -> None:
        """Ends a session, releasing all of its handoffs."""
        ...


class Clock(Protocol):
    """The runtime's source of time; tests use a fake.

    Attributes:
        boot: the host's boot id. Readings of ``monotonic`` are comparable only within one boot.
    """

    @property
    def boot(self) -> str: ...

    def wall_ms(self) -> int:
        """Returns Unix time in milliseconds, for timestamps and ages. Leases use ``monotonic`` instead."""
        ...

    def monotonic(self) -> float:
        """Returns monotonic seconds that keep counting while the machine is suspended (CLOCK_BOOTTIME)."""
        ...


class Probe(StrEnum):
    """The result of probing an agent. Only a response proves that it is alive."""

    ALIVE = "alive"
    REFUSED = "refused"
    HANGING = "hanging"


class EndKind(StrEnum):
    """How a request to the agent ended."""

    CLEAN = "clean"  # the HTTP response ended normally
    BROKEN = "broken"  # the connection broke in the middle
    REFUSED = "refused"  # no connection: the agent did not receive the request
    HTTP_FAILURE = "http_failure"  # a status other than 200
    RPC_FAILURE = "rpc_failure"  # a JSON-RPC error object
    MALFORMED = "malformed"  # bytes that are not A2A
    TOO_LARGE = "too_large"  # one event above the limit
    CLOSED = "closed"  # the sidecar closed it


@dataclass(frozen=True, slots=True)
class RunEnd:
    """How a request to the agent ended.

    Attributes:
        kind: see ``EndKind``.
        detail: human-readable text for errors and logs.
        status: the HTTP status, if there was one.
        error: the JSON-RPC error object of an ``RPC_FAILURE``.
        challenge: the ``WWW-Authenticate`` value, if the agent rejected the credentials.
        response: the HTTP failure as the client should see it.
        over_rest: ``error`` was read from the body of an HTTP+JSON failure.
        empty: the agent accepted a streaming request, and its response carried no event.
    """

    kind: EndKind
    detail: str = ""
    status: int = 0
    error: Json | None = None
    challenge: str = ""
    response: AgentResponse | None = None
    over_rest: bool = False
    empty: bool = False

    @property
    def busy(self) -> bool:
        """Whether the agent asks for a retry later. An error code in the body then does not concern the task."""
        return self.status in BUSY

    @property
    def retry_after_s(self) -> float:
        """The delay that the agent's ``Retry-After`` asks for; 0 if there is none."""
        return 0.0 if self.response is None else self.response.retry_after_s

    @property
    def refuses_caller(self) -> bool:
        """Whether the agent rejected the credentials."""
        return self.status in REFUSALS


class AgentRun(Protocol):
    """One request to the agent: a new run, a follow-up, or a subscription to a run in progress."""

    end: RunEnd | None

    def batches(self) -> AsyncIterator[list[Json]]:
        """Yields StreamResponse objects in order, batched as they arrived, and then sets ``end``.

        Never raises because of the agent's behaviour.
        """
        ...

    async def close(self) -> None: ...


class AgentLink(Protocol):
    """An ordinary A2A client for the agent beside this sidecar.

    Attributes:
        endpoint: its address, as journalled with a run. Sidecars with the same endpoint can reach the same run.
        card: the last agent card that was read.
        ready: the last attempt to read the card succeeded.
        reason: the human-readable reason if it is not ready.
        refused_at: when its address last refused a connection, in Unix milliseconds; 0 if never.
        durable: the agent declares the durability extension.
    """

    @property
    def endpoint(self) -> str: ...

    @property
    def durable(self) -> bool: ...

    card: Json | None
    ready: bool
    reason: str
    refused_at: int

    async def start(self, params: Json, headers: Mapping[str, str], unary: Json | None = None) -> AgentRun:
        """Sends a message. ``unary`` holds the parameters of the client's own call, if that was not a stream."""
        ...

    # ``tenant`` is the tenant in which the run began: a multi-tenant agent finds a task only there.

    async def subscribe(
        self, agent_task: str, headers: Mapping[str, str] | None = None, *, tenant: str = ""
    ) -> AgentRun: ...

    async def get(
        self, agent_task: str, headers: Mapping[str, str] | None = None, *, tenant: str = ""
    ) -> Json | None: ...

    async def cancel(
        self,
        agent_task: str,
        headers: Mapping[str, str] | None = None,
        *,
        tenant: str = "",
        metadata: Json | None = None,
    ) -> Json | None: ...

    async def receivers(
        self, agent_task: str, headers: Mapping[str, str], *, tenant: str = ""
    ) -> dict[str, Json]: ...

    async def delete_receiver(
        self, agent_task: str, id_: str, headers: Mapping[str, str], *, tenant: str = ""
    ) -> None: ...

    async def probe(self) -> Probe: ...

    def hung(self) -> None:
        """Treats the agent as lost until it responds again, even though it accepts connections."""
        ...


class Observer(Protocol):
    """A sink for named counters and timings, which ``ops`` exports as metrics."""

    def count(self, name: str, value: int = 1, **labels: str) -> None: ...

    def observe(self, name: str, seconds: float, **labels: str) -> None: ...


class Gauge(NamedTuple):
    """A metric whose value is read at every scrape."""

    name: str
    text: str
    value: Callable[[], float]
