"""The agent link against SDK agents whose processes are killed or stopped."""

from __future__ import annotations

from typing import Any

import pytest

from sidecar.base.ports import AgentRun
from sidecar.base.records import Json

pytestmark = pytest.mark.chaos


def params(text: str, task: str = "", message: str = "m1") -> Json:
    return {
        "message": {
            "role": "ROLE_USER",
            "messageId": message,
            "parts": [{"text": text}],
            **({"taskId": task} if task else {}),
        }
    }


def states(events: list[Json]) -> list[str]:
    return [
        body["status"]["state"].removeprefix("TASK_STATE_")
        for event in events
        if (body := event.get("statusUpdate") or event.get("task"))
    ]


async def first_task(run: AgentRun) -> tuple[Any, str]:
    batches = run.batches()
    (event, *_) = await anext(batches)
    return batches, event["task"]["id"]
