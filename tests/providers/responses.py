"""OpenAI's Responses. Each call has one output, and a reasoning item comes with the item that followed it."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator

from tests.providers import chat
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
    arguments_of,
    digest,
    halves,
    new_id,
    text_of,
)

CALL_PREFIX = "call_"
error = chat.error


def read(request: Request) -> Transcript:
    functions = [tool for tool in request.body.get("tools") or [] if "name" in tool]
    transcript = Transcript(
        request.body.get("instructions") or "", {tool["name"]: tool.get("parameters") or {} for tool in functions}
    )
    items = _items(request)
    _check_items(request, items)
    unanswered: dict[str, Call] = {}
    for item in items:
        kind = item.get("type") or "message"
        if kind == "function_call":
            call = Call(item["name"], arguments_of(item["arguments"]), item["call_id"])
            if any(call.id == earlier.id for earlier in transcript.calls):
                raise Refusal(f"Duplicate function call found with call_id {call.id}.")
            unanswered[call.id] = call
            continues = transcript.messages and transcript.messages[-1].role == "assistant"
            message = transcript.messages.pop() if continues else Message("assistant")
            transcript.messages.append(Message("assistant", message.text, [*message.calls, call]))
        elif kind == "function_call_output":
            if item["call_id"] not in unanswered:
                raise Refusal(f"No tool call found for function call output with call_id {item['call_id']}.")
            transcript.add_result(unanswered.pop(item["call_id"]), text_of(item["output"]))
        elif kind == "message" and item["role"] in {"system", "developer"}:
            transcript.add_system(text_of(item["content"]))
        elif kind == "message":
            transcript.messages.append(Message(item["role"], text_of(item["content"])))
    if unanswered:
        raise Refusal(f"No tool output found for function call {next(iter(unanswered))}.")
    return transcript


def _items(request: Request) -> list[Json]:
    """Returns the whole conversation, with what the request only refers to."""
    given, previous = request.body.get("input") or [], request.body.get("previous_response_id")
    if previous and previous not in request.stored:
        raise Refusal(f"Previous response with id '{previous}' not found.")
    items = [*request.stored[previous]] if previous else []
    for item in [{"role": "user", "content": given}] if isinstance(given, str) else given:
        is_reference = item.get("type") == "item_reference" or item.keys() == {"id"}
        needs_store = is_reference or (item.get("type") == "reasoning" and not item.get("encrypted_content"))
        if needs_store and item["id"] not in request.stored:
            raise Refusal(f"Item with id '{item['id']}' not found.", 404)
        items.append(request.stored[item["id"]] if is_reference else item)
    return items


def _check_items(request: Request, items: list[Json]) -> None:
    seen = set()
    for item, following in zip(items, [*items[1:], {}], strict=False):
        name = item.get("id")
        if name and name in seen:
            raise Refusal(
                f"Duplicate item found with id {name}. Remove duplicate items from your input and try again."
            )
        seen.add(name)
        if item.get("type") != "reasoning":
            continue
        if (content := item.get("encrypted_content")) and content[32:] != digest(content[:32]):
            raise Refusal(f"The encrypted content for item {name} could not be verified.")
        is_output = following.get("type") == "function_call" or following.get("role") == "assistant"
        # Only of a stored item does the provider know which item followed it.
        expected = request.stored.get(f"after {name}")
        if not is_output or (expected and following.get("id") != expected):
            raise Refusal(f"Item '{name}' of type 'reasoning' was provided without its required following item.")


def answer(request: Request, reply: Reply) -> Json:
    output: list[Json] = []
    if request.reasoning:
        output.append({"id": new_id("rs_"), "type": "reasoning", "summary": []})
        if "reasoning.encrypted_content" in (request.body.get("include") or []):
            thought = digest(output[0]["id"])
            output[0]["encrypted_content"] = thought + digest(thought)
    if reply.text or not reply.calls:
        content = [{"type": "output_text", "text": reply.text, "annotations": [], "logprobs": []}]
        output.append(
            {
                "id": new_id("msg_"),
                "type": "message",
                "role": "assistant",
                "status": "completed",
                "content": content,
            }
        )
    output += [
        {
            "id": new_id("fc_"),
            "type": "function_call",
            "status": "completed",
            "call_id": call.id,
            "name": call.name,
            "arguments": json.dumps(call.arguments),
        }
        for call in reply.calls
    ]
    name = new_id("resp_")
    if request.body.get("store") is not False:
        request.stored.update({name: [*_items(request), *output]} | {item["id"]: item for item in output})
        if request.reasoning:
            request.stored[f"after {output[0]['id']}"] = output[1]["id"]
    return {
        "id": name,
        "object": "response",
        "created_at": int(time.time()),
        "model": request.model,
        "status": "completed",
        "error": None,
        "incomplete_details": None,
        "previous_response_id": request.body.get("previous_response_id"),
        "output": output,
        "parallel_tool_calls": True,
        "tool_choice": "auto",
        "tools": [],
        "usage": {
            "input_tokens": INPUT_TOKENS,
            "input_tokens_details": {"cached_tokens": 0},
            "output_tokens": OUTPUT_TOKENS,
            "output_tokens_details": {"reasoning_tokens": 0},
            "total_tokens": INPUT_TOKENS + OUTPUT_TOKENS,
        },
    }


def events(_request: Request, body: Json) -> Iterator[Json]:
    for number, (kind, members) in enumerate(_events(body)):
        yield {"type": f"response.{kind}", "sequence_number": number, **members}


def _events(body: Json) -> Iterator[tuple[str, Json]]:
    begun = {"response": body | {"status": "in_progress", "output": [], "usage": None}}
    yield "created", begun
    yield "in_progress", begun
    for index, item in enumerate(body["output"]):
        place = {"output_index": index, "item_id": item["id"]}
        empty = {
            "message": {"content": [], "status": "in_progress"},
            "function_call": {"arguments": "", "status": "in_progress"},
        }.get(item["type"], {})
        yield "output_item.added", {"output_index": index, "item": item | empty}
        if item["type"] == "message":
            (part,) = item["content"]
            place["content_index"] = 0
            yield "content_part.added", place | {"part": part | {"text": ""}}
            for piece in halves(part["text"]):
                yield "output_text.delta", place | {"delta": piece, "logprobs": []}
            yield "output_text.done", place | {"text": part["text"], "logprobs": []}
            yield "content_part.done", place | {"part": part}
        elif item["type"] == "function_call":
            for piece in halves(item["arguments"]):
                yield "function_call_arguments.delta", place | {"delta": piece}
            yield "function_call_arguments.done", place | {"name": item["name"], "arguments": item["arguments"]}
        yield "output_item.done", {"output_index": index, "item": item}
    yield "completed", {"response": body}
