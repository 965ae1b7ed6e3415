"""The policy of ``dhp-sidecar test``: each step must have a recording, and nothing is sent."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from bridge.calls.identity.keys import Call, differences
from bridge.calls.services.apis import MODELS
from bridge.calls.stored.requests import Hide, StoredRequest, diff, hide_nothing
from bridge.forks.comparison import Tolerance
from bridge.jsontext import Json, object_at
from bridge.steps.history import History
from bridge.steps.kinds.catalog import rules_of
from bridge.steps.records import Recording

OWN_JOB: Final = "queues a job for a worker in the agent's own process, which a test cannot replay"
REVIEWED_JOB: Final = f"{OWN_JOB}. A kill after it needs a review, because that job may have died"
_COMPARED_MAX: Final = 64
_BELOW_MEMBER: Final = re.compile(r"^(\$\.\w+).*")
_ADDRESS: Final = frozenset({"(path)", "(query)"})


class Expected(NamedTuple):
    """A call of the exported task.

    Attributes:
        step: its name there.
        intent: the body of its first entry.
    """

    step: str
    intent: Json
    request: StoredRequest | None


class Match(NamedTuple):
    """The recording that answers a call of the test.

    Attributes:
        name: for people.
        status: if the export has no answer, the error with which the call failed. Release 0.3.0 stored no body.
        adopted: the recording's exported intent, if from now on it stands for this call as if the run had sent it.
    """

    recording: Recording
    name: str
    status: int = 0
    adopted: Json | None = None


@dataclass
class Comparison:
    """The calls of one test run.

    Attributes:
        expected: the calls that it has not made yet, by their numbers in the fork.
        statuses: the statuses with which calls have failed, by the same numbers.
        call_count: how many it has made.
        difference: a heading and the lines of a diff for the first difference; empty while there is none.
        ends: the client's address and the proxy's, if the call that is being matched is one of HTTP.
        downloads: by key, the answers to the harmless calls that a new process may make in any task.
        hide: leaves out of an exported request what is left out of a new one.
    """

    task: str
    expected: dict[int, Expected]
    statuses: Mapping[int, int]
    tolerance: Tolerance
    call_count: int = 0
    difference: list[str] = field(default_factory=list)
    ends: tuple[tuple[str, int], tuple[str, int]] | None = None
    downloads: Mapping[str, Json] = field(default_factory=dict)
    hide: Hide = field(default=hide_nothing, kw_only=True)
    _answering: int = field(default=0, kw_only=True)

    def note_difference(self, *lines: str) -> None:
        """Notes a difference, unless there is an earlier one."""
        self.difference = self.difference or [*lines]

    def is_killed(self, run: int) -> bool:  # noqa: ARG002
        """Returns whether the test has killed a run, so that its calls need no answer."""
        return False

    def awaits_steps(self, run: int) -> bool:
        """Returns whether a run that ends its task has yet to make some steps, or to get their answers."""
        return bool(self.expected or self._answering) and not (self.difference or self.is_killed(run))

    @contextmanager
    def answering(self, recording: Recording) -> Iterator[None]:
        """Counts a call while it is answered, unless the recorded run gave it up and so it gets no answer."""
        self._answering += (count := int(not recording.stalls))
        try:
            yield
        finally:
            self._answering -= count

    def note_made(self, recording: Recording) -> str:
        """Counts a recording's call as made, and returns its name."""
        expected = self.expected.pop(recording.call, None)
        self.call_count += expected is not None
        return f"{expected.step} ({recording.label})" if expected else recording.label

    def match(self, history: History, call: Call, path: str, sent: StoredRequest) -> Match | None:
        """Returns the recording for a call, or notes a difference.

        Args:
            history: the fork's recorded steps.
            call: the call.
            path: its path and query, as the agent sent them.
            sent: its request without credentials.
        """
        found = history.find(rules_of(call).describe(call)) or self._nearest(history, call, path, sent)
        if found is None:
            return None
        name = self.note_made(found)
        if history.may_replay(found):
            return Match(found, name)
        if (status := self.statuses.get(found.call, 0)) >= 400:
            return Match(found, name, status)
        self.note_difference(f"the export has no answer of {name}")
        return None

    def _nearest(self, history: History, call: Call, path: str, sent: StoredRequest) -> Recording | None:
        """Returns the recording that differs from a call only in what the test tolerates."""
        left = [(each.call, self.expected[each.call]) for each in self._candidates(history, call)]
        label = self.hide({"label": call.label})
        alike = [each for each in left if self.hide({"label": each[1].intent["label"]}) == label]
        first: list[str] = []
        for number, expected in (alike or left)[:_COMPARED_MAX]:
            paths, old, lines = differences(expected.intent["outline"], call), expected.request, list[str]()
            if old is not None:
                old = old.hidden(self.hide)
                was, now = (each if call.effect else each.steady(call.api) for each in (old, sent))
                lines = diff(was, self.tolerance.request(was, now, masked=call.api in MODELS))
            if old is not None and alike and not lines and self._explains(paths, old, sent, path):
                (recording := history.unused[number]).accept(rules_of(call).describe(call))
                recording.header_keys = None
                return recording
            heading = f"the agent's call differs from {expected.step} ({expected.intent['label']})"
            first = first or [heading, *(lines or (f"@ {each}" for each in paths))]
        extra = [f"the agent made a call that the task did not make: {call.label}", f"+ {sent.line}"]
        self.note_difference(*(first or [*extra, *(f"+ {each}" for each in sent.text.splitlines())]))
        return None

    def _candidates(self, history: History, call: Call) -> list[Recording]:
        """Returns the expected calls' unused recordings, the likeliest for a call first.

        Usually that is the next one. But an agent may ask a model for a title or a summary beside its main work,
        and such calls come in any order. A later call of the same loop must not pass for a closer one.
        """
        left = [history.unused[each] for each in self.expected if each in history.unused]
        alike = [each for each in left if each.label == call.label and call.api in MODELS][:_COMPARED_MAX]

        def distance(recording: Recording) -> tuple[int, bool, int]:
            paths = differences(self.expected[recording.call].intent["outline"], call)
            is_later = 0 < alike[0].answer_at < recording.call
            return len({_BELOW_MEMBER.sub(r"\1", each) for each in paths}), is_later, 0 if is_later else len(paths)

        ranked = {each.call: each for each in (*sorted(alike, key=distance), *left)}
        return [*ranked.values()]

    def _explains(self, paths: list[str], old: StoredRequest, sent: StoredRequest, path: str) -> bool:
        """Whether the stored requests show every place in which two calls differ. Redacted text shows nothing."""
        in_body = [each for each in paths if each.startswith("$")]
        in_address = not _ADDRESS.isdisjoint(paths)
        shows_address = old.line != sent.line or self.tolerance.is_fresh_in(path)
        shows_body = not (old.omitted or sent.omitted) and old.text != sent.text
        return (shows_address or not in_address) and (shows_body or not in_body)


def mcp_stand_in(body: object, listed: Json | None = None) -> Json | None:
    """Returns a stateless MCP server's answer to a message, or None for no answer. ``listed`` answers a list."""
    message = object_at(body)
    if "id" not in message or "method" not in message:
        return None
    opened: Json = {
        "protocolVersion": object_at(message, "params").get("protocolVersion"),
        "capabilities": {"tools": {}},
        "serverInfo": {"name": "dhp-sidecar test", "version": "0"},
    }
    result = {"initialize": opened, "ping": {}, "logging/setLevel": {}}.get(message["method"], listed)
    outcome = {"error": {"code": -32601, "message": "Method not found"}} if result is None else {"result": result}
    return {"jsonrpc": "2.0", "id": message["id"], **outcome}
