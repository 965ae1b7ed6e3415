"""A client that follows an agent's card, in A2A 1.0 or 0.3 over JSON-RPC."""

import json
import re
import time
import uuid
from typing import NamedTuple
from urllib.parse import urlsplit

_METHODS = {"SendMessage": "message/send", "SendStreamingMessage": "message/stream", "GetTask": "tasks/get"}


class Turn(NamedTuple):
    """What a client has got for a message.

    Attributes:
        state: the last one, such as ``completed``; or ``message``, or ``error``.
        text: all that the agent has said.
    """

    task: str
    context: str
    state: str
    text: str


class Client:
    def __init__(self, served, card_path):
        self._web, card = served.web, served.web.get(served.url + card_path).json()
        first = next(iter(card.get("supportedInterfaces") or [card]))
        self._url = served.url + urlsplit(first["url"]).path
        self._is_old = not first.get("protocolVersion", "").startswith("1") or first is card
        self._streams = card.get("capabilities", {}).get("streaming")

    def _call(self, method, params):
        body = {"jsonrpc": "2.0", "id": "1", "method": _METHODS[method] if self._is_old else method}
        headers = {"A2A-Version": "0.3" if self._is_old else "1.0"}
        text = self._web.post(self._url, json={**body, "params": params}, headers=headers).text
        frames = [json.loads(each.strip()) for each in re.findall(r"^data:(.*)", text, re.MULTILINE) or [text]]
        return [each.get("result", each) for each in frames]

    def send(self, text, context):
        """Sends a message, and waits for the end of its turn."""
        message = {"role": "ROLE_USER", "parts": [{"text": text}]}
        if self._is_old:
            message = {"kind": "message", "role": "user", "parts": [{"kind": "text", "text": text}]}
        message |= {"messageId": str(uuid.uuid4()), "contextId": context}
        turn = _turn(self._call("SendStreamingMessage" if self._streams else "SendMessage", {"message": message}))
        while not self._streams and turn.state in ("submitted", "working"):
            time.sleep(0.05)
            turn = self.get(turn.task)
        return turn

    def get(self, task):
        return _turn(self._call("GetTask", {"id": task}))


def _turn(events):
    objects = [*_objects(events)]
    states = [each["state"].lower().removeprefix("task_state_") for each in objects if "state" in each]
    tasks = [each.get("taskId") or each.get("id") for each in objects if "status" in each]
    contexts = [each["contextId"] for each in objects if "contextId" in each]
    own = [each for each in objects if "user" not in str(each.get("role")).lower()]
    text = "".join(part.get("text") or json.dumps(part) for each in own for part in each.get("parts") or ())
    if "error" in events[-1] or not (states or text):
        states, text = ["error"], json.dumps(events[-1])
    return Turn(next(iter(tasks), ""), next(iter(contexts), ""), (states or ["message"])[-1], text)


def _objects(value):
    if isinstance(value, dict):
        yield value
        value = [each for name, each in value.items() if name not in ("metadata", "parts")]
    for each in value if isinstance(value, list) else ():
        yield from _objects(each)
