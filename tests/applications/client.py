"""An A2A client for applications whose cards and messages depart from the specification."""

import json
import re
import time
import uuid
from typing import NamedTuple

OLD_METHODS = {"SendMessage": "message/send", "SendStreamingMessage": "message/stream", "GetTask": "tasks/get"}
POLL_S = 0.1


class Turn(NamedTuple):
    """How a message ended.

    Attributes:
        state: the task's last one, such as ``completed``; or ``message``, or ``error``.
        text: all that the agent has said, or the error.
    """

    state: str
    text: str
    task: str = ""
    context: str = ""


class Client:
    """Sends the same requests to an application and to its sidecar."""

    def __init__(self, application, served):
        self._application, self._web, self._url = application, served.web, served.url + application.rpc
        self._is_old = application.protocol == "0.3"

    def send(self, text, context):
        """Sends a message, and waits for the end of its turn."""
        if self._is_old:
            message = {"kind": "message", "role": "user", "parts": [{"kind": "text", "text": text}]}
        else:
            message = {"role": "ROLE_USER", "parts": [{"text": text}]}
        message |= {"messageId": str(uuid.uuid4()), "contextId": context}
        method = "SendStreamingMessage" if self._application.streams else "SendMessage"
        turn = self._call(method, self._application.params(message))
        while turn.state in ("submitted", "working"):
            time.sleep(POLL_S)
            turn = self._call("GetTask", self._application.task_params(turn.task))
        return turn

    def _call(self, method, params):
        method = OLD_METHODS[method] if self._is_old else method
        request = {"jsonrpc": "2.0", "id": str(uuid.uuid4()), "method": method, "params": params}
        headers = {"A2A-Version": self._application.protocol}
        response = self._web.post(self._url, json=request, headers=headers)
        if response.is_error:
            return Turn("error", f"{response.status_code} {response.text}")
        frames = re.findall(r"^data:(.*)", response.text, re.MULTILINE) or [response.text]
        return _fold([json.loads(frame) for frame in frames], self._application.answers_in_history)


def _fold(responses, reads_history):
    state, task, context = "message", "", ""
    said, artifacts = "", {}
    for response in responses:
        if response.get("error"):
            return Turn("error", json.dumps(response["error"]), task, context)
        event = response["result"]
        for wrapper in ("task", "message", "statusUpdate", "artifactUpdate"):
            event = event.get(wrapper) or event
        context = event.get("contextId") or event.get("context_id") or context
        status = event.get("status") or {}
        if status:
            state = status["state"].lower().removeprefix("task_state_").replace("_", "-")
            task = event.get("taskId") or event.get("task_id") or event.get("id") or task
        for message in (event, status.get("message") or {}):
            said += _text_of(message)
        if reads_history:
            said += "".join(_text_of(message) for message in event.get("history") or () if _is_agents(message))
        for artifact in filter(None, [event.get("artifact"), *(event.get("artifacts") or ())]):
            key = artifact.get("artifactId") or artifact.get("artifact_id")
            artifacts[key] = (artifacts.get(key, "") if event.get("append") else "") + _text_of(artifact)
    return Turn(state, " ".join([said, *artifacts.values()]), task, context)


def _is_agents(message):
    return message["role"] in ("agent", "ROLE_AGENT")


def _text_of(holder):
    return "".join(part.get("text") or "" for part in holder.get("parts") or ())
