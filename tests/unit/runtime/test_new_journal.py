"""Starting a journal for which another session holds a promise but has written nothing."""

from __future__ import annotations

from typing import Any

TASK = "t"
BODY: dict[str, Any] = {
    "task": TASK, "handoff": "0" * 64, "key": {"tenant": "", "principal": "p"}, "intent": {"inputs": {}},
    "voters": ["a"], "context": None,
}  # fmt: skip
