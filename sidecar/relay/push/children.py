"""Reads or cancels a child task at its agent, with the address and credentials of its parent's message."""

from __future__ import annotations

from http import HTTPStatus

import aiohttp
from yarl import URL

from bridge.calls.content.streams import decoded
from bridge.calls.services.children import ChildMessage, Parent, Progress, child_alias, task_with_message
from sidecar.base.ports import CHILD_NOT_FOUND, DeliveryResult
from sidecar.base.records import Json

ANSWER_BYTES = 16 << 20

_TASK_NOT_FOUND, _TASK_NOT_CANCELABLE, _INTERNAL_ERROR = -32001, -32002, -32603


async def cancel_child(address: Json, task: str, timeout_s: float) -> DeliveryResult:
    """Asks a child's agent to cancel it. A child that has already ended counts as cancelled.

    The agent has called this address itself, so the rules for webhooks' destinations do not apply.

    Args:
        address: as ``recorder.proxy.outbound.children`` stores it.
        task: the child's id, or "" if it is not known.
        timeout_s: for each request.

    Raises:
        aiohttp.ClientError, OSError, TimeoutError: there is no answer.
    """
    return _result(*await _call_as_parent(address, "CancelTask", task, timeout_s))


async def is_child_at_work(address: Json, task: str, timeout_s: float) -> bool:
    """Returns whether a child's agent shows it as queued or working. Arguments and errors as for a cancel."""
    progress = Progress.of((await _call_as_parent(address, "GetTask", task, timeout_s))[1])
    return bool(progress.state) and not progress.is_settled


async def _call_as_parent(address: Json, operation: str, task: str, timeout_s: float) -> tuple[int, object]:
    reply = await _call_at(address, operation, task, timeout_s)
    if "first" in address and _result(*reply).problem == CHILD_NOT_FOUND:
        # A re-run's token may not show a queued child.
        return await _call_at(address | address["first"], operation, task, timeout_s)
    return reply


async def _call_at(address: Json, operation: str, task: str, timeout_s: float) -> tuple[int, object]:
    message, timeout = ChildMessage(**address["message"]), aiohttp.ClientTimeout(total=timeout_s)
    async with aiohttp.ClientSession(headers=address["headers"], timeout=timeout, trust_env=True) as session:

        async def call(name: str, about: str) -> tuple[int, object]:
            method, url, body = message.request(address["url"], name, about)
            target = URL(url, encoded=True)
            async with session.request(method, target, data=body or None, allow_redirects=False) as response:
                content = bytearray()
                while len(content) < ANSWER_BYTES and (chunk := await response.content.readany()):
                    content += chunk
                return response.status, decoded(bytes(content))

        if not task and address["group"]:
            task = child_alias(Parent(**address["parent"]), message.message_id)
        task = task or task_with_message((await call("ListTasks", ""))[1], message.message_id)
        return await call(operation, task) if task else (HTTPStatus.NOT_FOUND, None)


def _result(status: int, answer: object) -> DeliveryResult:
    error = answer.get("error") if isinstance(answer, dict) and "jsonrpc" in answer else None
    code = error.get("code") if isinstance(error, dict) else None
    if code == _TASK_NOT_FOUND or status == HTTPStatus.NOT_FOUND:
        return DeliveryResult(CHILD_NOT_FOUND)
    has_ended = code == _TASK_NOT_CANCELABLE or status == HTTPStatus.CONFLICT or "NOT_CANCELABLE" in str(answer)
    if has_ended or (code is None and status < HTTPStatus.MULTIPLE_CHOICES):
        return DeliveryResult()
    may_pass = code == _INTERNAL_ERROR or status >= 500 or status == HTTPStatus.TOO_MANY_REQUESTS
    return DeliveryResult(
        f"A2A error {code}" if type(code) is int else f"HTTP status {status}", final=not may_pass
    )
