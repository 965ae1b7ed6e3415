"""How requests are written over HTTP, and what the answers mean: one wording for each binding and version.

Data in, data out. The file must not know connections. It prevents that the difference between two ways to write
the same request spreads into the code that sends them.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from dataclasses import replace
from typing import Any, NamedTuple, Protocol, TypeVar
from urllib.parse import quote

from bridge.a2a.dialect import OPERATIONS, V10
from bridge.a2a.faults import error_of_body
from bridge.a2a.lenient import Layout
from bridge.jsontext import write
from sidecar.agent.answers import error_in, events_of, refused, result_of, task_or_message
from sidecar.ports import EndKind, RunEnd
from sidecar.records import Json

CARD = "GetExtendedAgentCard"
"""Answered with a card, which is nothing that a task could be told by."""

RECEIVERS = "ListTaskPushNotificationConfigs"
LIST = "ListTasks"

LARGE_BYTES = 1 << 20

Given = TypeVar("Given")
Meant = TypeVar("Meant")


class Request(NamedTuple):
    """A request as it travels.

    Attributes:
        verbs: HTTP methods, each for servers that do not know the one before it.
        path: below the path of the interface; "" for the interface itself.
        body: JSON text, None for none.
    """

    verbs: tuple[str, ...]
    path: str
    body: bytes | None


class Wording(Protocol):
    """One binding in one version.

    Attributes:
        version: of A2A, as the agent is told.
    """

    @property
    def version(self) -> str: ...  # noqa: D102

    def request(self, operation: str, params: Json) -> Request:
        """An operation of A2A 1.0 as this binding has it."""
        ...

    def result(self, value: Any) -> Json | RunEnd:
        """What a whole answer means: a Task or ``{"message": …}`` in 1.0 JSON, or the end that it deserves.

        Args:
            value: the answer's JSON value, or what ``decode`` says of an answer that is none.
        """
        ...

    def card(self, value: Any) -> Json | RunEnd:
        """What the answer to a request for a card means: the card as the agent wrote it, or an end."""
        ...

    def receivers(self, value: Any) -> Json | RunEnd:
        """What a list of receivers means: an object with ``configs`` as the agent wrote them, or an end."""
        ...

    def refusal(self, status: int, value: Any) -> RunEnd | None:
        """What an answer means whose HTTP status says that it is a failure; None where A2A says nothing in it."""
        ...

    def events(self, payloads: list[bytes]) -> tuple[list[Json], RunEnd | None]:
        """What a chunk of a stream means: events in 1.0 JSON, and the end where something else follows them."""
        ...


async def understood(meaning: Callable[[Given], Meant], given: Given, size: int) -> Meant:
    """Calls a wording's method on an answer of so many bytes, in a thread if it is large."""
    return meaning(given) if size <= LARGE_BYTES else await asyncio.to_thread(meaning, given)


def path_of(template: str, params: Json) -> str:
    """An operation's path over HTTP+JSON, with the page that is asked for."""
    path = template.format_map({name: quote(str(params.get(name)), safe="") for name in ("id", "taskId")})
    paged = "{taskId}" in template and "pageToken" in params
    return f"{path}?pageToken={quote(params['pageToken'], safe='')}" if paged else path


class JsonRpc:
    """JSON-RPC of A2A 1.0."""

    version = V10
    layout = Layout.V10

    def __init__(self) -> None:
        self._ids = itertools.count(1)

    def request(self, operation: str, params: Json) -> Request:
        """A POST to the interface itself."""
        body = write({"jsonrpc": "2.0", "id": next(self._ids), "method": operation, "params": params})
        return Request(("POST",), "", body)

    def result(self, value: Any) -> Json | RunEnd:
        """The result member, or the answer itself if it has no envelope."""
        bare = isinstance(value, dict) and not value.keys() & {"result", "error"}
        found = value if bare else self.card(value)
        return found if isinstance(found, RunEnd) else task_or_message(found, self.layout)

    def card(self, value: Any) -> Json | RunEnd:
        """The result member."""
        found: Json | RunEnd = result_of(value)
        return found

    def receivers(self, value: Any) -> Json | RunEnd:
        """The result member, which in 0.3 is the list alone."""
        if isinstance(value, dict) and isinstance(value.get("result"), list):
            return {"configs": value["result"]}
        return self.card(value)

    def refusal(self, status: int, value: Any) -> RunEnd | None:  # noqa: ARG002 - the body says more
        """Some servers give their errors a status other than 200."""
        if not isinstance(value, dict):
            return None
        # Without the envelope it may be a proxy's or a framework's own error, which keeps its own code.
        error = error_in(value) if "jsonrpc" in value else value.get("error")
        return refused(error) if isinstance(error, dict) else None

    def events(self, payloads: list[bytes]) -> tuple[list[Json], RunEnd | None]:
        """Result members, each a StreamResponse."""
        return events_of(payloads, self.layout)


class HttpJson:
    """HTTP+JSON of A2A 1.0 (§11)."""

    version = V10
    layout = Layout.V10

    def request(self, operation: str, params: Json) -> Request:
        """The operation's own path, below that of the tenant. All that is asked by GET stands in there."""
        row = OPERATIONS[operation]
        tenant = f"/{quote(params['tenant'], safe='')}" if params.get("tenant") else ""
        path = path_of(row.path, params)
        return Request(row.verbs, tenant + path, None if {"GET", "DELETE"} & {*row.verbs} else write(params))

    def result(self, value: Any) -> Json | RunEnd:
        """The answer itself."""
        found = self.card(value)
        if isinstance(found, RunEnd):
            return found
        error = self._error_in(found)
        return task_or_message(found, self.layout) if error is None else refused(error)

    def card(self, value: Any) -> Json | RunEnd:
        """The answer itself."""
        if isinstance(value, RunEnd):
            return value
        if not isinstance(value, dict):
            return RunEnd(EndKind.MALFORMED, "the answer is not a JSON object")
        return value

    def receivers(self, value: Any) -> Json | RunEnd:
        """The answer itself."""
        return self.card(value)

    def refusal(self, status: int, value: Any) -> RunEnd | None:  # noqa: ARG002 - the body says more
        """A ``google.rpc.Status``."""
        error = error_of_body(value)
        return replace(refused(error), over_rest=True) if error is not None else None

    def events(self, payloads: list[bytes]) -> tuple[list[Json], RunEnd | None]:
        """StreamResponse objects, and a Status where the stream failed."""
        return events_of(payloads, self.layout, self._error_in)

    def _error_in(self, value: Json) -> Json | None:
        return error_of_body(value) or error_in(value) if "error" in value else None
