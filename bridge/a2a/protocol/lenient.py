"""Lenient parsing of an agent's events and results into well-formed A2A 1.0 JSON.

Agents in the field mix the layouts of A2A 0.2, 0.3 and 1.0, leave out required members and send the wrong types.
Their own clients cope, so the sidecar must too: it has no way to ask for the work again. Every function here
repairs its argument in place and never raises. Content is always kept; a member that has the wrong type and no
evident meaning (metadata that is a list, an unreadable timestamp) is dropped.

Missing task, context and artifact ids stay missing, because they depend on the run: ``ids`` and ``unnamed`` add
them. Clients' requests are checked strictly, by ``shapes``.
"""

from __future__ import annotations

import re
import string
from base64 import b64decode, b64encode
from collections.abc import Callable
from datetime import UTC, datetime
from enum import Enum
from hashlib import sha256
from typing import Any

from bridge.a2a.protocol import shapes
from bridge.a2a.protocol.dialect import (
    CANCELED,
    COMPLETED,
    FAILED,
    FINAL,
    INPUT_REQUIRED,
    PART_KINDS,
    ROLES,
    SUBMITTED,
    TASK_STATES,
    TERMINAL_STATES,
    UNSPECIFIED,
    WORKING,
    parse_timestamp,
)
from bridge.jsontext import Json, write


class Layout(Enum):
    """The JSON layout that the agent's interface declares, used only where the JSON itself is ambiguous.

    Unknown members are kept for 1.0, where a newer client may understand them. They are dropped for 0.3, where
    they would make a strict 1.0 client reject the event.
    """

    V10 = "1.0"
    V03_RPC = "0.3 JSON-RPC"
    V03_REST = "0.3 HTTP+JSON"


_BODIES = {
    "task": shapes.TASK,
    "artifactUpdate": shapes.ARTIFACT_UPDATE,
    "message": shapes.MESSAGE,
    "statusUpdate": shapes.STATUS_UPDATE,
}
_KINDS = {
    "task": "task",
    "message": "message",
    "msg": "message",
    **{
        f"{prefix}{name}update{suffix}": f"{name}Update"
        for name in ("status", "artifact")
        for prefix in ("", "task")
        for suffix in ("", "event")
    },
}
_STATES = {
    **{state.removeprefix("TASK_STATE_").replace("_", "").lower(): state for state in TASK_STATES},
    **dict.fromkeys(("complete", "done", "finished", "success", "succeeded"), COMPLETED),
    **dict.fromkeys(("error", "failure"), FAILED),
    **dict.fromkeys(("running", "inprogress", "processing"), WORKING),
    **dict.fromkeys(("pending", "queued"), SUBMITTED),
    "cancelled": CANCELED,
}
_FILE_MEMBERS = {
    **dict.fromkeys(("bytes", "filewithbytes", "data", "raw"), "raw"),
    **dict.fromkeys(("uri", "filewithuri", "url"), "url"),
    **dict.fromkeys(("name", "filename"), "filename"),
    **dict.fromkeys(("mimetype", "mediatype"), "mediaType"),
}
_CHUNK_TYPES: dict[str, type] = {
    "taskId": str,
    "contextId": str,
    "artifact": dict,
    "append": bool,
    "lastChunk": bool,
}
_ARTIFACT_TYPES: dict[str, type] = {"artifactId": str, "name": str, "parts": list}
_BASE64_DIGITS = f"{string.ascii_letters}{string.digits}+/_-".encode()
_CHECKED_AT_ONCE = 1 << 16
_DATA_URL = re.compile(r"\Adata:[^,]{0,200};base64,")
_NOT_LETTERS = re.compile(r"[^a-z]")
_WRAPPED = "data_part_compat"
"""The Python SDK's mark on a 0.3 data part whose value is not an object."""


def read_events(value: Any, layout: Layout = Layout.V10) -> list[Json]:
    """Returns the StreamResponse objects in one frame of a stream: usually one, none if it is not A2A."""
    if type(value) is not dict:
        return []
    if _is_text_chunk(value):
        return [value]
    kind = _bare_kind(value)
    if kind is not None:
        return [{kind: _repair(value, _BODIES[kind], layout)}]
    found = {_KINDS.get(_comparable_name(name)): name for name, body in value.items() if type(body) is dict}
    events = [{kind: _repair(value.pop(found[kind]), _BODIES[kind], layout)} for kind in _BODIES if kind in found]
    if events and layout is Layout.V10:
        events[0] |= {name: each for name, each in value.items() if _comparable_name(name) not in _KINDS}
    return events


def read_result(value: Json, layout: Layout = Layout.V10) -> Json | None:
    """Returns the result of SendMessage, GetTask or CancelTask as ``{"task": …}`` or ``{"message": …}``.

    Returns None if it is neither.
    """
    if _bare_kind(value) in ("statusUpdate", "artifactUpdate"):
        value["kind"] = "task"
    return next((event for event in read_events(value, layout) if "task" in event or "message" in event), None)


def _is_text_chunk(value: Json) -> bool:
    """Whether this is a well-formed chunk of plain text. Most events are, and they skip the repair."""
    update = value.get("artifactUpdate")
    if len(value) != 1 or type(update) is not dict or not _matches_types(update, _CHUNK_TYPES):
        return False
    artifact = update.get("artifact") or {}
    if "parts" not in artifact or not _matches_types(artifact, _ARTIFACT_TYPES):
        return False
    for part in artifact["parts"]:
        if type(part) is not dict or len(part) != 1 or type(part.get("text")) is not str:
            return False
    return True


def _matches_types(value: Json, types: dict[str, type]) -> bool:
    for name, member in value.items():  # noqa: SIM110 - twice as fast as a generator, for every chunk
        if type(member) is not types.get(name):
            return False
    return True


def _bare_kind(value: Json) -> str | None:
    """Returns the kind of an object that lacks the 1.0 wrapper, by its tag or else by its members."""
    tagged = _KINDS.get(_comparable_name(value.get("kind") or value.get("type")))
    if tagged is not None:
        return None if type(value.get(tagged)) is dict and "status" not in value else tagged
    names = {name for name, member in value.items() if member is not None}
    if names & {"artifacts", "history"}:
        return "task"
    if "artifact" in names:
        return "task" if "status" in names else "artifactUpdate"
    if "parts" in names or {"role", "content"} <= names:
        return "message"
    if names & {"status", "state"} and not any(
        _KINDS.get(_comparable_name(name), "message") != "message" for name in names
    ):
        return "task" if "id" in names and FINAL not in names else "statusUpdate"
    return None


def _comparable_name(name: Any) -> str:
    """Normalises a name for comparison by removing case and separators."""
    return _NOT_LETTERS.sub("", name.lower()) if type(name) is str else ""


def _repair(value: Json, shape: shapes.Shape, layout: Layout) -> Json:
    """Gives each member that the shape knows its JSON name and its type."""
    for name in [name for name in value if name not in shape or value[name] is None]:
        camel = re.sub(r"_([a-z])", lambda found: found[1].upper(), name)
        if value[name] is None:
            del value[name]
        elif camel in shape:
            member = value.pop(name)
            if value.get(camel) is None:
                value[camel] = member
    before, after = next((before, after) for each, before, after in _RULES if each is shape)
    before(value, layout)
    for name, member in list(value.items()):
        kind = shape.get(name)
        if kind is None:
            if layout is not Layout.V10 and (name != FINAL or shape is not shapes.STATUS_UPDATE):
                del value[name]
        elif type(member) is not kind:
            value[name] = _coerce(member, kind, layout)
            if value[name] is None:
                del value[name]
    after(value)
    return value


def _coerce(member: Any, kind: Any, layout: Layout) -> Any:
    """Returns a member as the type that its shape names, or None if it cannot be one."""
    if member is None:
        return None
    if type(kind) is shapes.ObjectOf:
        return _object(member, kind.shape, layout)
    if type(kind) is shapes.ListOf:
        listed = member if type(member) is list else [member]
        if kind.shape is shapes.PART:
            return [part for each in listed if each is not None for part in _parts(each, layout)]
        return [found for each in listed if (found := _object(each, kind.shape, layout)) is not None]
    if type(kind) is shapes.Names:
        return _role(member) if kind.names is ROLES else _state(member, layout)
    if kind is str:
        return str(member) if type(member) in (int, float) else None
    if kind is bool:
        return str(member).lower() in ("true", "1")
    if kind is shapes.STRINGS:
        return [each for each in (member if type(member) is list else [member]) if type(each) is str]
    return None


def _object(member: Any, shape: shapes.Shape, layout: Layout) -> Json | None:
    if type(member) is dict:
        return _repair(member, shape, layout)
    if shape is shapes.STATUS:
        return _repair({"state": member}, shape, layout)
    return _repair({"parts": member}, shape, layout) if member and type(member) in (str, list) else None


def _role(role: Any) -> str:
    return "ROLE_USER" if role == 1 or _comparable_name(role) in ("roleuser", "user", "human") else "ROLE_AGENT"


def _state(state: Any, layout: Layout) -> str:
    if type(state) is int and 0 <= state < len(TASK_STATES):
        return TASK_STATES[state]
    newer = layout is Layout.V10 and type(state) is str and state.startswith("TASK_STATE_")
    return _STATES.get(_comparable_name(state).removeprefix("taskstate")) or (state if newer else UNSPECIFIED)


def _rename(value: Json, name: str, *others: str) -> None:
    """Fills a missing member from the first of its alternative names that is present."""
    for other in others:
        if name not in value and value.get(other) is not None:
            value[name] = value.pop(other)


def _untag(value: Json) -> None:
    for tag in ("kind", "type"):
        if _comparable_name(value.get(tag)) in _KINDS:
            del value[tag]


def _prepare_task(task: Json, _: Layout) -> None:
    _untag(task)
    _rename(task, "id", "taskId", "task_id")
    _rename(task, "contextId", "sessionId")
    _rename(task, "status", "state")
    _rename(task, "artifacts", "artifact")
    task.pop(FINAL, None)


def _finish_task(task: Json) -> None:
    # Later rules find an artifact by its id, so a second one with the same id would replace the first.
    seen: dict[str, int] = {}
    for artifact in task.get("artifacts") or ():
        if name := artifact.get("artifactId"):
            seen[name] = seen.get(name, 0) + 1
            if seen[name] > 1:
                artifact["artifactId"] = f"{name}-{seen[name]}"


def _prepare_update(update: Json, _: Layout) -> None:
    _untag(update)
    _rename(update, "taskId", "id")
    _rename(update, "contextId", "sessionId")


def _prepare_status_update(update: Json, layout: Layout) -> None:
    _prepare_update(update, layout)
    _rename(update, "status", "state")
    if type(update.get("status")) is not dict:
        update["status"] = {"state": update.get("status")}
    if "message" in update and not update["status"].get("message"):
        update["status"]["message"] = update.pop("message")
    if layout is Layout.V03_REST:  # ProtoJSON leaves out a flag that is false
        update.setdefault(FINAL, False)


def _finish_status_update(update: Json) -> None:
    final, status = update.pop(FINAL, None), update["status"]
    if status.get("state", UNSPECIFIED) == UNSPECIFIED:
        status["state"] = COMPLETED if final is True else WORKING
    state = status["state"]
    if (final is True and state not in TERMINAL_STATES) or (final is False and state == INPUT_REQUIRED):
        update[FINAL] = final


def _prepare_artifact_update(update: Json, layout: Layout) -> None:
    _prepare_update(update, layout)
    update.pop(FINAL, None)
    artifact = update.get("artifact")
    if type(artifact) is dict:
        for name in ("append", "lastChunk"):  # A2A 0.1 has them in the artifact
            if name in artifact and name not in update:
                update[name] = artifact.pop(name)


def _prepare_status(status: Json, _: Layout) -> None:
    if "timestamp" in status:
        status["timestamp"] = _timestamp(status["timestamp"])


def _timestamp(value: Any) -> str | None:
    """Returns an RFC 3339 timestamp, or None. A time without a zone counts as UTC."""
    try:
        if type(value) is str:
            try:
                parse_timestamp(value)
            except ValueError:
                moment = datetime.fromisoformat(value.strip().upper().replace("+00:00Z", "Z"))
            else:
                return value
        else:
            moment = datetime.fromtimestamp(value / 1000 if value > 1e11 else value, UTC)
        moment = moment.astimezone(UTC) if moment.tzinfo else moment
    except (ValueError, TypeError, OverflowError, OSError):
        return None
    return f"{moment.replace(tzinfo=None).isoformat()}Z"


def _prepare_message(message: Json, _: Layout) -> None:
    _untag(message)
    _rename(message, "parts", "content", "text")
    _rename(message, "messageId", "id")


def _finish_message(message: Json) -> None:
    message.setdefault("role", "ROLE_AGENT")
    if not message.get("messageId"):
        # Derived from the content, so that a message has the same id in the stream and in the agent's Task.
        message["messageId"] = sha256(write([message["role"], message.get("parts")])).hexdigest()[:32]


def _prepare_artifact(artifact: Json, _: Layout) -> None:
    _rename(artifact, "parts", "content", "text")
    _rename(artifact, "artifactId", "id")


def _parts(part: Any, layout: Layout) -> list[Json]:
    """Converts one part from an agent to A2A 1.0 parts: several if it has more than one kind of content."""
    if type(part) is not dict:
        return [{"text" if type(part) is str else "data": part}]
    if len(part) == 1 and type(part.get("text")) is str:
        return [part]
    if len(part) == 1 and type(part.get("root")) is dict:  # a dumped pydantic RootModel
        return _parts(part["root"], layout)
    original = {**part}
    _flatten(part, layout)
    contents = {name: part.pop(name) for name in PART_KINDS if name in part}
    non_empty = {name: each for name, each in contents.items() if each not in (None, "", {})}
    non_empty = non_empty or next(
        ({name: each} for name, each in contents.items() if each is not None or name == "data"), {}
    )
    unknown = part.keys() - shapes.PART.keys()
    rest = _repair(part, shapes.PART, layout)
    if non_empty:
        return [_content(name, each) | rest for name, each in non_empty.items()]
    if layout is Layout.V10 and "kind" not in unknown:
        return [rest]  # perhaps a content of a newer version
    return [{"data": original} if unknown else {"text": ""} | rest]


def _flatten(part: Json, layout: Layout) -> None:
    """Moves the members of a 0.3 part to where 1.0 has them."""
    tags = [part.pop(tag) for tag in ("kind", "type") if part.get(tag) in ("text", "data", "file")]
    file = part.pop("file") if type(part.get("file")) is dict else None
    if file is None and "file" in tags:
        file = {name: part.pop(name) for name in list(part) if _comparable_name(name) in _FILE_MEMBERS}
    for name, member in (file or {}).items():
        if member is not None and _comparable_name(name) in _FILE_MEMBERS:
            part[_FILE_MEMBERS[_comparable_name(name)]] = (
                _decoded_once(member) if _comparable_name(name) == "filewithbytes" else member
            )
    data, metadata = part.get("data"), part.get("metadata")
    if layout is Layout.V03_REST and not tags and type(data) is dict and data.keys() <= {"data"}:
        data = part["data"] = data.get("data", {})
    if layout is not Layout.V10 and type(data) is dict and type(metadata) is dict and metadata.pop(_WRAPPED, None):
        part["data"], part["metadata"] = data.get("value"), metadata or None


def _decoded_once(text: Any) -> Any:
    """Undoes the second base64 encoding that the Python SDK applies to files over 0.3 HTTP+JSON."""
    try:
        inner = b64decode(text, validate=True).decode("ascii")
    except (ValueError, TypeError):
        return text
    return inner if len(inner) % 4 == 0 and _is_base64(inner) else text


def _content(name: str, value: Any) -> Json:
    if name == "data" or type(value) is not str:
        return {"text": str(value)} if name == "text" and type(value) in (int, float) else {"data": value}
    if name == "raw" and not _is_base64(value):
        compact = "".join(_DATA_URL.sub("", value).split())
        is_base64 = " " not in value.strip() and _is_base64(compact)
        value = compact if is_base64 else b64encode(value.encode()).decode()
    return {name: value}


def _is_base64(text: str) -> bool:
    end = len(text) - text.endswith("=") - text.endswith("==")
    windows = (text[at : min(end, at + _CHECKED_AT_ONCE)] for at in range(0, end, _CHECKED_AT_ONCE))
    if end % 4 == 1 or not text.isascii():
        return False
    return not any(window.encode().translate(None, _BASE64_DIGITS) for window in windows)


def _no_op(*_: Any) -> None:
    pass


#: For each shape: the hooks that run before and after its members are coerced to their types.
_RULES: tuple[tuple[shapes.Shape, Callable[[Json, Layout], None], Callable[[Json], None]], ...] = (
    (shapes.MESSAGE, _prepare_message, _finish_message),
    (shapes.STATUS, _prepare_status, _no_op),
    (shapes.STATUS_UPDATE, _prepare_status_update, _finish_status_update),
    (shapes.PART, _no_op, _no_op),
    (shapes.ARTIFACT, _prepare_artifact, _no_op),
    (shapes.ARTIFACT_UPDATE, _prepare_artifact_update, _no_op),
    (shapes.TASK, _prepare_task, _finish_task),
)
