"""Reads answers: when one is whole, which usage it reports, and how it is given to another request.

Nothing here raises on malformed input.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from typing import Final, TypeGuard

from bridge import sse
from bridge.calls.content.streams import BROKEN, DONE, ArrayItems, AwsFrames, Lines, decoded
from bridge.calls.content.usage import METRICS, Usage, UsageReader
from bridge.calls.services.apis import MODELS, Api
from bridge.calls.services.children import Progress, result_of
from bridge.errors import MalformedJson
from bridge.jsontext import Json, object_at, write

_PARSED: Final = MODELS | {Api.MCP_CALL, Api.A2A_MESSAGE}
_MAY_REPORT: Final = re.compile(rb"oken|OKEN|eval_count|providerMetadata")
_LINE_TYPES: Final = ("text/event-stream", "ndjson", "jsonl", "stream+json")
_FAILURES: Final = ("error", "response.failed")
_LAST_EVENTS: Final = ("message_stop", "response.completed", "response.incomplete", "message-end")
_FIRST_EVENTS: Final = ("message_start", "response.created", "message-start")
_MEMBERS_BEFORE_END: Final = frozenset({"choices", "candidates", "done", "messageStart", "contentBlockDelta"})


class AnswerReader:
    """Follows one answer as its decoded bytes arrive.

    Args:
        api: the request's API.
        request_body: the parsed request, which says how many choices to expect.
        meter: reads the usage, if the request is no known model call and its answer may report one.

    Attributes:
        streams: the agent may act on parts of the answer before its end.
        final: the protocol's last marker has come, so nothing after it matters.
        result: the JSON-RPC response to an MCP call.
        questions: the ``question_id`` of each request that the MCP server has sent, such as an elicitation.
        meter: reads the usage that the answer reports.
        child: the newest id and state of the task that an A2A answer is about.
    """

    def __init__(
        self, api: Api, request_body: object, content_type: str, meter: UsageReader | None = None
    ) -> None:
        self._api, self._content_type, self._is_metered = api, content_type.lower(), meter is not None
        self._ids, self._choices = request_ids(request_body), _choices_requested(object_at(request_body))
        self._parser = _parser(api, self._content_type)
        self.streams = self._parser is not None
        self.final, self.questions = False, set[str]()
        self.result: Json | None = None
        self.child = Progress()
        self.meter = meter or UsageReader()
        self._chunks: list[bytes] = []
        self._stopped: set[int] = set()
        self._whole = self._failed = False
        self._has_marker = api is Api.MCP_CALL or (self.streams and api in MODELS and api is not Api.MODEL)

    @classmethod
    def of_whole(cls, api: Api, request_body: object, content_type: str, answer: bytes) -> AnswerReader:
        """Returns a reader that has read an answer to its end."""
        reader = cls(api, request_body, content_type)
        reader.feed(answer)
        reader.finish()
        return reader

    @property
    def complete(self) -> bool:
        """Whether the bytes so far are a whole answer that may be replayed."""
        is_open = isinstance(self._parser, ArrayItems) and not self._parser.closed
        return self._whole and not self._failed and not is_open

    @property
    def usage(self) -> Usage:
        """The usage reported so far; zeros if there is none."""
        return self.meter.usage

    @property
    def last_event_id(self) -> str:
        """The id of the last whole server-sent event, or ""."""
        return self._parser.last_event_id if isinstance(self._parser, Lines) else ""

    def feed(self, chunk: bytes) -> None:
        """Takes the next bytes of the answer."""
        if self._parser is None:
            if self._api in _PARSED or self._is_metered:
                self._chunks.append(chunk)
        elif not self.final:
            self._read(self._parser.feed(chunk))
            self.final |= isinstance(self._parser, ArrayItems) and self._parser.closed

    def finish(self) -> None:
        """Notes that the body has ended without a transport error."""
        if self._parser is not None:
            self._read(self._parser.finish())
        elif self._api in _PARSED:
            text, self._chunks = b"".join(self._chunks), []
            value = decoded(text)
            self._failed |= value is None and ("json" in self._content_type or not text)
            self._read(map(object_at, value if isinstance(value, list) else [value]))
        else:
            text, self._chunks = b"".join(self._chunks), []
            self.meter.read(decoded(text) if _MAY_REPORT.search(text) else None)
        self._whole |= not self._has_marker

    def resume(self) -> None:
        """Prepares for the stream that continues this one after ``last_event_id``. Half an event is dropped."""
        self._parser, self.streams = Lines(self.last_event_id), True

    def _read(self, events: Iterable[Json]) -> None:
        for event in events:
            if not event or self.final:
                continue
            if self._api is Api.MCP_CALL:
                self._read_mcp(event)
            elif self._api is Api.A2A_MESSAGE:
                self._read_a2a(event)
            elif self._api in MODELS:
                self._read_model(event)
            else:
                self._failed |= isinstance(self._parser, AwsFrames) and event is BROKEN
                if self._is_metered:
                    self.meter.read(event)

    def _read_mcp(self, event: Json) -> None:
        note_questions(self.questions, [event])
        # A server that could not read the request answers with the id null.
        if _is_response(event) and (not self._ids or str(event["id"]) in (str(self._ids[0]), "None")):
            self.result, self._whole, self.final = event, True, True

    def _read_a2a(self, event: Json) -> None:
        new = Progress.of(event)
        self.child = Progress(*(value or old for value, old in zip(new, self.child, strict=True)))
        self._failed |= self.streams and "error" in event and bool(self.child.task)  # the child may be at work
        # The Task that opens the stream of an answer may still show the question.
        needs_input = new.state == "input_required" and "taskId" in result_of(event)
        self._whole |= self.streams and (needs_input or (new.has_ended and bool(new.task)))

    def _read_model(self, event: Json) -> None:
        if self._api in (Api.GEMINI, Api.GEMINI_STREAM):
            event = object_at(event, "response") or event  # Code Assist nests it
        self.meter.read(event)
        kind = event.get("type")
        self._failed |= bool(event.get("error")) or kind in _FAILURES
        if not self.streams:
            return
        self._has_marker |= kind in _FIRST_EVENTS or not _MEMBERS_BEFORE_END.isdisjoint(event)
        choices = event.get("choices") or event.get("candidates")
        for position, choice in enumerate(map(object_at, choices) if isinstance(choices, list) else ()):
            if reason := choice.get("finish_reason") or choice.get("finishReason"):
                self._failed |= reason == "error"
                self._stopped.add(index if isinstance(index := choice.get("index"), int) else position)
        if event is DONE and self._api in (Api.ANTHROPIC, Api.OPENAI_RESPONSES):
            return  # a gateway's addition, which does not replace the API's own last event
        self.final = (
            kind in _LAST_EVENTS
            or event.get("done") is True
            or METRICS in event
            or (isinstance(self._parser, AwsFrames) and "metadata" in event and self._whole)
        )
        self._whole |= (
            self.final
            or len(self._stopped) >= self._choices
            or "messageStop" in event
            or "blockReason" in object_at(event, "promptFeedback")
        )


def _parser(api: Api, content_type: str) -> Lines | ArrayItems | AwsFrames | None:
    if "amazon.eventstream" in content_type:
        return AwsFrames()
    if any(each in content_type for each in _LINE_TYPES):
        return Lines()
    return ArrayItems() if api is Api.GEMINI_STREAM else None


def _choices_requested(request: Json) -> int:
    request = object_at(request, "request") or request
    config = object_at(request, "generationConfig") or object_at(request, "generation_config")
    requested = request.get("n") or config.get("candidateCount") or config.get("candidate_count")
    each = int(found[1]) if (found := re.fullmatch(r"([1-9][0-9]{0,5})(\.0)?", str(requested))) else 1
    prompts = request.get("prompt")  # Completions takes several, each a text or a list of tokens
    several = isinstance(prompts, list) and prompts and not isinstance(prompts[0], int)
    return each * len(request["prompt"]) if several else each


# -----------------------------------------------------------------------------------------------------------------
# JSON-RPC ids, which a client makes for each request and checks in the answer.


def question_id(event: Json) -> str:
    """Returns the ``repr`` of a message's id if its MCP server waits for the client's answer to it, or else ""."""
    return repr(event["id"]) if _is_request(event) and "id" in event and event["method"] != "ping" else ""


def note_questions(questions: set[str], events: Iterable[Json]) -> None:
    """Adds the ``question_id`` of an MCP server's requests to a set, and removes those that it cancels."""
    for event in events:
        questions.update(filter(None, [question_id(event)]))
        if event.get("method") == "notifications/cancelled":
            questions.discard(repr(object_at(event, "params").get("requestId")))


_MCP_METHODS = re.compile(r"(tools|tasks|resources|prompts)/.+")


def request_ids(body: object) -> list[object]:
    """Returns the ids of a JSON-RPC request or batch, in order."""
    messages = body if isinstance(body, list) else [body]
    return [each["id"] for each in messages if _is_request(each) and "id" in each]


def without_ids(body: object) -> object:
    """Returns a request's body without its JSON-RPC ids and MCP's ``_meta``, which differ between runs."""
    return [*map(_without_id, body)] if isinstance(body, list) else _without_id(body)


def _without_id(message: object) -> object:
    if not _is_request(message):
        return message
    rest: Json = {name: value for name, value in message.items() if name != "id"}
    if _MCP_METHODS.fullmatch(message["method"]) and "_meta" in object_at(message, "params"):
        rest["params"] = {name: value for name, value in message["params"].items() if name != "_meta"}
    return rest


def with_ids(
    api: Api, old_ids: Sequence[object], new_ids: Sequence[object], content_type: str, answer: bytes
) -> bytes:
    """Returns a recorded answer as the answer to a request with other JSON-RPC ids.

    Of an MCP stream only the result is kept: its progress reports, questions and event ids belong to the old
    request and its session.

    Args:
        api: the request's API.
        old_ids: the recorded request's ids; empty if they are not known.
        new_ids: the new request's ids.
        content_type: the answer's content type.
        answer: the recorded body.
    """
    is_stream = "text/event-stream" in content_type.lower()
    if (
        api is Api.MCP_CALL
        and is_stream
        and (result := AnswerReader.of_whole(api, None, content_type, answer).result)
    ):
        return b"event: message\ndata: %b\n\n" % _encoded(result | {"id": next(iter(new_ids), None)})
    if not new_ids or [*map(_encoded, old_ids)] == [*map(_encoded, new_ids)]:
        return answer
    if not is_stream:
        return _renumbered(answer, old_ids, new_ids)
    return b"".join(_renumbered_frame(frame, old_ids, new_ids).raw for frame in sse.split(answer))


def _renumbered_frame(frame: sse.Frame, old_ids: Sequence[object], new_ids: Sequence[object]) -> sse.Frame:
    changed = _renumbered(data := frame.data, old_ids, new_ids)
    return frame if changed == data else frame.with_data(changed)


def _renumbered(text: bytes, old_ids: Sequence[object], new_ids: Sequence[object]) -> bytes:
    unused: dict[bytes, list[object]] = {}
    for old, new in reversed([*zip(old_ids, new_ids, strict=False)]):
        unused.setdefault(_encoded(old), []).append(new)
    value, changed = decoded(text), False
    for response in filter(_is_response, map(object_at, value if isinstance(value, list) else [value])):
        old = _encoded(response["id"])
        if len(new_ids) == 1 or unused.get(old):
            response["id"] = new_ids[0] if len(new_ids) == 1 else unused[old].pop()
            changed |= _encoded(response["id"]) != old
    return _encoded(value) if changed else text


def _is_request(message: object) -> TypeGuard[Json]:
    return isinstance(message, dict) and "jsonrpc" in message and isinstance(message.get("method"), str)


def _is_response(message: Json) -> bool:
    return "id" in message and ("result" in message or "error" in message)


def _encoded(value: object) -> bytes:
    try:
        return write(value)
    except MalformedJson:  # a lone surrogate
        return json.dumps(value).encode()


def operator_answer(api: Api, result: object) -> Json:
    """Returns the ``answer`` body that stands for the result which an operator gave with ``--done``."""
    if api is Api.MCP_CALL:
        tool_result = object_at(result)
        if not isinstance(tool_result.get("content"), list):
            text = result if isinstance(result, str) else "done" if result is None else write(result).decode()
            structured = result if isinstance(result, dict) else {"result": text if result is None else result}
            tool_result = {"content": [{"type": "text", "text": text}], "structuredContent": structured}
        # Revision 2026-07-28 requires `resultType`, and the earlier ones allow members that they do not know.
        result = {"jsonrpc": "2.0", "id": None, "result": {"resultType": "complete"} | tool_result}
    text = write({} if result is None else result).decode()
    return {"status": 200, "headers": [["content-type", "application/json"]], "text": text}
