"""A client for both HTTP bindings of A2A.

It is written from the specification alone and shares no code with the sidecar or the SDK.
"""

from __future__ import annotations

import copy
import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple, Self

import httpx

Json = dict[str, Any]

V1 = {"A2A-Version": "1.0"}
ERROR_INFO = "type.googleapis.com/google.rpc.ErrorInfo"

#: Where the operations are over HTTP+JSON (§5.3).
PLACES: Mapping[str, tuple[str, str]] = {
    "SendMessage": ("POST", "/message:send"),
    "SendStreamingMessage": ("POST", "/message:stream"),
    "GetTask": ("GET", "/tasks/{id}"),
    "ListTasks": ("GET", "/tasks"),
    "CancelTask": ("POST", "/tasks/{id}:cancel"),
    "SubscribeToTask": ("POST", "/tasks/{id}:subscribe"),
    "CreateTaskPushNotificationConfig": ("POST", "/tasks/{taskId}/pushNotificationConfigs"),
    "GetTaskPushNotificationConfig": ("GET", "/tasks/{taskId}/pushNotificationConfigs/{id}"),
    "ListTaskPushNotificationConfigs": ("GET", "/tasks/{taskId}/pushNotificationConfigs"),
    "DeleteTaskPushNotificationConfig": ("DELETE", "/tasks/{taskId}/pushNotificationConfigs/{id}"),
    "GetExtendedAgentCard": ("GET", "/extendedAgentCard"),
}


class Answer(NamedTuple):
    """What came back for a call.

    Attributes:
        status: of HTTP, or of gRPC.
        headers: of HTTP.
        body: the whole JSON value; None where there is none.
        result: what the operation answers; None with an error.
        error: the member of that name; None without one.
    """

    status: int
    headers: httpx.Headers
    body: Any
    result: Any
    error: Json | None

    @property
    def details(self) -> list[Json]:
        """The typed details of the error (§3.3.2)."""
        error = self.error or {}
        found: list[Json] = error.get("data") or error.get("details") or []
        return found

    @property
    def reason(self) -> str:
        """Which of A2A's errors it is, by its ErrorInfo; "" without one."""
        return next((each["reason"] for each in self.details if each.get("@type") == ERROR_INFO), "")


class Events:
    """A stream of events, or the answer that came in its place.

    Attributes:
        answer: in place of a stream; None where there is one.
        headers: of HTTP.
        frames: what was read so far, as it stood in ``data:``.
    """

    def __init__(
        self,
        coming: Iterator[Json],
        headers: httpx.Headers,
        answer: Answer | None = None,
        *,
        wrapped: bool = False,
    ) -> None:
        self.answer, self.headers = answer, headers
        self.frames: list[Any] = []
        self._coming, self._wrapped = coming, wrapped

    def __iter__(self) -> Iterator[Json]:
        for frame in self._coming:
            self.frames.append(frame)
            yield frame["result"] if self._wrapped else frame


class Binding:
    """One interface of an agent.

    Args:
        name: as in the card.
        url: as in the card.
        web: the HTTP client; the caller closes it.
        ours: whether it leads to the suite's own scripted agent.
    """

    def __init__(self, name: str, url: str, web: httpx.Client, *, ours: bool = False) -> None:
        self.name, self.url, self.ours, self.web = name, url.rstrip("/"), ours, web
        self.credentials: dict[str, str] = {}

    def by(self, credentials: Mapping[str, str]) -> Self:
        """Return the same binding with these headers added to every call."""
        other = copy.copy(self)
        other.credentials = dict(credentials)
        return other

    def ask(self, operation: str, headers: Mapping[str, str] = V1, /, **params: Any) -> Answer:
        """Call an operation that is answered once."""
        return self.read(self.web.send(self._request(operation, headers, params)))

    @contextmanager
    def events(self, operation: str, headers: Mapping[str, str] = V1, /, **params: Any) -> Iterator[Events]:
        """Call an operation that is answered by a stream; it is closed with the block."""
        response = self.web.send(self._request(operation, headers, params), stream=True)
        try:
            answer = None
            if not response.headers.get("content-type", "").startswith("text/event-stream"):
                response.read()
                answer = self.read(response)
            lines = () if answer else response.iter_lines()
            frames = (json.loads(line[5:]) for line in lines if line.startswith("data:"))
            yield Events(frames, response.headers, answer, wrapped=self.name == "JSONRPC")
        finally:
            response.close()

    def post(self, content: bytes, path: str = "/message:send", **headers: str) -> Answer:
        """A body as it is; ``path`` is below the interface, over HTTP+JSON."""
        where = self.url if self.name == "JSONRPC" else self.url + path
        sent = V1 | self.credentials | {"Content-Type": "application/json"} | headers
        return self.read(self.web.post(where, content=content, headers=sent))

    def read(self, response: httpx.Response) -> Answer:
        """An answer as its binding writes it."""
        plain = response.status_code == 401 and "json" not in response.headers.get("content-type", "")
        body = response.json() if response.content and not plain else None
        error = body.get("error") if isinstance(body, dict) else None
        if error is not None:
            result = None
        else:
            result = body.get("result") if self.name == "JSONRPC" and isinstance(body, dict) else body
        return Answer(response.status_code, response.headers, body, result, error)

    def _request(self, operation: str, headers: Mapping[str, str], params: Json) -> httpx.Request:
        headers = {**self.credentials, **headers}
        if self.name == "JSONRPC":
            call = {"jsonrpc": "2.0", "id": f"{operation} 1", "method": operation, "params": params}
            return self.web.build_request("POST", self.url, json=call, headers=headers)
        verb, path = PLACES[operation]
        in_path = {name: value for name, value in params.items() if f"{{{name}}}" in path}
        url = self.url + path.format(**in_path)
        rest = {name: value for name, value in params.items() if name not in in_path}
        if verb == "POST":
            return self.web.build_request(verb, url, json=rest, headers=headers)
        query = {name: str(value).lower() if isinstance(value, bool) else value for name, value in rest.items()}
        return self.web.build_request(verb, url, params=query, headers=headers)
