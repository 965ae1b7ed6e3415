"""The interface of release 0.2.0 to ``apis`` and ``answers``, kept for programs that import it."""

from __future__ import annotations

from collections.abc import Mapping

from bridge.calls.content import answers
from bridge.calls.content.answers import AnswerReader, request_ids, with_ids
from bridge.calls.content.usage import Usage
from bridge.calls.services.apis import MODELS, Api, classify, is_model_path

__all__ = [
    "MODELS", "Api", "StreamEnd", "Usage", "is_complete", "is_model_path", "recognize", "usage", "with_request_id",
    "without_ids",
]  # fmt: skip


def recognize(method: str, path: str, headers: Mapping[str, str], body: object) -> Api:
    """Returns the API of a request."""
    api = classify(method, "http://upstream" + path, headers, body).api
    return Api.GEMINI if api is Api.GEMINI_STREAM else api


def without_ids(api: Api, body: object) -> object:
    """Returns an MCP call's body without the members that differ each time it is made."""
    return answers.without_ids(body) if api is Api.MCP_CALL else body


class StreamEnd:
    """Finds the point from which a streamed answer is whole."""

    def __init__(self, api: Api) -> None:
        self._reader = AnswerReader(api, None, "text/event-stream")

    def feed(self, chunk: bytes) -> bool:
        """Takes the next chunk, and returns whether it or an earlier one reaches that point."""
        self._reader.feed(chunk)
        return self._reader.complete


def is_complete(api: Api, content_type: str, answer: bytes) -> bool:
    """Returns whether an answer that ended without a transport error is whole."""
    return AnswerReader.of_whole(api, None, content_type, answer).complete


def usage(api: Api, content_type: str, answer: bytes) -> Usage:
    """Returns the usage that an answer reports."""
    return AnswerReader.of_whole(api, None, content_type, answer).usage


def with_request_id(api: Api, body: object, content_type: str, answer: bytes) -> bytes:
    """Returns a recorded MCP result as the answer to the request ``body``."""
    return with_ids(api, (), request_ids(body), content_type, answer) if api is Api.MCP_CALL else answer
