"""Operators' orders at the control port: signatures, responses, and orders about tasks and members.

The command line imports this module, so it must not import Starlette. A membership order names the cluster and the
version of the member list, so an outdated order is refused.

Every failure is an RFC 9457 problem with a stable ``code``; its ``changed`` field says whether anything changed.
"""

from __future__ import annotations

import hmac
from collections.abc import Awaitable, Callable, Mapping
from hashlib import sha256
from http import HTTPStatus
from typing import Any, NamedTuple

import orjson

from sidecar.base.errors import ErasurePending, OrderRefused, SidecarError
from sidecar.base.records import MemberOrder, TaskOrder
from sidecar.base.util.command_line import REASON_MAX, visible

Change = Callable[[MemberOrder], Awaitable[Mapping[str, Any]]]
CarryOut = Callable[[TaskOrder], Awaitable[Mapping[str, Any]]]
"""Executes an order about a task, or raises ``OrderRefused``."""

CLUSTER = "/cluster"
MEMBERS = "/cluster/members"
TASKS = "/tasks"
REVIEWS = "/reviews"
DRAIN = "/drain"
CONSOLE = "/console"
PRODUCTION = "/production"
PROOF, NONCE = "dhp-proof", "dhp-nonce"
JSON, PROBLEM = "application/json", "application/problem+json"
FROM_AGENT = "from_agent"
ASK_AN_OPERATOR = "an operator must do this, from a terminal or a browser that no agent has started"
MEMBER_ACTIONS = ("add", "remove", "plan", "force")
TASK_ACTIONS = ("resolve", "accept", "retry", "discard", "cancel", "fail", "release", "move", "erase", "fork")
BY_MAX = 200
_STATUS = {
    "not_reached": HTTPStatus.UNPROCESSABLE_ENTITY, "not_a_member": HTTPStatus.NOT_FOUND,
    "no_such_task": HTTPStatus.NOT_FOUND, "no_such_host": HTTPStatus.NOT_FOUND,
    "no_such_call": HTTPStatus.NOT_FOUND,
    "no_majority": HTTPStatus.SERVICE_UNAVAILABLE, "not_formed": HTTPStatus.SERVICE_UNAVAILABLE,
}  # fmt: skip


class ClusterEndpointDeps(NamedTuple):
    """The dependencies of the cluster endpoints.

    Attributes:
        report: returns this sidecar's view of the cluster.
        change: executes an order, or raises ``MembersUnchanged``.
    """

    report: Callable[[], Awaitable[Mapping[str, Any]]]
    change: Change


class Answer(NamedTuple):
    """A response before it is sent."""

    status: int
    content_type: str
    body: bytes


def signature(key: str, nonce: str, method: str, target: str, body: bytes) -> str:
    """Returns the HMAC that proves that a request's sender knows a key, for one of the server's nonces."""
    return hmac.digest(key.encode(), f"dhp-operator {nonce} {method} {target}\0".encode() + body, sha256).hex()


def ticket(key: str, nonce: str) -> str:
    """Returns the value of a console link's ``ticket``, which logs in once and does not reveal the key."""
    return f"{nonce}-{signature(key, nonce, 'LOGIN', CONSOLE, b'')}"


def problem(status: HTTPStatus, detail: str, code: str = "", **fields: Any) -> Answer:
    """Returns an RFC 9457 problem response."""
    body = {"type": "about:blank", "title": status.phrase, "status": status.value, "detail": detail, **fields}
    return Answer(status.value, PROBLEM, orjson.dumps(body | ({"code": code} if code else {})))


def _malformed(fields: str) -> Answer:
    text = f"an order must be a JSON object with {fields}"
    return problem(HTTPStatus.BAD_REQUEST, text, "malformed", changed=False)


async def order_response(work: Awaitable[Mapping[str, Any]]) -> Answer:
    """Awaits an order and returns its response: success, a refusal that changed nothing, or an unknown outcome."""
    try:
        return Answer(200, JSON, orjson.dumps(await work))
    except OrderRefused as refusal:
        status = _STATUS.get(refusal.why, HTTPStatus.CONFLICT)
        return problem(status, refusal.message, refusal.why, changed=False, hint=refusal.hint)
    except ErasurePending as error:
        return problem(HTTPStatus.SERVICE_UNAVAILABLE, error.message, error.code, changed=True, hint=error.hint)
    except SidecarError as error:
        return problem(HTTPStatus.GATEWAY_TIMEOUT, error.message, "outcome_unknown", changed=None, hint=error.hint)


def parse_json_object(body: bytes) -> dict[str, Any]:
    """Parses a request body as a JSON object. Returns {} for anything else."""
    try:
        fields = orjson.loads(body)
    except orjson.JSONDecodeError:
        return {}
    return fields if isinstance(fields, dict) else {}


def member_order(body: bytes) -> MemberOrder | Answer:
    """Parses an order about the member list, or returns the response to a malformed one."""
    fields = parse_json_object(body)
    action, target, cluster, version = (fields.get(name) for name in ("action", "what", "cluster", "list"))
    by = fields.get("by", "")
    valid = action in MEMBER_ACTIONS and isinstance(target, str) and target and isinstance(cluster, str)
    if not valid or type(version) is not int or not isinstance(by, str):
        return _malformed(f"the fields action ({', '.join(MEMBER_ACTIONS)}), what, cluster and list")
    return MemberOrder(str(action), str(target), str(cluster), version, visible(by, BY_MAX) or "an operator")


def task_order(body: bytes) -> TaskOrder | Answer:
    """Parses an order about a task, or returns the response that rejects a malformed one as a whole."""
    fields = parse_json_object(body)
    values = [fields.get(name, "") for name in ("action", "task", "by", "why", "to", "step")]
    action, task, by, reason, to, step = values
    done, not_done, force = fields.get("done", {}), fields.get("not_done", []), fields.get("force", False)
    texts = all(isinstance(each, str) for each in values) and len(reason) <= REASON_MAX
    effects = isinstance(done, dict) and isinstance(not_done, list) and all(isinstance(e, str) for e in not_done)
    effects = effects and isinstance(responses := fields.get("responses", {}), dict)
    effects = effects and type(review := fields.get("review", 1)) is int
    needed = {"fail": reason, "move": to}.get(action, "-") if texts else ""
    if not (texts and effects and task and needed and action in TASK_ACTIONS and type(force) is bool):
        return _malformed(f"task, action ({', '.join(TASK_ACTIONS)}) and the action's arguments")
    author = visible(by, BY_MAX) or "an operator"
    return TaskOrder(
        action,
        task,
        author,
        visible(reason, REASON_MAX),
        to,
        force,
        done,
        tuple(not_done),
        step=step,
        responses=responses,
        review=review,
    )
