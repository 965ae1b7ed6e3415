"""Child tasks: the A2A messages that a run sends to other agents, in both bindings and both versions of A2A.

The parent's journal holds each message as a call. A child's sidecar learns of its parent from ``DHP-Parent``, and
so can tell a message that is sent again from a new one.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl, quote, unquote, urlencode

from bridge.errors import MalformedJson
from bridge.jsontext import Json, object_at, objects_in, parse, write

PARENT_HEADER: Final = "dhp-parent"
GROUP_HEADER: Final = "dhp-group"
"""A sidecar's answer to ``OPTIONS`` with ``DHP-Parent``: it deduplicates children, and this is its group."""
CHILD_HIDDEN: Final = "child_hidden"
"""The error code for a message that is sent again, with credentials that may not see the task which it began."""

_ALIAS_PREFIX: Final = "dhp-child-"
_TEXT_MAX: Final = 200
_SEND_METHODS: Final = ("SendMessage", "message/send", "SendStreamingMessage", "message/stream")
_SEND_PATH = re.compile(r"/message(?::|%3A)(send|stream)/?\Z", re.IGNORECASE)
_ID_MEMBERS: Final = ("messageId", "message_id", "contextId", "context_id")
_ENDED: Final = frozenset({"completed", "failed", "canceled", "cancelled", "rejected"})
_INTERRUPTED_STATES: Final = frozenset({"input_required", "auth_required"})


class Parent(NamedTuple):
    """The call of another task that a message comes from.

    Attributes:
        depth: the number of tasks above the child.
        is_resent: the message may have arrived before.
        public: the id that the parent's agent has given it, if known; ``task`` is its journal's.
    """

    task: str
    call: int
    depth: int = 1
    is_resent: bool = False
    public: str = ""

    def header(self) -> str:
        """Returns the value of ``DHP-Parent``."""
        return urlencode(self.stored() | {"resent": int(self.is_resent)})

    @classmethod
    def of(cls, headers: Mapping[str, str]) -> Parent | None:
        """Returns the parent that a request's headers name, or None."""
        found = dict(parse_qsl(headers[PARENT_HEADER])) if PARENT_HEADER in headers else {}
        numbers = [found.get(name, "") for name in ("call", "depth")]
        if not (
            0 < len(found.get("task", "")) <= _TEXT_MAX and all(re.fullmatch("[0-9]{1,9}", n) for n in numbers)
        ):
            return None
        public = found.get("public", "")[:_TEXT_MAX]
        return cls(found["task"], int(numbers[0]), int(numbers[1]), found.get("resent") == "1", public)

    def stored(self) -> Json:
        """Returns the ``parent`` member of the child's ``dispatched`` entry."""
        named = {"public": self.public} if self.public else {}
        return {"task": self.task, "call": self.call, "depth": self.depth, **named}

    def began_task(self, dispatched: Mapping[str, Any]) -> bool:
        """Whether this call began the task with that ``dispatched`` entry."""
        stored = dispatched.get("parent") or {}
        return (stored.get("task"), stored.get("call")) == (self.task, self.call)


def depth_of(dispatched: Mapping[str, Any]) -> int:
    """Returns the number of tasks above the one with this ``dispatched`` entry."""
    return int((dispatched.get("parent") or {}).get("depth", 0))


def child_alias(parent: Parent, message_id: str) -> str:
    """Returns an id by which a child's sidecar can cancel it, for a parent that has not learned its own id."""
    return _ALIAS_PREFIX + urlsafe_b64encode(write([parent.task, parent.call, message_id])).decode().rstrip("=")


def parse_child_alias(task_id: str) -> tuple[Parent, str] | None:
    """Returns the parent and the message id in a ``child_alias``, or None for any other id."""
    if not task_id.startswith(_ALIAS_PREFIX):
        return None
    try:
        task, call, message_id = parse(urlsafe_b64decode(task_id.removeprefix(_ALIAS_PREFIX) + "=="))
    except (ValueError, TypeError, MalformedJson):
        return None
    return Parent(task, call), str(message_id)


# -----------------------------------------------------------------------------------------------------------------
# Requests.


class ChildMessage(NamedTuple):
    """A request that sends a message to an agent.

    Attributes:
        is_rpc: the request's binding is JSON-RPC, and not HTTP+JSON.
        is_legacy: the request is in A2A 0.3.
        waits: the answer ends only when the task ends or asks.
    """

    message_id: str
    context: str
    tenant: str
    is_rpc: bool
    is_legacy: bool
    streams: bool
    waits: bool

    @classmethod
    def of(cls, path: str, headers: Mapping[str, str], body: object) -> ChildMessage | None:
        """Returns the message that a ``POST`` sends, or None if it is another request."""
        outer, bare = object_at(body), path.partition("?")[0]
        is_rpc = outer.get("jsonrpc") == "2.0" and outer.get("method") in _SEND_METHODS
        rest = _SEND_PATH.search(bare)
        params = object_at(outer, "params") if is_rpc else outer
        message, options = object_at(params, "message"), object_at(params, "configuration")
        if not (is_rpc or rest) or not isinstance(message_id := _member(message, "messageId", "message_id"), str):
            return None
        operation = outer["method"] if is_rpc else bare.rpartition("/message")[2]
        is_legacy = (
            "/" in operation if is_rpc else "/v1/message" in bare and "1." not in headers.get("a2a-version", "")
        )
        streams = "stream" in operation.lower()
        returns = _member(options, "returnImmediately", "return_immediately") or options.get("blocking") is False
        context = str(_member(message, "contextId", "context_id") or "")
        tenant = str(params.get("tenant") or "")
        return cls(message_id, context, tenant, is_rpc, is_legacy, streams, streams or not returns)

    def with_ids(self, body: Any, message_id: str, context: str) -> Json:
        """Returns the request's body with another message id and context id. An empty one is left out."""
        params = body["params"] if self.is_rpc else body
        message = {name: value for name, value in params["message"].items() if name not in _ID_MEMBERS}
        message |= {name: value for name, value in (("messageId", message_id), ("contextId", context)) if value}
        changed: Json = {**params, "message": message}
        return {**body, "params": changed} if self.is_rpc else changed

    def request(self, url: str, operation: str, task: str = "") -> tuple[str, str, bytes]:
        """Returns the method, URL and body of a request to the same agent.

        Args:
            url: the URL to which the message was sent.
            operation: ``GetTask``, ``CancelTask`` or ``ListTasks``.
            task: the id of the task that the operation is about.
        """
        params: Json = (
            {"id": task} if task else {"pageSize": 100} | ({"contextId": self.context} if self.context else {})
        )
        if self.is_rpc:
            method = f"tasks/{operation.removesuffix('Task').lower()}" if self.is_legacy else operation
            params |= {"tenant": self.tenant} if self.tenant else {}
            return "POST", url, write({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        bare, mark, query = url.partition("?")
        tasks = _SEND_PATH.sub("/tasks", bare)
        if not task:
            return "GET", f"{tasks}?{urlencode(params)}{query and '&'}{query}", b""
        address = f"{tasks}/{quote(task, safe='')}"
        if operation == "CancelTask":
            return "POST", f"{address}:cancel{mark}{query}", b"{}"
        return "GET", address + mark + query, b""

    # --- answers that are made from a Task, for a child that only GetTask can reach again ----------------------

    def wrapped(self, request_id: object, kind: str, value: Json) -> bytes:
        """Returns a ``task``, ``statusUpdate`` or ``artifactUpdate`` as this request's answer or next event."""
        is_bare = self.is_rpc and self.is_legacy
        result = value | {"kind": kind.replace("Update", "-update")} if is_bare else {kind: value}
        text = write({"jsonrpc": "2.0", "id": request_id, "result": result} if self.is_rpc else result)
        return b"data: %b\n\n" % text if self.streams else text

    def operator_answer(self, request_id: object, result: object) -> Json:
        """Returns the ``answer`` body for an operator's ``--done``: its result as a Task, or in a Message."""
        text = result if isinstance(result, str) else "done" if result is None else write(result).decode()
        message: Json = {"messageId": f"answer-to-{self.message_id}", "role": "ROLE_AGENT"}
        message["content" if self.is_legacy and not self.is_rpc else "parts"] = [{"text": text}]
        if self.is_legacy and self.is_rpc:
            message |= {"role": "agent", "parts": [{"kind": "text", "text": text}]}
        kind, value = ("task", object_at(result)) if Progress.of(result).task else ("message", message)
        content_type = "text/event-stream" if self.streams else "application/json"
        text = self.wrapped(request_id, kind, value).decode()
        return {"status": 200, "headers": [["content-type", content_type]], "text": text}

    def changes(self, before: Json | None, task: Json) -> Iterator[tuple[str, Json]]:
        """Yields the events that take a client from one reading of a Task, or from none, to the next."""
        ids = {"taskId": task["id"], "contextId": task.get("contextId", "")}
        is_settled = Progress.of(task).is_settled
        if before is None:
            working = {"state": "working" if self.is_rpc and self.is_legacy else "TASK_STATE_WORKING"}
            before = {name: value for name, value in task.items() if name != "artifacts"} | {"status": working}
            yield "task", before
        known = {each.get("artifactId"): each.get("parts", []) for each in before.get("artifacts", ())}
        for artifact in task.get("artifacts", ()):
            parts, old = artifact.get("parts", []), known.get(artifact.get("artifactId"))
            if parts != old:
                appends = bool(old) and parts[: len(old or ())] == old
                new = artifact | {"parts": parts[len(old or ()) :] if appends else parts}
                yield "artifactUpdate", ids | {"artifact": new, "append": appends, "lastChunk": is_settled}
        if task["status"] != before["status"]:
            yield (
                "statusUpdate",
                ids | {"status": task["status"]} | ({"final": is_settled} if self.is_legacy else {}),
            )


def subscribed_task(path: str, body: object) -> str | None:
    """Returns the id of the task whose events a request follows, or None for any other request."""
    if object_at(body).get("method") in ("SubscribeToTask", "tasks/resubscribe"):
        return str(object_at(body, "params").get("id", ""))
    found = re.search(r"/tasks/([^/]+):subscribe\Z", path)
    return unquote(found[1]) if found else None


# -----------------------------------------------------------------------------------------------------------------
# Answers.


def result_of(answer: object) -> Json:
    """Returns the Task, Message or update in an answer or an event; {} for an error."""
    outer = object_at(answer)
    result = object_at(outer, "result") if "jsonrpc" in outer else outer
    inner = (result.get(name) for name in ("task", "statusUpdate", "artifactUpdate", "message", "msg"))
    return {} if "error" in result else next((each for each in inner if isinstance(each, dict)), result)


def asks_for_resend(answer: object) -> bool:
    """Whether an answer or an event is a sidecar's error that may pass, such as a drain or a missing agent."""
    return _error_has(answer, "retryable", "true")


def hides_child(answer: object) -> bool:
    """Whether an answer or an event is a sidecar's error with the code ``CHILD_HIDDEN``."""
    return _error_has(answer, "code", CHILD_HIDDEN)


def _error_has(answer: object, name: str, value: str) -> bool:
    error = object_at(answer, "error")
    details = error.get("data") or error.get("details")
    metadata = [object_at(each).get("metadata") for each in details] if isinstance(details, list) else [details]
    return any(object_at(each).get(name) == value for each in metadata)


class Progress(NamedTuple):
    """A child's ids and state, from an answer or an event. A missing field is ""."""

    task: str = ""
    context: str = ""
    state: str = ""

    @classmethod
    def of(cls, answer: object) -> Progress:
        """Reads an answer or an event. A Message outside a task counts as a completed child."""
        result = result_of(answer)
        state = str(object_at(result, "status").get("state") or "")
        task = str(result.get("taskId") or (result.get("id") if state else "") or "")
        state = state.lower().removeprefix("task_state_").replace("-", "_")
        is_reply = "role" in result and not task
        context = str(result.get("contextId") or "")
        return cls(task[:_TEXT_MAX], context[:_TEXT_MAX], "completed" if is_reply else state[:_TEXT_MAX])

    @property
    def has_ended(self) -> bool:
        """Whether the child is in a terminal state."""
        return self.state in _ENDED

    @property
    def is_settled(self) -> bool:
        """Whether the child has ended or waits for its client."""
        return self.state in _ENDED or self.state in _INTERRUPTED_STATES


class OpenChildren:
    """Finds the children to cancel in the bodies of a task's ``call`` entries."""

    def __init__(self) -> None:
        self._messages: dict[int, tuple[str, str]] = {}
        self._progress: dict[int, Progress] = {}

    def apply(self, body: Mapping[str, Any]) -> None:
        """Applies the next ``call`` entry."""
        if body["phase"] == "intent" and "child" in body:
            self._messages[body["call"]] = body["target"], body["child"]["address"]
        elif body["phase"] == "child":
            self._progress[body["call"]] = Progress(body["task"], state=body["state"])

    def to_cancel(self) -> list[tuple[str, str]]:
        """Returns the encrypted address and the id, if known, of each child that is not known to have ended."""
        found: dict[tuple[str, str | int], tuple[str, str]] = {}
        ended = set()
        for call, (target, address) in self._messages.items():
            progress = self._progress.get(call, Progress())
            child = target, progress.task or call  # a task has many turns, and its id is unique only at its agent
            found[child] = address, progress.task
            if progress.has_ended:
                ended.add(child)
        return [each for child, each in found.items() if child not in ended]


def task_with_message(listing: object, message_id: str) -> str:
    """Returns the id of the task in a ListTasks answer whose history has a message, or ""."""
    for task in objects_in(result_of(listing).get("tasks")):
        if any(each.get("messageId") == message_id for each in objects_in(task.get("history"))):
            return str(task.get("id", ""))
    return ""


def _member(members: Json, *spellings: str) -> object:
    return next((members[name] for name in spellings if name in members), None)
