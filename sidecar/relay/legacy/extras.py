"""The members of a 0.3 message that the standard lacks. The conversion drops them, but an agent may need them."""

from __future__ import annotations

from typing import Any

from a2a.compat.v0_3 import types as old
from pydantic import BaseModel

from bridge.a2a.protocol.dialect import EXTRAS
from bridge.jsontext import object_at, objects_in
from sidecar.base.records import Json

_PARTS: dict[str, type[BaseModel]] = {"text": old.TextPart, "file": old.FilePart, "data": old.DataPart}


def extras_of(params: Any) -> Json:
    """Returns the members to add to the 1.0 parameters for those of a 0.3 request."""
    message = object_at(params, "message")
    parts = [_unknown(each, _PARTS.get(str(each.get("kind")))) for each in objects_in(message.get("parts"))]
    found = {
        "message": _unknown(message, old.Message),
        "configuration": _unknown(object_at(params, "configuration"), old.MessageSendConfiguration),
        "parts": parts if any(parts) else [],
    }
    return {EXTRAS: found} if any(found.values()) else {}


def restore(request: Json, params: Json) -> None:
    """Puts the extras of 1.0 parameters back into their 0.3 form. No standard member can be set that way."""
    if not (extras := object_at(params, EXTRAS)):
        return
    request["message"] |= _unknown(object_at(extras, "message"), old.Message)
    if configuration := _unknown(object_at(extras, "configuration"), old.MessageSendConfiguration):
        request["configuration"] = request.get("configuration", {}) | configuration
    for part, more in zip(request["message"]["parts"], objects_in(extras.get("parts")), strict=False):
        part.update(_unknown(more, _PARTS[part["kind"]]))


def _unknown(value: Json, model: type[BaseModel] | None) -> Json:
    if model is None:
        return {}
    known = {each for name, field in model.model_fields.items() for each in (name, field.alias)}
    return {name: member for name, member in value.items() if name not in known}
