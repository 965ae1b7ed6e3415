"""Parsing of the agent's answers, and classification of failed requests.

Unwraps JSON-RPC objects into StreamResponse events and translates the HTTP library's exceptions into ``RunEnd``,
so that none reaches the runtime. A request that was never sent is kept distinct from one whose outcome is unknown.
"""

from __future__ import annotations

import asyncio
import errno
import json
import re
from collections.abc import Callable
from typing import Any

import aiohttp
from aiohttp.http_exceptions import HttpProcessingError

from bridge.a2a.protocol.dialect import STREAM_KINDS
from bridge.a2a.protocol.faults import error_object
from bridge.a2a.protocol.lenient import Layout, read_events, read_result
from bridge.errors import MalformedJson
from bridge.jsontext import parse
from sidecar.base.ports import EndKind, RunEnd
from sidecar.base.records import Json
from sidecar.relay.agent.sse import RECORD_SEPARATOR

#: The exceptions that the HTTP library raises for failures of the agent or the network.
FAULTS = (
    aiohttp.ClientError,
    HttpProcessingError,
    OSError,
    asyncio.TimeoutError,
    ValueError,
    asyncio.IncompleteReadError,
)

CONNECTION_REFUSED = "connection refused by"
_NEVER_SENT = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError)
_EXCERPT_BYTES = 200
_INTERNAL = -32603
PARSE_ERROR = -32700
NO_SUCH_TASK_TEXT = re.compile(r"task.{0,80}(not.?found|not exist|unknown)|(no such|unknown) task", re.IGNORECASE)
_MALFORMED_CODES = (PARSE_ERROR, -32600, -32602)
_UNRECOGNISED_CODES = (PARSE_ERROR, -32600, -32601, -32004, -32009)
_UNRECOGNISED_STATUSES = (404, 405, 406, 415, 422, 501)
_UNRECOGNISED_TEXT = re.compile(
    r"(?i)NotImplementedError\W*\Z|NotImplementedError.{0,60}stream|not support stream"
    r"|stream[^.]{0,40}\bnot (yet )?(implemented|supported|found)|(unsupported|unknown|invalid) method"
)


class UnsupportedRequest(ValueError):
    """A request that the agent's version of A2A cannot express."""


def run_end_for_error(fault: BaseException) -> RunEnd:
    """Returns the ``RunEnd`` for a request that raised ``fault``."""
    if isinstance(fault, UnsupportedRequest):
        return run_end_for_refusal(error_object("InvalidParams", str(fault)))
    detail = _describe(fault)
    if isinstance(fault, _NEVER_SENT):
        return RunEnd(EndKind.REFUSED, detail)
    if isinstance(fault, aiohttp.ClientResponseError | HttpProcessingError):
        return RunEnd(EndKind.MALFORMED, f"not HTTP: {detail}")
    if isinstance(fault, ValueError):  # the library cannot encode or parse it, so a retry would not help
        return RunEnd(EndKind.MALFORMED, detail)
    return RunEnd(EndKind.BROKEN, detail)


def _describe(fault: BaseException) -> str:
    if isinstance(fault, aiohttp.ClientConnectorCertificateError):
        detail = getattr(fault.certificate_error, "verify_message", fault.certificate_error)
        return f"the certificate of {fault.host}:{fault.port} is not accepted: {detail}"
    if isinstance(fault, aiohttp.ClientConnectorError) and not isinstance(fault, aiohttp.ClientSSLError):
        where = f"{fault.host}:{fault.port}"
        if fault.os_error.errno == errno.ECONNREFUSED:
            return f"{CONNECTION_REFUSED} {where}"
        return f"no connection to {where}: {fault.os_error.strerror or fault.os_error}"
    text = re.sub(r"(://[^\s?]*)\?\S*", r"\1", str(fault))  # the library quotes URLs, and a query may hold a key
    return f"{type(fault).__name__}: {text}" if text else type(fault).__name__


def excerpt(data: bytes) -> str:
    """Returns the start of ``data`` as text, for messages."""
    text = data[:_EXCERPT_BYTES].decode("utf-8", "replace")
    return text + "…" if len(data) > _EXCERPT_BYTES else text


def decode(payload: bytes) -> Any:
    """Returns the JSON value of an answer, or a MALFORMED ``RunEnd``."""
    try:
        return parse(payload)
    except MalformedJson as fault:
        try:
            return parse(_strict_json(payload))
        except (MalformedJson, ValueError, RecursionError):
            return RunEnd(EndKind.MALFORMED, f"not JSON ({fault}): {excerpt(payload)}")


def _strict_json(payload: bytes) -> str:
    """Converts lenient JSON to strict JSON: NaN becomes null, and an invalid character becomes U+FFFD."""
    value = json.loads(payload.decode("utf-8-sig", "replace"), strict=False, parse_constant=lambda _: None)
    return json.dumps(value, ensure_ascii=False).encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def run_end_for_refusal(error: Json) -> RunEnd:
    """Returns the ``RunEnd`` for an agent's error.

    Args:
        error: a JSON-RPC error object, whichever binding carried it.
    """
    return RunEnd(EndKind.RPC_FAILURE, f"{error.get('code')}: {error.get('message')}", error=error)


def is_malformed(answer: Json | RunEnd | None) -> bool:
    """Returns whether the agent's answer says that it could not read the request."""
    if not isinstance(answer, RunEnd) or NO_SUCH_TASK_TEXT.search(answer.detail):
        return False
    code = (answer.error or {}).get("code")
    return code in _MALFORMED_CODES or (answer.status in (400, 422) and code in (None, _INTERNAL, answer.status))


def is_unrecognised(end: RunEnd | None) -> bool:
    """Returns whether the agent has rejected a request before any work, for its method, version or path."""
    if end is None or end.kind not in (EndKind.RPC_FAILURE, EndKind.HTTP_FAILURE):
        return False
    has_code = end.error is not None and not end.over_rest
    by_code = (end.error or {}).get("code") in _UNRECOGNISED_CODES
    by_status = not has_code and end.status in _UNRECOGNISED_STATUSES and not NO_SUCH_TASK_TEXT.search(end.detail)
    return by_code or by_status or _UNRECOGNISED_TEXT.search(end.detail[:1024]) is not None


def rpc_result(frame: Any) -> Any:
    """Returns the result object of a JSON-RPC answer, or a ``RunEnd`` if it has none."""
    if isinstance(frame, RunEnd):
        return frame
    if isinstance(frame, dict):
        if (error := rpc_error(frame)) is not None:
            return run_end_for_refusal(error)
        result = frame.get("result")
        if isinstance(result, dict):
            return result
    return RunEnd(EndKind.MALFORMED, "not a JSON-RPC answer with a result or an error object")


def rpc_error(frame: Json) -> Json | None:
    """Returns the error of a JSON-RPC answer, with a numeric code and a text message; None if it has none."""
    error = frame.get("error")
    if not error:
        return None
    if not isinstance(error, dict):
        return {"code": _INTERNAL, "message": str(error)}
    code = error.get("code")
    return {**error, "code": code if type(code) is int else _INTERNAL, "message": str(error.get("message", ""))}


def is_event(result: Json) -> bool:
    """Returns whether a result is a StreamResponse: exactly one event member is set, and it is an object."""
    known = [result[kind] for kind in STREAM_KINDS if result.get(kind) is not None]
    return len(known) == 1 and type(known[0]) is dict


def task_or_message(value: Json, layout: Layout) -> Json | RunEnd:
    """Returns the result of SendMessage, GetTask or CancelTask: a Task, or an object that holds a Message."""
    event = read_result(value, layout)
    if event is None:
        return RunEnd(EndKind.MALFORMED, "the answer is neither a Task nor a Message")
    task: Json = event.get("task", event)
    return task


def parse_events(
    payload: bytes, layout: Layout = Layout.V10, error_of: Callable[[Json], Json | None] = rpc_error
) -> tuple[list[Json], RunEnd | None]:
    """Reads one frame of a stream, with or without its JSON-RPC envelope.

    A frame that is not A2A, such as a heartbeat or ``[DONE]``, has no events.

    Args:
        payload: the frame's data.
        layout: the JSON layout that the agent's interface declares.
        error_of: returns the JSON-RPC error in a frame, or None.

    Returns:
        Its events, or the ``RunEnd`` for an error or a broken JSON object.
    """
    frame = decode(payload := payload.removeprefix(RECORD_SEPARATOR))
    if type(frame) is not dict:
        return [], frame if isinstance(frame, RunEnd) and payload.lstrip().startswith(b"{") else None
    if (error := error_of(frame)) is not None:
        return [], run_end_for_refusal(error)
    return [*read_events(frame["result"] if type(frame.get("result")) is dict else frame, layout)], None
