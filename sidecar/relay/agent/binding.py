"""The interface that each A2A binding offers to the agent link.

Callers see only A2A 1.0: its operation names, its JSON objects, and JSON-RPC error objects. Each binding and
version translates them, so runs, polling and cancels are written only once.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol

from sidecar.base.ports import AgentRun, RunEnd
from sidecar.base.records import Json

RunEndCallback = Callable[[RunEnd], None]


class Binding(Protocol):
    """A client for one of the agent's interfaces: JSON-RPC, HTTP+JSON or gRPC.

    Failures of the agent or the network are returned as a ``RunEnd``, never raised. An agent's error is an
    ``RPC_FAILURE`` whose ``error`` has the A2A code (``bridge.a2a.protocol.faults.ERRORS``), on every binding. A
    request that cannot have reached the agent is ``REFUSED``.

    The request methods take the operation's name (``bridge.a2a.protocol.dialect.OPERATIONS``), its parameters with
    the agent's own ids and tenant, and the client's end-to-end headers, including ``A2A-Extensions``. The binding
    adds the version, the media types and the sidecar's credentials.
    """

    async def call(self, operation: str, params: Json, headers: Mapping[str, str]) -> Json | RunEnd:
        """Sends a unary request, such as SendMessage, GetTask or CancelTask, and waits without a timeout.

        Returns:
            The result (a SendMessageResponse or a Task), or a ``RunEnd`` if the request failed.
        """
        ...

    def stream(self, operation: str, params: Json, headers: Mapping[str, str], on_end: RunEndCallback) -> AgentRun:
        """Starts a streaming request: SendStreamingMessage or SubscribeToTask.

        The request is under way when this returns, even if the run is never read.

        Args:
            operation: the operation's name.
            params: its parameters.
            headers: the client's end-to-end headers.
            on_end: called once with the run's end, unless the sidecar closed the run.
        """
        ...

    async def is_reachable(self) -> bool:
        """Returns whether the interface accepts connections. The card may have come from another port."""
        return True

    async def close(self) -> None:
        """Closes the binding's own connections, if it has any. Close its runs first."""
        return
