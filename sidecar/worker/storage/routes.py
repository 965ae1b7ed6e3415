"""The HTTP method and path of each operation of the worker API, for its server and its client.

A GET takes its arguments in the query, and a POST in a JSON object.
"""

from __future__ import annotations

from typing import Final

PREFIX: Final = "/v1"
KEY_HEADER: Final = "Idempotency-Key"
ERROR_FIELDS: Final = ("cap", "final", "step", "key")
"""The attributes of errors that a problem document carries besides the code, message and hint."""

_HANDOFF_PATH: Final = f"{PREFIX}/handoffs/{{handoff}}"
_READS: Final = ("intent", "last_checkpoint", "export", "effect", "approval")
_WRITES: Final = (
    "claim", "recover", "resume", "heartbeat", "checkpoint", "note_step", "note_spend", "note_activity",
    "require_capability", "complete", "fail", "release", "suspend", "begin_effect", "record_effect",
    "abandon_effect", "request_approval", "approve", "deny",
)  # fmt: skip

ROUTES: Final[dict[str, tuple[str, str]]] = {
    "health": ("GET", f"{PREFIX}/health"),
    "dispatch": ("POST", f"{PREFIX}/handoffs"),
    "list": ("GET", f"{PREFIX}/handoffs"),
    "receive": ("POST", f"{PREFIX}/receive"),
    "status": ("GET", _HANDOFF_PATH),
    **{name: ("GET", f"{_HANDOFF_PATH}/{name}") for name in _READS},
    **{name: ("POST", f"{_HANDOFF_PATH}/{name}") for name in _WRITES},
}
