"""The connection to the agent, and the outcomes of requests to it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

from bridge.a2a.protocol.faults import REFUSALS
from sidecar.base.exchange import Relayed
from sidecar.base.records import (
    Json,
)
from sidecar.base.responses import BUSY, AgentResponse

INQUIRY_PATH, INQUIRY_BYTES_MAX = "/.dhp/access", 1 << 20
"""Where on its A2A port a sidecar takes other sidecars' questions for its agent, and their size limit."""


class Probe(StrEnum):
    """The result of probing an agent. Only a response proves that it is alive."""

    ALIVE = "alive"
    REFUSED = "refused"
    HANGING = "hanging"


class EndKind(StrEnum):
    """The ways in which a request to the agent can end."""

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
    """The outcome of one request to the agent: how it ended, and any error.

    Attributes:
        detail: human-readable text for errors and logs.
        status: the HTTP status, if there was one.
        error: the JSON-RPC error object of an ``RPC_FAILURE``.
        challenge: the ``WWW-Authenticate`` value, if the agent rejected the credentials.
        response: the HTTP failure as the client should see it.
        over_rest: ``error`` was read from the body of an HTTP+JSON failure.
        empty: the agent accepted a streaming request, and its response carried no event.
        server_is_alive: returns whether the process that sent the response provably still runs.
        peer_is_alive: the same on weaker evidence: an undeclared proxy on another host counts as that process.
        proxied: a ``CLEAN`` response has a ``Via`` header.
    """

    kind: EndKind
    detail: str = ""
    status: int = 0
    error: Json | None = None
    challenge: str = ""
    response: AgentResponse | None = None
    over_rest: bool = False
    empty: bool = False
    server_is_alive: Callable[[], bool] = field(default=bool, compare=False, repr=False)
    proxied: bool = False
    peer_is_alive: Callable[[], bool] = field(default=bool, compare=False, repr=False)

    @property
    def error_code(self) -> object:
        """The code of ``error``, or None."""
        return (self.error or {}).get("code")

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

    @property
    def needs_client(self) -> bool:
        """Whether only the client can make the request succeed, with other credentials or another payment."""
        return self.refuses_caller or self.status == 402


class AgentRun(Protocol):
    """One request to the agent: a new run, a follow-up, or a subscription to a run in progress."""

    @property
    def end(self) -> RunEnd | None: ...

    def batches(self) -> AsyncIterator[list[Json]]:
        """Yields StreamResponse objects in order, batched as they arrived, and then sets ``end``.

        Never raises because of the agent's behaviour.
        """
        ...

    async def close(self) -> None: ...


class EndedRun:
    """A run that never started.

    Args:
        end: the reason.
    """

    def __init__(self, end: RunEnd) -> None:
        self.end: RunEnd | None = end

    async def batches(self) -> AsyncIterator[list[Json]]:
        """Yields nothing."""
        return
        yield []

    async def close(self) -> None:
        """Does nothing."""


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

    @property
    def port(self) -> int | None:
        """The agent's port, if it is on this machine."""
        ...

    async def start(
        self, params: Json, headers: Mapping[str, str], unary: Json | None = None, *,
        relayed: Relayed | None = None, needs_events: bool = False,
    ) -> AgentRun:  # fmt: skip
        """Sends a message; see ``HttpAgentLink.start``."""
        ...

    async def relay(self, method: str, relayed: Relayed, headers: Mapping[str, str]) -> Json | RunEnd:
        """Sends a client's own request for a unary operation once, and returns its result or its failure."""
        ...

    async def listeners(self, min_age_s: float = 0) -> frozenset[object]:
        """Returns the processes that listen at the agent's port; none if they are hidden.

        With ``min_age_s``, returns only the youngest, and only if it has that age.
        """
        ...

    async def runs_command(self, max_age_s: float) -> bool:
        """Returns whether a process at the agent's port has a child that is at most this old; False if hidden."""
        ...

    async def effort(self, pids: Collection[int]) -> tuple[float, bool]:
        """Returns the CPU seconds of some of the agent's processes, and whether one is in a timed sleep.

        Without ``pids``, these are the listeners at its port. See ``host.agent_side.listeners.effort_of``.
        """
        ...

    # ``tenant`` is the tenant in which the run began: a multi-tenant agent finds a task only there.

    async def subscribe(
        self, agent_task: str, headers: Mapping[str, str] | None = None, *, tenant: str = ""
    ) -> AgentRun: ...

    async def get(
        self, agent_task: str, headers: Mapping[str, str] | None = None, *, tenant: str = "", history: bool = True
    ) -> Json | None: ...

    async def cancel(
        self,
        agent_task: str,
        headers: Mapping[str, str] | None = None,
        *,
        tenant: str = "",
        metadata: Json | None = None,
    ) -> Json | None: ...

    async def call(self, method: str, params: Json, headers: Mapping[str, str]) -> Json | RunEnd:
        """Calls a unary operation, and returns its result or its failure. Raises AgentError without a response."""
        ...

    async def probe(self) -> Probe: ...

    def hung(self) -> None:
        """Treats the agent as lost until it responds again, even though it accepts connections."""
        ...
