"""A fake model that speaks the APIs of Anthropic, OpenAI (Chat Completions and Responses) and Gemini."""

import json
from typing import NamedTuple

from sidecar.base.util.encoding import decoded
from tests.published.servers import Shop


class Answer(NamedTuple):
    """What the model says: a text, and the name and arguments of a tool, if it calls one."""

    id: str
    text: str
    tool: str = ""
    arguments: object = None


class Model(Shop):
    """Answers with ``server.reply(request, results)``, where ``results`` are the tools' results so far.

    ``server.seen`` gets the path, the body and the headers of each request.
    """

    def do_POST(self):
        request = json.loads(decoded(self.body(), self.headers.get("Content-Encoding", ""), 1 << 30))
        self.server.seen.append([self.path, request, dict(self.headers)])
        api = next(each for name, each in APIS.items() if name in self.path)
        written = api(self.reply(request))
        if api is _chat and request.get("stream"):
            written = _chunks(written)
        self.send(written)

    def reply(self, request):
        return self.server.reply(request, [*results_in(request)])

    def send(self, written):
        body = (json.dumps(written) if isinstance(written, dict) else "".join(written)).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json" if isinstance(written, dict) else "text/event-stream")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        self.answer(404)


def results_in(value):
    """Yields each tool result in a request, as JSON text."""
    if isinstance(value, list):
        for each in value:
            yield from results_in(each)
    elif isinstance(value, dict):
        is_result = value.get("role") == "tool" or str(value.get("type")).endswith(("tool_result", "call_output"))
        is_result |= value.get("role") == "user" and str(value.get("content")).startswith("<returncode>")
        yield from (
            [json.dumps(value)] if is_result or "functionResponse" in value else results_in([*value.values()])
        )


def _event(kind, **rest):
    return f"event: {kind}\ndata: {json.dumps({'type': kind, **rest})}\n\n"


def _anthropic(answer):
    usage = {"input_tokens": 1, "output_tokens": 1}
    message = {"id": f"msg_{answer.id}", "type": "message", "role": "assistant", "model": "claude", "content": []}
    blocks = [({"type": "text", "text": ""}, {"type": "text_delta", "text": answer.text})]
    if answer.tool:
        block = {"type": "tool_use", "id": f"toolu_{answer.id}", "name": answer.tool, "input": {}}
        blocks.append((block, {"type": "input_json_delta", "partial_json": json.dumps(answer.arguments)}))
    yield _event("message_start", message={**message, "usage": usage})
    for index, (block, delta) in enumerate(blocks):
        yield _event("content_block_start", index=index, content_block=block)
        yield _event("content_block_delta", index=index, delta=delta)
        yield _event("content_block_stop", index=index)
    yield _event("message_delta", delta={"stop_reason": "tool_use" if answer.tool else "end_turn"}, usage=usage)
    yield _event("message_stop")


def _chat(answer):
    message = {"role": "assistant", "content": answer.text}
    if answer.tool:
        function = {"name": answer.tool, "arguments": json.dumps(answer.arguments)}
        message["tool_calls"] = [{"id": f"call_{answer.id}", "type": "function", "function": function}]
    choice = {"index": 0, "message": message, "finish_reason": "tool_calls" if answer.tool else "stop"}
    head = {"id": answer.id, "object": "chat.completion", "created": 0, "model": "gpt-4o"}
    return {**head, "choices": [choice], "usage": {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2}}


def _chunks(completion):
    (choice,) = completion["choices"]
    calls = [{"index": 0, **each} for each in choice["message"].pop("tool_calls", ())]
    deltas = [choice["message"], *({"tool_calls": [each]} for each in calls)]
    for each in (*({"delta": each} for each in deltas), {"delta": {}, "finish_reason": choice["finish_reason"]}):
        chunk = {**completion, "object": "chat.completion.chunk", "choices": [{"index": 0, **each}]}
        if each["delta"]:
            del chunk["usage"]
        yield f"data: {json.dumps(chunk)}\n\n"
    yield "data: [DONE]\n\n"


def _responses(answer):
    content = [{"type": "output_text", "text": answer.text}]
    items = [{"type": "message", "id": f"msg_{answer.id}", "role": "assistant", "content": content}]
    if answer.tool:
        call = {"type": "function_call", "id": f"fc_{answer.id}", "call_id": f"call_{answer.id}"}
        namespace, _, call["name"] = answer.tool.rpartition(".")
        call |= {"namespace": namespace} if namespace else {}
        if isinstance(answer.arguments, str):
            items.append({**call, "type": "custom_tool_call", "input": answer.arguments})
        else:
            items.append({**call, "arguments": json.dumps(answer.arguments)})
    response = {"id": f"resp_{answer.id}", "object": "response"}
    usage = {"input_tokens": 1, "output_tokens": 1, "total_tokens": 2}
    yield _event("response.created", response=response)
    yield _event("response.output_item.added", output_index=0, item={**items[0], "content": []})
    yield _event(
        "response.output_text.delta", output_index=0, content_index=0, item_id=items[0]["id"], delta=answer.text
    )
    for index, item in enumerate(items):
        yield _event("response.output_item.done", output_index=index, item=item)
    yield _event(
        "response.completed", response={**response, "status": "completed", "output": items, "usage": usage}
    )


def _gemini(answer):
    parts = [{"text": answer.text}]
    if answer.tool:
        parts.append({"functionCall": {"name": answer.tool, "args": answer.arguments}})
    candidate = {"content": {"role": "model", "parts": parts}, "finishReason": "STOP"}
    return {"candidates": [candidate], "responseId": answer.id}


APIS = {
    "/messages": _anthropic,
    "/chat/completions": _chat,
    "/responses": _responses,
    "/v1internal:generateContent": lambda answer: {"response": _gemini(answer), "traceId": answer.id},
    "/v1internal:streamGenerateContent": lambda answer: [
        f"data: {json.dumps({'response': _gemini(answer), 'traceId': answer.id})}\r\n\r\n"
    ],
    ":generateContent": _gemini,
    ":streamGenerateContent": lambda answer: [f"data: {json.dumps(_gemini(answer))}\r\n\r\n"],
}
"""By a part of the path. Each returns a JSON answer, or the events of a stream."""
