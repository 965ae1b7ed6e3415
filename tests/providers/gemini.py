"""Gemini's generateContent. Each call has one response, and in the current turn a step's first call is signed."""

from __future__ import annotations

import json
from base64 import urlsafe_b64decode
from collections.abc import Iterator
from typing import Any

from tests.providers.transcript import (
    INPUT_TOKENS,
    OUTPUT_TOKENS,
    Call,
    Json,
    Message,
    Refusal,
    Reply,
    Request,
    Transcript,
    digest,
    halves,
    new_id,
    text_of,
)

CALL_PREFIX = "fc-"
PLACEHOLDERS = ("skip_thought_signature_validator", "context_engineering_is_the_way_to_go")
"""The documented signatures for calls that the model did not make."""
UNPAIRED = (
    "Please ensure that the number of function response parts is equal to the number of function call parts of "
    "the function call turn."
)


def _member(holder: Json, name: str) -> Any:
    """Returns a member by its name in camel case, or in snake case as the API also accepts."""
    return holder.get(name) or holder.get("".join(f"_{char.lower()}" if char.isupper() else char for char in name))


def _listed(value: Any) -> list[Json]:
    return [value] if isinstance(value, dict) else value or []


def read(request: Request) -> Transcript:
    body = request.body
    transcript = Transcript(text_of(_listed((_member(body, "systemInstruction") or {}).get("parts"))))
    transcript.tools = _tools(body)
    unanswered: list[Call] = []
    unsigned: list[str] = []
    for content in _listed(body["contents"]):
        parts = _listed(content.get("parts"))
        responses = [response for part in parts if (response := _member(part, "functionResponse"))]
        if responses and not unanswered:
            raise Refusal(
                "Please ensure that function response turn comes immediately after a function call turn."
            )
        if len(responses) != len(unanswered):
            raise Refusal(UNPAIRED)
        for response in responses:
            call = _answered(unanswered, response)
            unanswered.remove(call)
            transcript.add_result(call, _result_text(response.get("response") or {}))
        calling = [part for part in parts if _member(part, "functionCall")]
        for part in calling:
            function = _member(part, "functionCall")
            call = Call(function["name"], function.get("args") or {}, function.get("id") or "")
            if call.id and any(call.id == earlier.id for earlier in [*transcript.calls, *unanswered]):
                raise Refusal(f"Duplicate function call id: {call.id}.")
            unanswered.append(call)
        if calling and request.reasoning and not _is_signed(calling[0]):
            unsigned.append(unanswered[0].name)
        role = "assistant" if content.get("role") == "model" else "user"
        if role == "user" and not responses:
            unsigned.clear()  # a new turn begins
        if text_of(parts) or not responses:
            transcript.messages.append(Message(role, text_of(parts), [*unanswered]))
    if unanswered:
        raise Refusal(UNPAIRED)
    if unsigned:
        raise Refusal(
            "Function call is missing a thought_signature in functionCall parts. This is required for tools to "
            f"work correctly. Additional data, function call `default_api:{unsigned[0]}`."
        )
    return transcript


def _tools(body: Json) -> dict[str, Json]:
    return {
        function["name"]: _member(function, "parametersJsonSchema") or function.get("parameters", {})
        for tool in _listed(body.get("tools"))
        for function in _member(tool, "functionDeclarations") or []
    }


def _answered(unanswered: list[Call], response: Json) -> Call:
    """Returns the call of a response. Ids are optional on both."""
    for call in unanswered:
        if call.name == response["name"] and (not call.id or response.get("id") in {None, "", call.id}):
            return call
    raise Refusal(UNPAIRED)


def _result_text(response: Json) -> str:
    """Returns a result without the object that clients must wrap around a text."""
    texts = [value for name, value in response.items() if name != "name"]
    return texts[0] if len(texts) == 1 and isinstance(texts[0], str) else json.dumps(response)


def _is_signed(part: Json) -> bool:
    signature = _member(part, "thoughtSignature")
    if not signature:
        return False
    is_placeholder = (
        signature in PLACEHOLDERS or urlsafe_b64decode(signature + "==").decode("latin-1") in PLACEHOLDERS
    )
    if not is_placeholder and signature[32:] != digest(signature[:32]):
        raise Refusal("Corrupted thought signature.")
    return True


def answer(request: Request, reply: Reply) -> Json:
    calls: list[Json] = [
        {"functionCall": {"id": call.id, "name": call.name, "args": call.arguments}} for call in reply.calls
    ]
    if calls and request.reasoning:
        thought = digest(new_id(""))
        calls[0]["thoughtSignature"] = thought + digest(thought)
    parts = [{"text": reply.text}, *calls] if reply.text or not calls else calls
    return {
        "candidates": [{"index": 0, "content": {"role": "model", "parts": parts}, "finishReason": "STOP"}],
        "usageMetadata": {
            "promptTokenCount": INPUT_TOKENS,
            "candidatesTokenCount": OUTPUT_TOKENS,
            "totalTokenCount": INPUT_TOKENS + OUTPUT_TOKENS,
        },
        "modelVersion": request.model,
        "responseId": new_id(""),
    }


def events(_request: Request, body: Json) -> Iterator[Json]:
    (candidate,) = body["candidates"]
    parts = candidate["content"]["parts"]
    calls = [part for part in parts if "functionCall" in part]
    chunks = [[{"text": piece}] for piece in halves(text_of(parts))] + ([calls] if calls else [])
    *first, last = chunks or [parts]
    for chunk in first:
        yield body | {"candidates": [{"index": 0, "content": {"role": "model", "parts": chunk}}]}
    yield body | {"candidates": [candidate | {"content": {"role": "model", "parts": last}}]}


def error(refusal: Refusal) -> Json:
    status = {400: "INVALID_ARGUMENT", 404: "NOT_FOUND", 429: "RESOURCE_EXHAUSTED"}.get(refusal.status, "INTERNAL")
    return {"error": {"code": refusal.status, "message": refusal.message, "status": status}}
