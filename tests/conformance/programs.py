"""Random client programs that an agent and a sidecar in front of another must answer alike.

Hypothesis generates and shrinks them. Each step is sent to both sides and compared at once. Asynchronous work
finishes before the next step, so no answer depends on timing. ``differences`` lists the permitted differences.
"""

from __future__ import annotations

import copy
import itertools
import re
import time
from collections.abc import Mapping
from typing import Any, ClassVar, Final

import httpx
from hypothesis import reject
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, consumes, multiple, rule

from sidecar.testing.processes import CARD_PATH
from tests.conformance.differences import KNOWN_TO_DIFFER, is_guessed_at
from tests.conformance.sides import Side
from tests.conformance.wire import Binding, Json

SETTLED_S = 20
ENDS: Final = {
    "complete": "COMPLETED", "ask": "INPUT_REQUIRED", "authorize": "AUTH_REQUIRED",
    "reject": "REJECTED", "fail": "FAILED", "work": "WORKING",
}  # fmt: skip

STATES: Final = [f"TASK_STATE_{each}" for each in ENDS.values()]

WORDS = st.sampled_from([*ENDS, "reply"])
BINDING = st.sampled_from(["JSONRPC", "HTTP+JSON"])
LENGTH = st.sampled_from([None, 0, 1, 2, 100])
ODD: st.SearchStrategy[Any] = st.sampled_from([
    None, 0, -1, 1, 1.5, 5.0, True, False, "", "x", "1", "-1", "é", "ROLE_USER", "TASK_STATE_WORKING", "<1>",
    "<token>", [], {}, [1], ["x"], [{}], {"x": 1}, 2**31, 2**63, 10**30, "a\0b", "a/b", "?", "%2e",
])  # fmt: skip

_numbers = itertools.count()


def _some(**fields: Any) -> Json:
    """What has a value."""
    return {name: value for name, value in fields.items() if value is not None}


class Program(RuleBasedStateMachine):
    """One program. Its tasks are known by the names that both sides' ids have (``Side``).

    Attributes:
        asked: how the agent and the sidecar can be asked; set before the first program begins.
        webhook: where push notifications may go.
        found: collects differences; None where the first one is to fail, and its program to be made short.
        answers: how many were compared.
        begun: how many programs there were.
    """

    asked: ClassVar[tuple[Mapping[str, Binding], Mapping[str, Binding]]]
    webhook: ClassVar[str] = "http://127.0.0.1:9/"
    found: ClassVar[list[str] | None] = None
    answers: ClassVar[int] = 0
    begun: ClassVar[int] = 0

    tasks: Bundle[str] = Bundle("tasks")
    configs: Bundle[tuple[str, str]] = Bundle("configs")

    def __init__(self) -> None:
        super().__init__()
        self.name = f"program {next(_numbers)} {time.time_ns()}"
        self.sides = [Side(bindings) for bindings in self.asked]
        self.messages = 0
        type(self).begun += 1
        self.running: set[str] = set()

    def ask(self, binding: str, operation: str, params: Json, frames_max: int = 1000) -> Any:
        """Have both sides answer; the answer, which is the same."""
        one, other = [side.ask(binding, operation, copy.deepcopy(params), frames_max) for side in self.sides]
        type(self).answers += 1
        if one != other and not any(each.fits(operation, params, one, other) for each in KNOWN_TO_DIFFER):
            told = f"{operation} {params} over {binding}:\n  agent   {one}\n  sidecar {other}"
            if self.found is None:
                raise AssertionError(told)
            self.found.append(told)
            reject()
        return one

    def message(self, word: str, **fields: Any) -> Json:
        """A message that nobody has sent before."""
        self.messages += 1
        said = {"messageId": f"{self.name} {self.messages}", "role": "ROLE_USER", "parts": [{"text": word}]}
        return said | _some(**fields)

    def settled(self, task: str, word: str) -> None:
        """Wait until a task is, on both sides, where its word brings it."""
        for side in self.sides:
            deadline = time.monotonic() + SETTLED_S
            while (found := side.ask("JSONRPC", "GetTask", {"id": task}))["status"]["state"] != (
                f"TASK_STATE_{ENDS[word]}"
            ):
                assert time.monotonic() < deadline, found
        if word == "work":
            self.running.add(task)

    @rule(target=tasks, word=WORDS, binding=BINDING, length=LENGTH, context=st.sampled_from([None, "a", "b"]))
    def send(self, word: str, binding: str, length: int | None, context: str | None) -> Any:
        named = f"{self.name} {context}" if context else None
        configuration = _some(historyLength=length, returnImmediately=True if word == "work" else None)
        params = _some(message=self.message(word, contextId=named), configuration=configuration or None)
        if word != "work":
            answer = self.ask(binding, "SendMessage", params)
            return answer["task"]["id"] if "task" in answer else multiple()
        one, other = [side.ask(binding, "SendMessage", copy.deepcopy(params)) for side in self.sides]
        assert one["task"]["id"] == other["task"]["id"]  # how far it is depends on who is faster
        self.settled(one["task"]["id"], word)
        return one["task"]["id"]

    @rule(target=tasks, word=WORDS, binding=BINDING, length=LENGTH)
    def stream(self, word: str, binding: str, length: int | None) -> Any:
        params = _some(message=self.message(word), configuration=_some(historyLength=length) or None)
        frames = self.ask(binding, "SendStreamingMessage", params, {"work": 2, "authorize": 3}.get(word, 1000))
        if "task" not in frames[0]:
            return multiple()
        self.settled(frames[0]["task"]["id"], word)
        return frames[0]["task"]["id"]

    @rule(task=tasks, binding=BINDING, streaming=st.booleans(), length=LENGTH)
    def say_more(self, task: str, binding: str, streaming: bool, length: int | None) -> None:
        if task in self.running:
            return
        operation = "SendStreamingMessage" if streaming else "SendMessage"
        params = _some(
            message=self.message("more", taskId=task), configuration=_some(historyLength=length) or None
        )
        self.ask(binding, operation, params)

    @rule(task=tasks, binding=BINDING, length=LENGTH)
    def get(self, task: str, binding: str, length: int | None) -> None:
        self.ask(binding, "GetTask", _some(id=task, historyLength=length))

    @rule(
        binding=BINDING, context=st.sampled_from("ab"), size=st.sampled_from([None, 1, 2, 100]), length=LENGTH,
        state=st.sampled_from([None, *STATES]),
        artifacts=st.sampled_from([None, True, False]), onwards=st.booleans(),
    )  # fmt: skip
    def list_tasks(self, binding: str, context: str, onwards: bool, **given: Any) -> None:
        params = _some(
            contextId=f"{self.name} {context}", pageSize=given["size"], historyLength=given["length"],
            status=given["state"], includeArtifacts=given["artifacts"],
        )  # fmt: skip
        page = self.ask(binding, "ListTasks", params)
        while onwards and page["nextPageToken"]:
            page = self.ask(binding, "ListTasks", params | {"pageToken": "<token>"})

    @rule(task=tasks, binding=BINDING)
    def cancel(self, task: str, binding: str) -> None:
        self.ask(binding, "CancelTask", {"id": task})
        self.running.discard(task)

    @rule(task=tasks, binding=BINDING)
    def subscribe(self, task: str, binding: str) -> None:
        self.ask(binding, "SubscribeToTask", {"id": task}, frames_max=1)

    @rule(
        target=configs, task=tasks, binding=BINDING, name=st.sampled_from([None, "one", "two"]),
        token=st.sampled_from([None, "secret"]),
        proof=st.sampled_from([None, {"scheme": "Bearer", "credentials": "cre"}]),
    )  # fmt: skip
    def configure(self, task: str, binding: str, name: str | None, token: str | None, proof: Json | None) -> Any:
        params = _some(taskId=task, id=name, url=self.webhook, token=token, authentication=proof)
        kept = self.ask(binding, "CreateTaskPushNotificationConfig", params)
        return (task, kept["id"]) if isinstance(kept, dict) else multiple()

    @rule(config=configs, binding=BINDING)
    def read_config(self, config: tuple[str, str], binding: str) -> None:
        self.ask(binding, "GetTaskPushNotificationConfig", {"taskId": config[0], "id": config[1]})

    @rule(task=tasks, binding=BINDING)
    def list_configs(self, task: str, binding: str) -> None:
        self.ask(binding, "ListTaskPushNotificationConfigs", {"taskId": task})

    @rule(config=consumes(configs), binding=BINDING)
    def delete_config(self, config: tuple[str, str], binding: str) -> None:
        self.ask(binding, "DeleteTaskPushNotificationConfig", {"taskId": config[0], "id": config[1]})

    @rule(task=tasks, binding=BINDING, data=st.data())
    def say_nonsense(self, task: str, binding: str, data: st.DataObject) -> None:
        """A proper request with one odd member somewhere."""
        operation, params = data.draw(st.sampled_from(self.proper(task)))
        place = data.draw(st.sampled_from(list(places(params))))
        value = data.draw(ODD)
        if binding != "JSONRPC" and place in (("id",), ("taskId",)) and not re.fullmatch("[a-z1]+", str(value)):
            return  # it stands in the path, which would be another one
        params = replaced(params, place, value)
        if not (operation == "SendMessage" and is_guessed_at(params)):  # its task would have no journal
            self.ask(binding, operation, params, frames_max=1)

    def proper(self, task: str) -> list[tuple[str, Json]]:
        """Requests, one for each operation, with all their members."""
        configuration = {"historyLength": 1, "acceptedOutputModes": ["text/plain"], "returnImmediately": False}
        more = {"contextId": f"{self.name} a", "metadata": {"a": 1}, "extensions": [], "referenceTaskIds": [task]}
        send = {"message": self.message("reply", **more), "configuration": configuration, "metadata": {}}
        listing = {"contextId": f"{self.name} a", "pageSize": 3, "status": "TASK_STATE_COMPLETED"}
        return [
            ("SendMessage", send),
            ("GetTask", {"id": task, "historyLength": 1}),
            ("ListTasks", listing | {"statusTimestampAfter": "2026-01-01T00:00:00Z", "includeArtifacts": True}),
            ("GetTaskPushNotificationConfig", {"taskId": task, "id": "one"}),
            ("ListTaskPushNotificationConfigs", {"taskId": task}),
        ]

    def teardown(self) -> None:
        for task in self.running:
            for side in self.sides:
                side.ask("JSONRPC", "CancelTask", {"id": task})


def bindings_at(url: str, web: httpx.Client) -> dict[str, Binding]:
    """Return a binding for each interface in the card at this URL."""
    card = web.get(url + CARD_PATH).raise_for_status().json()
    places = {each["protocolBinding"]: each["url"] for each in card["supportedInterfaces"]}
    return {name: Binding(name, place, web, ours=True) for name, place in places.items()}


def places(value: Any, place: tuple[str | int, ...] = ()) -> Any:
    """Where something stands in a JSON value, from outside in."""
    inner = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for name, each in inner:
        yield (*place, name)
        yield from places(each, (*place, name))


def replaced(value: Any, place: tuple[str | int, ...], odd: Any) -> Any:
    """The same with something else at a place."""
    changed = copy.deepcopy(value)
    holder = changed
    for each in place[:-1]:
        holder = holder[each]
    holder[place[-1]] = odd
    return changed
