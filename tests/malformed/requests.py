"""Seeded, nearly valid HTTP requests for each endpoint of a sidecar, as bytes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import Any
from urllib.parse import quote

from tests.conformance.wire import PLACES, Json
from tests.malformed.mutate import ODD, changed, damaged, text_of

V1, V03 = (b"A2A-Version", b"1.0"), (b"A2A-Version", b"0.3")
VERBS = ("GET", "POST", "HEAD", "PUT", "DELETE", "OPTIONS", "PATCH", "TRACE", "QUERY")
TEXTS = tuple(each for each in ODD if isinstance(each, str) and len(each) < 1000 and each[:1] != "\ue000")

HEADERS: tuple[tuple[bytes, bytes], ...] = (
    (b"A2A-Version", b""), (b"A2A-Version", b"99"), (b"A2A-Version", b"\xff"), V03, V1,
    (b"A2A-Extensions", b"urn:dhp:a2a:durable-handoff:v1"), (b"A2A-Extensions", b",,, ,\xc3\xa9"),
    (b"Last-Event-ID", b"3"), (b"Last-Event-ID", b"9" * 30), (b"Last-Event-ID", b"\xc2\xb2"),
    (b"Content-Type", b"text/plain"), (b"Content-Encoding", b"gzip"), (b"Accept-Encoding", b"gzip, br"),
    (b"Connection", b"Upgrade, HTTP2-Settings"), (b"Upgrade", b"h2c"), (b"Connection", b"close"),
    (b"Expect", b"100-continue"), (b"If-None-Match", b'W/"x", *'), (b"Range", b"bytes=0-"), (b"Cookie", b"a=\xff"),
    (b"X-Name", "Jürgen".encode()), (b"X-Long", b"y" * 20_000), (b"Authorization", b"Bearer x"),
    (b"Origin", b"null"),
)  # fmt: skip


def http(verb: str, target: bytes, headers: Sequence[tuple[bytes, bytes]] = (), body: bytes = b"") -> bytes:
    """A request as it is written."""
    lines = [b"%b %b HTTP/1.1" % (verb.encode(), target), b"Host: localhost"]
    lines += [b"%b: %b" % pair for pair in headers]
    if body or verb == "POST":
        lines.append(b"Content-Length: %d" % len(body))
    return b"\r\n".join([*lines, b"", body])


class Maker:
    """Makes requests.

    Args:
        dice: all follows from them.
        tasks: ids of tasks that there are.
        webhook: where push notifications may go.
    """

    def __init__(self, dice: Random, tasks: Sequence[str], webhook: str) -> None:
        self._dice, self._tasks, self._webhook = dice, tasks, webhook
        self.kinds: dict[str, Callable[[], bytes]] = {
            "JSON-RPC": self.rpc, "HTTP+JSON": self.rest, "JSON-RPC 0.3": self.older_rpc,
            "HTTP+JSON 0.3": self.older_rest, "card and others": self.other, "control": self.control,
        }  # fmt: skip

    def rpc(self) -> bytes:
        """A JSON-RPC request of 1.0."""
        operation, params = self.asked()
        return self._rpc(operation, params, V1)

    def older_rpc(self) -> bytes:
        """A JSON-RPC request of 0.3."""
        method, params = self._asked_before()
        return self._rpc(method, params, V03)

    def rest(self) -> bytes:
        """An HTTP+JSON request of 1.0."""
        operation, params = self.asked()
        verb, path = PLACES[operation]
        return self._rest(verb, path, params, V1)

    def older_rest(self) -> bytes:
        """An HTTP+JSON request of 0.3."""
        task = self._task()
        sent = {"messageId": "m", "role": "ROLE_USER", "content": [{"text": "hi"}], "taskId": task}
        olders: list[tuple[str, str, Json]] = [
            ("POST", "/v1/message:send", {"request": sent, "configuration": {"blocking": True}}),
            ("POST", "/v1/message:stream", {"request": {**sent, "taskId": ""}}),
            ("GET", "/v1/tasks/{id}", {"id": task, "historyLength": 1}), ("GET", "/v1/card", {}),
            ("POST", "/v1/tasks/{id}:cancel", {"id": task}), ("GET", "/v1/tasks/{id}:subscribe", {"id": task}),
            ("POST", "/v1/tasks/{id}/pushNotificationConfigs",
             {"id": task, "config": {"pushNotificationConfig": {"url": self._webhook, "id": "a"}}}),
            ("GET", "/v1/tasks/{id}/pushNotificationConfigs", {"id": task}),
        ]  # fmt: skip
        return self._rest(*self._dice.choice(olders), V03)

    def other(self) -> bytes:
        """A card, or what is not A2A."""
        places = [b"/.well-known/agent-card.json", b"/rpc/.well-known/agent-card.json", b"/", b"/x/..%2Frpc", b"*"]
        places += [b"//rpc", b"/rpc;x=1", b"/%00", b"/%ff", b"/x?\xff=%zz", b"http://else.where/rpc", b"/\xc3\xa9"]
        target = self._dice.choice([*places, quote(self._text()).encode(), b"/" + quote(self._text()).encode()])
        body = self._dice.choice((b"", b"", b"x", self._dice.randbytes(100_000)))
        return http(self._dice.choice(VERBS), target or b"/", self._headers(), body)

    def control(self) -> bytes:
        """A page for operators, or an order."""
        order = {
            "action": self._dice.choice(("add", "remove", "plan", "force", "x")),
            "what": "c",
            "cluster": "",
            "list": 1,
        }
        path = self._dice.choice(
            [b"/healthz", b"/readyz", b"/metrics", b"/cluster", b"/cluster/members", b"/x", b"*"]
        )
        hosts = (b"localhost", b"[", b"[::1]:8472", b"\xe2\x84\x80.com", b"a]b", b"", b"evil.example")
        headers = [(b"Host", self._dice.choice(hosts)), (b"Content-Type", b"application/json"), *self._headers()]
        raw = http(self._dice.choice(VERBS), path, headers, text_of(self._odd(order)))
        return raw.replace(b"Host: localhost\r\n", b"", 1)

    def _rpc(self, method: str, params: Json, version: tuple[bytes, bytes]) -> bytes:
        call = {"jsonrpc": "2.0", "id": self._dice.randrange(10**6), "method": method, "params": params}
        body = text_of(self._odd(call))
        if self._dice.random() < 0.1:
            body = damaged(body, self._dice)
        return http("POST", self._dice.choice((b"/rpc", b"/rpc/", b"/rpc?x=1")), [version, *self._headers()], body)

    def _rest(self, verb: str, path: str, params: Json, version: tuple[bytes, bytes]) -> bytes:
        if self._dice.random() < 0.1:
            verb = self._dice.choice(VERBS)
        place = "/rest" + self._dice.choice(("", "", "", "/" + quote(self._text() or "t", safe="")))
        for name in [each for each in params if f"{{{each}}}" in path]:
            value = self._text() if self._dice.random() < 0.2 else str(params[name])
            path = path.replace(f"{{{name}}}", quote(value, safe=self._dice.choice(("", "/"))))
            params = {each: kept for each, kept in params.items() if each != name}
        body, query = b"", ""
        if verb in ("POST", "PUT", "PATCH"):
            body = text_of(self._odd(params))
            body = damaged(body, self._dice) if self._dice.random() < 0.1 else body
        elif params:
            odd = self._odd(params)
            pairs = odd.items() if isinstance(odd, dict) else [("x", odd)]
            query = "?" + "&".join(f"{quote(name)}={quote(str(value)[:2000])}" for name, value in pairs)
        return http(verb, (place + path + query).encode(), [version, *self._headers()], body)

    def asked(self) -> tuple[str, Json]:
        """An operation of 1.0, and parameters that are right."""
        task, text = self._task(), self._dice.choice(("hi", "ask"))
        part: Json = self._dice.choice(
            ({"text": text}, {"data": {"a": [1]}}, {"raw": "AAAA"}, {"url": "http://x"})
        )
        said = {"messageId": f"m{self._dice.random()}", "role": "ROLE_USER", "parts": [part], "metadata": {"a": 1}}
        if self._dice.random() < 0.3:
            said |= {"taskId": task, "contextId": "c", "referenceTaskIds": [task], "extensions": ["urn:x"]}
        config = {"historyLength": 1, "returnImmediately": False, "acceptedOutputModes": ["text/plain"]}
        receiver = {"taskId": task, "id": "a", "url": self._webhook, "token": "t",
                    "authentication": {"scheme": "Bearer", "credentials": "c"}}  # fmt: skip
        listing = {"contextId": "c", "status": "TASK_STATE_COMPLETED", "pageSize": 5, "pageToken": "",
                   "historyLength": 1, "includeArtifacts": True,
                   "statusTimestampAfter": "2026-01-01T00:00:00Z"}  # fmt: skip
        inline = config | {"taskPushNotificationConfig": receiver}
        params: dict[str, Json] = {
            "SendMessage": {"message": said, "configuration": config, "metadata": {}},
            "SendStreamingMessage": {"message": said, "configuration": inline},
            "GetTask": {"id": task, "historyLength": 2}, "ListTasks": listing, "CancelTask": {"id": task},
            "SubscribeToTask": {"id": task}, "CreateTaskPushNotificationConfig": receiver,
            "GetTaskPushNotificationConfig": {"taskId": task, "id": "a"}, "GetExtendedAgentCard": {},
            "ListTaskPushNotificationConfigs": {"taskId": task, "pageSize": 2, "pageToken": ""},
            "DeleteTaskPushNotificationConfig": {"taskId": task, "id": "a"},
        }  # fmt: skip
        return self._dice.choice(list(params.items()))

    def _asked_before(self) -> tuple[str, Json]:
        """A method of 0.3, and parameters that are right."""
        task = self._task()
        part = self._dice.choice(({"kind": "text", "text": "hi"}, {"kind": "file", "file": {"bytes": "AAAA"}},
                                  {"kind": "data", "data": {"a": 1}}))  # fmt: skip
        sent = {
            "message": {"kind": "message", "messageId": f"m{self._dice.random()}", "role": "user", "parts": [part]}
        }
        receiver = {"taskId": task, "pushNotificationConfig": {"url": self._webhook, "id": "a"}}
        methods: list[tuple[str, Json]] = [
            ("message/send", sent | {"configuration": {"blocking": True, "historyLength": 1}}),
            ("message/stream", sent),
            ("tasks/get", {"id": task, "historyLength": 1}), ("tasks/cancel", {"id": task}),
            ("tasks/resubscribe", {"id": task}), ("tasks/pushNotificationConfig/set", receiver),
            ("tasks/pushNotificationConfig/get", {"id": task, "pushNotificationConfigId": "a"}),
            ("tasks/pushNotificationConfig/list", {"id": task}), ("agent/getAuthenticatedExtendedCard", {}),
            ("tasks/pushNotificationConfig/delete", {"id": task, "pushNotificationConfigId": "a"}),
        ]  # fmt: skip
        return self._dice.choice(methods)

    def _odd(self, value: Any) -> Any:
        for _ in range(self._dice.choice((0, 1, 1, 1, 2, 4))):
            value = changed(value, self._dice)
        return value

    def _headers(self) -> list[tuple[bytes, bytes]]:
        return self._dice.sample(HEADERS, self._dice.choice((0, 0, 0, 1, 3)))

    def _task(self) -> str:
        return self._dice.choice(self._tasks) if self._tasks and self._dice.random() < 0.8 else "no-such-task"

    def _text(self) -> str:
        return self._dice.choice(TEXTS)
