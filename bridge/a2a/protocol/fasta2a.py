"""The JSON-RPC dialect of fasta2a, the A2A library of Pydantic AI.

Its servers declare A2A 1.0 only, but its client uses the method names and enum values of 0.3 with the object
shapes of 1.0, and sends no ``A2A-Version``. Converting between the dialect and 1.0 therefore only renames enums.
"""

from __future__ import annotations

from typing import Any

from bridge.a2a.protocol.dialect import TASK_STATES
from bridge.jsontext import Json

SENDS = frozenset({"message/send", "message/stream"})
#: Methods whose parameters are the same as in 0.3, so a request does not show its dialect.
ABOUT_A_TASK = frozenset({"tasks/get", "tasks/cancel", "tasks/resubscribe"})

_ROLES = {"user": "ROLE_USER", "agent": "ROLE_AGENT"}
_ENUMS = {
    "role": {newer: older for older, newer in _ROLES.items()},
    "state": {state: state.removeprefix("TASK_STATE_").lower().replace("_", "-") for state in TASK_STATES},
}
_OPAQUE = frozenset({"data", "metadata"})


def is_send(method: str, params: Json) -> bool:
    """Whether a request is a fasta2a send: unlike in 0.3, neither the message nor its parts have a ``kind``."""
    message = params.get("message")
    if method not in SENDS or not isinstance(message, dict) or not isinstance(message.get("parts"), list):
        return False
    return all(
        isinstance(each, dict) and not each.keys() & {"kind", "type"} for each in (message, *message["parts"])
    )


def to_request(params: Json) -> Json:
    """Converts a fasta2a request's parameters to A2A 1.0. Validation is left to the caller."""
    params = dict(params)
    message, configuration = params.get("message"), params.get("configuration")
    if isinstance(message, dict) and isinstance(role := message.get("role"), str):
        params["message"] = {**message, "role": _ROLES.get(role, role)}
    if isinstance(configuration, dict):
        params["configuration"] = {name: value for name, value in configuration.items() if name != "blocking"}
        if configuration.get("blocking") is False:
            params["configuration"]["returnImmediately"] = True
    return params


def from_result(value: Any) -> Any:
    """Converts an A2A 1.0 result or event to fasta2a's enum values. Data parts and metadata are untouched."""
    if isinstance(value, list):
        return [from_result(each) for each in value]
    if not isinstance(value, dict):
        return value
    return {name: _member(name, member) for name, member in value.items()}


def _member(name: str, value: Any) -> Any:
    if name in _ENUMS and isinstance(value, str):
        return _ENUMS[name].get(value, value)
    return value if name in _OPAQUE else from_result(value)
