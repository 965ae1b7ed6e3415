"""Selection of the ``Wording`` for a card's interface, and the wordings of A2A 0.3.

``sidecar.legacy`` converts the requests and ``bridge.a2a.lenient`` the answers. This module supplies the envelopes
and paths.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from bridge.a2a import legacy as names
from bridge.a2a.dialect import V03
from bridge.a2a.interfaces import Interface
from bridge.a2a.lenient import Layout
from bridge.jsontext import write
from sidecar import legacy
from sidecar.agent.answers import Unsayable, refused
from sidecar.agent.wording import HttpJson, JsonRpc, Request, Wording, path_of
from sidecar.ports import RunEnd
from sidecar.records import Json

if TYPE_CHECKING:
    from types import ModuleType


async def wording_of(interface: Interface) -> Wording:
    """Returns the wording for an HTTP interface listed in ``card.ASKED``."""
    over_rpc = interface.binding.upper() == "JSONRPC"
    if interface.version != V03:
        return JsonRpc() if over_rpc else HttpJson()
    await legacy.prepare()
    from sidecar.legacy import agents  # noqa: PLC0415 - the SDK

    return LegacyJsonRpc(agents) if over_rpc else LegacyHttpJson(agents)


class LegacyJsonRpc(JsonRpc):
    """JSON-RPC of A2A 0.3.

    Args:
        agents: ``sidecar.legacy.agents``, which is imported only where it is needed.
    """

    version = V03
    layout = Layout.V03_RPC

    def __init__(self, agents: ModuleType) -> None:
        super().__init__()
        self._agents = agents

    def request(self, operation: str, params: Json) -> Request:
        """Encodes a POST to the interface's own path."""
        asked = _said(self._agents.for_rpc, operation, params)
        return Request(("POST",), "", write({"jsonrpc": "2.0", "id": next(self._ids), **asked}))


class LegacyHttpJson(HttpJson):
    """HTTP+JSON of A2A 0.3.

    Args:
        agents: see ``LegacyJsonRpc``.
    """

    version = V03
    layout = Layout.V03_REST

    def __init__(self, agents: ModuleType) -> None:
        self._agents = agents

    def request(self, operation: str, params: Json) -> Request:
        """Encodes a request with the paths of 0.3, which have a prefix and no tenant."""
        row = _ROWS.get(operation)
        if row is None:
            raise Unsayable(f"The agent supports only HTTP+JSON of A2A 0.3, which has no {operation}")
        path = path_of(row.path, params)
        body = write(_said(self._agents.for_rest, params)) if row.kind == "send" else None
        return Request(row.verbs, path, body)

    def refusal(self, status: int, value: Any) -> RunEnd | None:
        """Decodes an error from its message and HTTP status, or from a Status as in 1.0."""
        error = names.error_of_answer(status, value)
        return replace(refused(error), over_rest=True) if error is not None else None

    def _error_in(self, value: Json) -> Json | None:
        if isinstance(value.get("message"), str) and "status" not in value:
            return names.error_of_answer(500, value)
        return super()._error_in(value)


_ROWS = {each.name: each for each in names.PATHS}


def _said(convert: Callable[..., Json], *given: Any) -> Json:
    try:
        return convert(*given)
    except ValueError as fault:
        raise Unsayable(f"The agent supports only A2A 0.3, which cannot carry this request: {fault}") from fault
