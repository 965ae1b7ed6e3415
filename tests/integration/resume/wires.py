"""The five APIs as an application without an SDK speaks them. Each keeps the provider's own items."""

import json
import struct
import urllib.request

SCHEMA = {"type": "object", "properties": {"what": {"type": "string"}}}


def post(url, body, headers=()):
    request = urllib.request.Request(
        url, json.dumps(body).encode(), {"Content-Type": "application/json", **dict(headers)}
    )
    with urllib.request.urlopen(request) as response:
        return response.read()


def events(content):
    lines = (line[5:].strip() for line in content.decode().splitlines() if line.startswith("data:"))
    return [json.loads(line) for line in lines if line != "[DONE]"]


class Chat:
    """``ask`` returns the answer's items, its text and its calls, each an id, a name and arguments."""

    def user(self, text):
        return {"role": "user", "content": text}

    def results(self, results):
        return [{"role": "tool", "tool_call_id": call[0], "content": text} for call, text in results]

    def ask(self, url, system, tools, items, *, model, stream):
        body = {"model": model, "messages": [{"role": "system", "content": system}, *items], "stream": stream}
        offered = [{"type": "function", "function": {"name": name, "parameters": SCHEMA}} for name in tools]
        content = post(f"{url}/v1/chat/completions", body | ({"tools": offered} if tools else {}))
        message = self.joined(events(content)) if stream else json.loads(content)["choices"][0]["message"]
        functions = [(call["id"], call["function"]) for call in message.get("tool_calls") or ()]
        calls = [(name, function["name"], json.loads(function["arguments"])) for name, function in functions]
        return [message], message.get("content") or "", calls

    def joined(self, chunks):
        text, calls = "", {}
        for delta in (choice["delta"] for chunk in chunks for choice in chunk["choices"]):
            text += delta.get("content") or ""
            for piece in delta.get("tool_calls") or ():
                empty = {"id": piece.get("id"), "type": "function", "function": {"name": "", "arguments": ""}}
                for name, value in piece["function"].items():
                    calls.setdefault(piece["index"], empty)["function"][name] += value
        return {"role": "assistant", "content": text} | ({"tool_calls": [*calls.values()]} if calls else {})


class Responses(Chat):
    def results(self, results):
        return [{"type": "function_call_output", "call_id": call[0], "output": text} for call, text in results]

    def ask(self, url, system, tools, items, *, model, stream):
        offered = [{"type": "function", "name": name, "parameters": SCHEMA} for name in tools]
        body = {"model": model, "instructions": system, "tools": offered, "stream": stream}
        content = post(f"{url}/v1/responses", body | self.state(items))
        self.response = events(content)[-1]["response"] if stream else json.loads(content)
        output = self.response["output"]
        text = "".join(part["text"] for item in output if item["type"] == "message" for part in item["content"])
        functions = [item for item in output if item["type"] == "function_call"]
        return output, text, [(item["call_id"], item["name"], json.loads(item["arguments"])) for item in functions]

    def state(self, items):
        return {"input": items}


class StoredResponses(Responses):
    """Leaves the conversation at the provider."""

    def ask(self, *arguments, **options):
        _, text, calls = super().ask(*arguments, **options)
        return [{"response": self.response["id"]}], text, calls

    def state(self, items):
        last = max((at for at, item in enumerate(items) if "response" in item), default=-1)
        return {"input": items[last + 1 :]} | (
            {"previous_response_id": items[last]["response"]} if last > 0 else {}
        )


class Anthropic(Chat):
    def results(self, results):
        blocks = [{"type": "tool_result", "tool_use_id": call[0], "content": text} for call, text in results]
        return [{"role": "user", "content": blocks}]

    def ask(self, url, system, tools, items, *, model, stream):
        offered = [{"name": name, "input_schema": SCHEMA} for name in tools]
        items = json.loads(json.dumps(items))
        for item in [item for item in items if item["role"] == "user" and isinstance(item["content"], list)][-4:]:
            item["content"][0]["cache_control"] = {"type": "ephemeral"}
        body = {"model": model, "max_tokens": 99, "system": system, "tools": offered, "messages": items}
        content = post(f"{url}/v1/messages", body | {"stream": stream}, {"anthropic-version": "2023-06-01"})
        blocks = self.joined(events(content)) if stream else json.loads(content)["content"]
        calls = [(block["id"], block["name"], block["input"]) for block in blocks if block["type"] == "tool_use"]
        return [{"role": "assistant", "content": blocks}], "".join(b.get("text", "") for b in blocks), calls

    def joined(self, events):
        blocks = [event["content_block"] for event in events if "content_block" in event]
        for event in (event for event in events if event["type"] == "content_block_delta"):
            for name, value in event["delta"].items():
                if name != "type":
                    blocks[event["index"]][name] = blocks[event["index"]].get(name, "") + value
        for block in (block for block in blocks if "partial_json" in block):
            block["input"] = json.loads(block.pop("partial_json"))
        return blocks


class Gemini:
    def user(self, text):
        return {"role": "user", "parts": [{"text": text}]}

    def results(self, results):
        parts = [{"functionResponse": {"name": call[1], "response": {"output": text}}} for call, text in results]
        return [{"role": "user", "parts": parts}]

    def ask(self, url, system, tools, items, *, model, stream):
        offered = [{"functionDeclarations": [{"name": name, "parameters": SCHEMA} for name in tools]}]
        body = {"systemInstruction": {"parts": [{"text": system}]}, "tools": offered, "contents": items}
        operation = "streamGenerateContent?alt=sse" if stream else "generateContent"
        content = post(f"{url}/v1beta/models/{model}:{operation}", body)
        chunks = events(content) if stream else [json.loads(content)]
        parts = [part for chunk in chunks for part in chunk["candidates"][0]["content"]["parts"]]
        text = "".join(part.get("text", "") for part in parts if not part.get("thought"))
        functions = [part["functionCall"] for part in parts if "functionCall" in part]
        return [{"role": "model", "parts": parts}], text, [("", call["name"], call["args"]) for call in functions]


class Converse:
    headers = (("Authorization", "Bearer a-key-for-bedrock"),)

    def user(self, text):
        return {"role": "user", "content": [{"text": text}]}

    def results(self, results):
        blocks = [{"toolResult": {"toolUseId": call[0], "content": [{"text": text}]}} for call, text in results]
        return [{"role": "user", "content": blocks}]

    def ask(self, url, system, tools, items, *, model, stream):
        offered = [{"toolSpec": {"name": name, "inputSchema": {"json": SCHEMA}}} for name in tools]
        body = {"system": [{"text": system}], "toolConfig": {"tools": offered}, "messages": items}
        content = self.post(f"{url}/model/{model}/converse{'-stream' * stream}", body)
        blocks = self.joined(content) if stream else json.loads(content)["output"]["message"]["content"]
        uses = [block["toolUse"] for block in blocks if "toolUse" in block]
        calls = [(use["toolUseId"], use["name"], use["input"]) for use in uses]
        return [{"role": "assistant", "content": blocks}], "".join(b.get("text", "") for b in blocks), calls

    def post(self, url, body):
        return post(url, body, self.headers)

    def joined(self, content):
        blocks = {}
        while content:
            length, headers = struct.unpack_from(">II", content)
            event, content = json.loads(content[12 + headers : length - 4]), content[length:]
            for kind, piece in (event.get("start") or event.get("delta") or {}).items():
                block = blocks.setdefault(event["contentBlockIndex"], {kind: "" if kind == "text" else {}})
                if kind == "text":
                    block[kind] += piece
                else:
                    block[kind] |= {name: block[kind].get(name, "") + value for name, value in piece.items()}
        for block in blocks.values():
            if "toolUse" in block:
                block["toolUse"]["input"] = json.loads(block["toolUse"]["input"])
            elif "reasoningContent" in block:
                block["reasoningContent"] = {"reasoningText": block["reasoningContent"]}
        return [*blocks.values()]


WIRES = {
    "chat": Chat, "responses": Responses, "stored": StoredResponses, "anthropic": Anthropic, "gemini": Gemini,
    "converse": Converse,
}  # fmt: skip
