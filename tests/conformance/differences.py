"""Intended differences between an SDK agent and a sidecar, each with its reason."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from a2a.types import TaskState

from tests.conformance.wire import Json


class Difference(NamedTuple):
    """What is answered differently on purpose.

    Attributes:
        why: the reason.
        fits: whether it is that, by operation, parameters and both answers.
    """

    why: str
    fits: Callable[[str, Json, Any, Any], bool]


def _without_secrets(config: Any) -> Any:
    if not isinstance(config, dict):
        return config
    if "configs" in config:
        return {**config, "configs": [_without_secrets(each) for each in config["configs"]]}
    scheme = {"scheme": config["authentication"]["scheme"]} if "authentication" in config else None
    shown = {**config, "token": None, "authentication": scheme}
    return {name: value for name, value in shown.items() if value is not None}


def _refused(answer: Any) -> bool:
    return isinstance(answer, tuple) and answer[1] == 400 and answer[-1] in ("INVALID_PARAMS", "INVALID_REQUEST")


KNOWN_TO_DIFFER: Final = (
    Difference(
        "over HTTP+JSON, 400 has two reasons for what does not fit: which, depends on who looks at what first",
        lambda _operation, _params, agent, sidecar: _refused(agent) and _refused(sidecar),
    ),
    Difference(
        "a sidecar does not show the secrets of a webhook again: who may read a task need not know them",
        lambda operation, _, agent, sidecar: "Push" in operation and _without_secrets(agent) == sidecar,
    ),
    Difference(
        "a flag in a query that is neither true nor false is refused; the SDK's server takes it for no flag",
        lambda operation, params, _, sidecar: (
            operation == "ListTasks"
            and not isinstance(params.get("includeArtifacts", False), bool)
            and _refused(sidecar)
        ),
    ),
    Difference(
        "a state that there is not is refused; the SDK's server lists as if none had been named",
        lambda operation, params, _, sidecar: (
            operation == "ListTasks"
            and params.get("status") not in TaskState.keys()  # noqa: SIM118 - no mapping
            and isinstance(sidecar, tuple)
            and sidecar[-1] == "INVALID_PARAMS"
        ),
    ),
)


def is_guessed_at(send: Json) -> bool:
    """Whether these parameters are no message, and the SDK's server may make one of them all the same.

    It reads a text or a list where an object belongs as an empty object, and anything like a number as a role. Its
    agent then works on what nobody said; a sidecar refuses it.
    """
    message = send["message"] if isinstance(send["message"], dict) else {}
    parts, role = message.get("parts"), message.get("role")
    objects = [send["configuration"], *(parts if isinstance(parts, list) else ())]
    odd_role = isinstance(role, bool | float) or role in (-1, "-1", "1")
    return odd_role or any(isinstance(each, str | list) for each in objects)
