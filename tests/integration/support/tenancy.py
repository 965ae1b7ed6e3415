"""Every task operation over both HTTP bindings, sent on behalf of a tenant."""

from __future__ import annotations

import json
from itertools import product
from typing import Any
from uuid import uuid4

from tests.integration.support.agent_card import REST_PATH
from tests.integration.support.stage import V1, SidecarProcess, Stage, message

Json = dict[str, Any]
BINDINGS = ("JSONRPC", "HTTP+JSON")
#: Each operation with its HTTP+JSON verb and path. The last two change the task if the caller can see it.
OPERATIONS = {
    "GetTask": ("GET", "/tasks/{id}"),
    "SubscribeToTask": ("GET", "/tasks/{id}:subscribe"),
    "SendMessage": ("POST", "/message:send"),
    "CancelTask": ("POST", "/tasks/{id}:cancel"),
}
READS = ("GetTask", "SubscribeToTask")


async def ask(stage: Stage, at: SidecarProcess, binding: str, method: str, tenant: str, params: Json) -> Json:
    """The answer: a result, the first event of a stream, or ``{"error": …, "reason": …}``."""
    if binding == "JSONRPC":
        verb, url = "POST", at.url + at.rpc_path
        named = {**params, "tenant": tenant} if tenant else params
        body: Json | None = {"jsonrpc": "2.0", "id": 1, "method": method, "params": named}
    else:
        verb, path = OPERATIONS.get(method, ("GET", "/tasks"))
        place = path.format(id=params.get("id"))
        url = f"{at.url}{REST_PATH}{f'/{tenant}' if tenant else ''}{place}"
        body = params if verb == "POST" else None
    async with stage.web.stream(verb, url, json=body, headers=V1, timeout=20) as answer:
        async for line in answer.aiter_lines():
            if line.startswith(("data:", "{")) or line.strip().startswith("{"):
                found: Json = json.loads(line.removeprefix("data:"))
                error = found.get("error")
                if error is not None:
                    details = error.get("data") or error.get("details")
                    return {"error": error, "reason": details[0]["reason"]}
                return found["result"] if binding == "JSONRPC" else found
    raise AssertionError(f"{method} over {binding}: HTTP {answer.status_code} without an answer")


async def waiting(stage: Stage, at: SidecarProcess, tenant: str, **fields: Any) -> str:
    """A task that waits for its client: its id."""
    params = {**message("questions=1", **fields), "tenant": tenant}
    task = (await stage.rpc(at, "SendMessage", params))["task"]
    assert task["status"]["state"] == "TASK_STATE_INPUT_REQUIRED"
    return str(task["id"])


def on(task_id: str, method: str) -> Json:
    """Parameters of an operation on a task."""
    return message("blue", taskId=task_id) if method == "SendMessage" else {"id": task_id}


async def listed(stage: Stage, at: SidecarProcess, binding: str, tenant: str) -> set[str]:
    """The ids of a tenant's tasks."""
    page = await ask(stage, at, binding, "ListTasks", tenant, {})
    assert page["totalSize"] == len(page["tasks"])
    return {task["id"] for task in page["tasks"]}


async def is_seen_by_its_tenant_alone(stage: Stage, begins: SidecarProcess, places: list[SidecarProcess]) -> None:
    """Operation x tenant x binding x sidecar: other tenants get the same answer as for an unknown task."""
    mine = {tenant: await waiting(stage, begins, tenant) for tenant in ("acme", "other", "")}
    for at, binding in product(places, BINDINGS):
        for tenant, task_id in mine.items():
            assert await listed(stage, at, binding, tenant) == {task_id}
            for method in OPERATIONS:
                unknown = str(uuid4())
                absent = await ask(stage, at, binding, method, tenant, on(unknown, method))
                assert absent["reason"] == "TASK_NOT_FOUND"
                for stranger in mine.keys() - {tenant}:
                    told = await ask(stage, at, binding, method, stranger, on(task_id, method))
                    assert told["error"]["code"] == absent["error"]["code"], (method, stranger)
                    assert told["reason"] == absent["reason"]
            for method in READS:
                assert "error" not in await ask(stage, at, binding, method, tenant, on(task_id, method))
    # Nothing that was refused has changed anything, and what their own tenant says is done: at any place.
    for (tenant, task_id), at, binding in zip(mine.items(), places * 3, BINDINGS * 2, strict=False):
        answered = await ask(stage, at, binding, "SendMessage", tenant, on(task_id, "SendMessage"))
        assert answered["task"]["status"]["state"] == "TASK_STATE_COMPLETED"
        assert len([said for said in answered["task"]["history"] if said["role"] == "ROLE_USER"]) == 2
        other = await waiting(stage, begins, tenant)
        canceled = await ask(stage, at, binding, "CancelTask", tenant, {"id": other})
        assert canceled["status"]["state"] == "TASK_STATE_CANCELED"
