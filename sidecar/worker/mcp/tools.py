"""The MCP tools, with the names, parameters and answers of dhp-protocol's, on top of the worker service.

Each tool is a function: its signature is the input schema, and its docstring is the description that models read.
"""

from __future__ import annotations

import inspect
import logging
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Annotated, Any, Final, NamedTuple, get_type_hints

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, ValidationError, WithJsonSchema, create_model

from bridge.errors import MalformedJson
from bridge.jsontext import parse
from bridge.lifecycle.approval import REQUEST_DIGITS, needs_approval
from sidecar import __version__
from sidecar.base.errors import BadInput, NotNow, SidecarError
from sidecar.worker import validation
from sidecar.worker.handoffs.contract import problem
from sidecar.worker.mcp.connection import LEASE_S, Claim, Connection, Json
from sidecar.worker.validation import REASON_MAX

log = logging.getLogger(__name__)

_EXEMPT: Final = "exempt-"
"""The id prefix of a request that was not journalled, because its action class needs no approval."""
_APPROVAL_ID: Final = re.compile(rf"([0-9a-f]{{64}})-([0-9a-f]{{{REQUEST_DIGITS}}}|{_EXEMPT}.+)")


def _parse_if_json(value: Any) -> Any:
    """Returns the value of a JSON text, because models often pass objects and numbers as strings."""
    try:
        return parse(value) if isinstance(value, str) else value
    except MalformedJson as error:
        raise ValueError(f"the string is not JSON: {error}") from None


_OR_TEXT: Final = BeforeValidator(_parse_if_json)
Object = Annotated[dict[str, Any], _OR_TEXT]
OptionalObject = Annotated[dict[str, Any] | None, _OR_TEXT]
HandoffId = Annotated[str, Field(description="The id from dhp_dispatch or dhp_list.")]
WorkerId = Annotated[str, Field(description="A name that you choose; the same in the claim and all later calls.")]
Fence = Annotated[int | None, _OR_TEXT, Field(description="From the claim; needed if that says fence_required.")]


class Tool(NamedTuple):
    """A tool's function, the model of its arguments, and whether it leaves the store unchanged."""

    function: Callable[..., Json]
    arguments: type[BaseModel]
    read_only: bool


TOOLS: Final[dict[str, Tool]] = {}


def call(connection: Connection, name: str, arguments: Mapping[str, Any]) -> Json:
    """Runs a tool and returns its answer, which reports any failure with a stable code. Blocks."""
    try:
        if name not in TOOLS:
            raise BadInput(f"{validation.short_repr(name)} is not a tool", f"the tools are {', '.join(TOOLS)}")
        values = _validate(TOOLS[name], arguments)
        if "fence" in values:
            values["claim"] = connection.find(*map(values.pop, ("handoff_id", "worker_id", "fence")))
        return {"ok": True, **TOOLS[name].function(connection, **values)}
    except SidecarError as error:
        text, code, retryable = str(error)[:REASON_MAX], error.code, error.retryable
    except Exception:
        log.exception("%s failed", name)
        text, code, retryable = f"{name} failed: see the server's log", "internal", False
    return {"ok": False, "error": text, "code": code, "retryable": retryable}


def _validate(tool: Tool, arguments: Mapping[str, Any]) -> Json:
    try:
        return dict(tool.arguments.model_validate(arguments))
    except ValidationError as error:
        first = error.errors()[0]
        message = f"{first['loc'][0]!s:.80}: {first['msg'].removeprefix('Value error, ')}"
        raise BadInput(message, f"the parameters are {', '.join(tool.arguments.model_fields) or 'none'}") from None


def _tool(*, read_only: bool = False) -> Callable[[Callable[..., Json]], Callable[..., Json]]:
    """Registers a tool. A parameter ``claim`` is not an argument: ``call`` finds it from those that name it."""

    def register(function: Callable[..., Json]) -> Callable[..., Json]:
        types = get_type_hints(function, include_extras=True)
        _, *parameters = inspect.signature(function).parameters.values()
        fields: Json = {
            each.name: (types[each.name], ... if each.default is each.empty else each.default)
            for each in parameters
        }
        if fields.pop("claim", None):
            fields = {
                "handoff_id": (HandoffId, ...),
                "worker_id": (WorkerId, ...),
                **fields,
                "fence": (Fence, None),
            }
        model = create_model(function.__name__, __config__=ConfigDict(strict=True, extra="forbid"), **fields)
        TOOLS[function.__name__] = Tool(function, model, read_only)
        return function

    return register


# -----------------------------------------------------------------------------------------------------------------
# Finding and creating work.


@_tool(read_only=True)
def dhp_list(
    connection: Connection,
    status: str | None = None,
    task_kind: str | None = None,
    limit: Annotated[int, _OR_TEXT] = 100,
    offset: Annotated[int, _OR_TEXT] = 0,
) -> Json:
    """List unfinished handoffs, oldest first. Call it at the start of a conversation to find work that was left.

    Status "dispatched" waits for dhp_claim, and "orphaned" for dhp_recover. "running" has a live owner; if
    held_here is true, that is this connection, and dhp_recover with the owner's worker_id continues it. "review"
    waits for a person. If more is true, ask again with a higher offset.
    """
    found = connection.service.call("list", status=status, task_kind=task_kind, limit=limit, offset=offset)
    return {"handoffs": [_describe_status(connection, each) for each in found["handoffs"]], "more": found["more"]}


@_tool()
def dhp_dispatch(  # noqa: PLR0913, PLR0917 - each argument is part of the intent
    connection: Connection,
    task_kind: str,
    inputs: Object,
    output_schema: Object,
    key: str | None = None,
    budget: OptionalObject = None,
    deadline: str | None = None,
    capabilities: OptionalObject = None,
    approvals: Annotated[list[str] | None, _OR_TEXT] = None,
) -> Json:
    """Create a handoff: a piece of work that outlives this conversation. Returns its handoff_id.

    Put everything that a successor needs into inputs. output_schema is the JSON Schema of the result; {} accepts
    any object. The same arguments return the same handoff, so give a new key to do the same work again.
    budget may set max_attempts (default 5), max_spend_usd and max_wallclock_s. deadline is an ISO 8601 time with
    a zone. capabilities lists allowed resources by domain, such as {"network": ["example.com"]}. approvals lists
    the action classes that need approval (default: all).
    """
    dispatched = connection.service.call(
        "dispatch", task_kind=task_kind, inputs=inputs, output_schema=output_schema, key=key, budget=budget,
        deadline=deadline, capabilities=capabilities, approvals=approvals,
    )  # fmt: skip
    return {"handoff_id": dispatched["handoff"]}


@_tool(read_only=True)
def dhp_status(connection: Connection, handoff_id: HandoffId) -> Json:
    """Return a handoff's status, owner, totals and pending approval, and its result once it is completed."""
    return _describe_status(connection, connection.service.call("status", handoff=handoff_id))


@_tool(read_only=True)
def dhp_last_checkpoint(connection: Connection, handoff_id: HandoffId) -> Json:
    """Return the state in a handoff's latest checkpoint, or null if it has none."""
    return {"state": connection.service.call("last_checkpoint", handoff=handoff_id)["checkpoint"]}


@_tool(read_only=True)
def dhp_health(connection: Connection) -> Json:
    """Check that the store can be reached, and count its unfinished handoffs."""
    return {**connection.service.call("health"), "lease_ttl_s": LEASE_S, "version": __version__}


def _contract(connection: Connection, handoff: str) -> Json:
    contract: Json = connection.service.call("intent", handoff=handoff)["contract"]
    return contract


def _describe_status(connection: Connection, status: Json) -> Json:
    """Returns the service's status of a handoff under dhp-protocol's names."""
    described = dict(status)
    handoff, request, question = described.pop("handoff"), described.pop("request"), described.pop("asked")
    ids = [f"{handoff}-{request}"] if request else []
    if status["status"] != "completed":
        del described["result"]
    if status["status"] in ("failed", "expired", "canceled"):
        described["error"] = status["detail"] or status["reason"]
    return described | {
        "handoff_id": handoff,
        "attempt": status["attempts"],
        "owner": status["owner"] or None,
        "held_here": not connection.shared and connection.holds(handoff),
        "approvals": [
            {"approval_id": each, "details": question, **dhp_approval_status(connection, each)} for each in ids
        ],
    }


# -----------------------------------------------------------------------------------------------------------------
# Owning work.


@_tool()
def dhp_claim(connection: Connection, handoff_id: HandoffId, worker_id: WorkerId) -> Json:
    """Become a handoff's only worker. Returns its fence, inputs, output_schema and resume_from.

    resume_from is the last checkpoint, or null: continue from there. The claim lasts as long as this connection,
    however long you think. The code "held" means that another worker is alive.
    """
    schema = _contract(connection, handoff_id)["output_schema"]
    granted = connection.claim(handoff_id, worker_id)
    shown = {name: granted[name] for name in ("fence", "resume_from", "attempt", "task_kind", "inputs")}
    return {**shown, "output_schema": schema, "fence_required": connection.shared}


@_tool()
def dhp_recover(connection: Connection, handoff_id: HandoffId, worker_id: WorkerId) -> Json:
    """Take over a handoff whose worker is gone. Answers like dhp_claim: continue from resume_from.

    The former worker can no longer write. Before you repeat a side effect, ask dhp_effect_done.
    """
    return dhp_claim(connection, handoff_id, worker_id)


@_tool()
def dhp_checkpoint(connection: Connection, claim: Claim, state: Object) -> Json:
    """Save your progress durably. Call it after every step that you would not want to repeat.

    state replaces the previous checkpoint, so it must hold all that a successor needs. seq counts from 0.
    """
    connection.call(claim, "checkpoint", state=state)
    claim.repeats = 0
    return {"seq": connection.service.call("status", handoff=claim.handoff)["checkpoints"] - 1}


@_tool()
def dhp_heartbeat(connection: Connection, claim: Claim) -> Json:
    """Check that you still own a handoff. You need not call it to keep one: the server sends heartbeats."""
    connection.call(claim, "heartbeat")
    return {}


@_tool()
def dhp_complete(
    connection: Connection, claim: Claim, result: Annotated[Any, WithJsonSchema({"type": "object"})]
) -> Json:
    """End a handoff with its result, which must satisfy the output_schema.

    After the code "result_rejected", correct the result and call again; each rejection uses up an attempt. If the
    schema asks for something other than an object, pass it as a JSON string.
    """
    connection.call(
        claim, "complete", result=_result(result, _contract(connection, claim.handoff)["output_schema"])
    )
    claim.stopped.set()
    return {}


def _result(raw: Any, schema: Any) -> Any:
    """Decodes a result. It must be an object, unless the schema restricts results and accepts this one."""
    values = [raw]
    with suppress(ValueError):
        values.insert(0, _parse_if_json(raw))
    if isinstance(values[0], dict):
        return values[0]
    for value in values:
        if isinstance(schema, dict) and schema and not problem(schema, parse(validation.json("result", value))):
            return value
    raise BadInput("result: it is not a JSON object, nor another value that the output_schema asks for")


@_tool()
def dhp_release(connection: Connection, claim: Claim) -> Json:
    """Give up an unfinished handoff, so that another worker can continue from its last checkpoint."""
    connection.call(claim, "release")
    claim.stopped.set()
    return {}


@_tool()
def dhp_fail(connection: Connection, claim: Claim, reason: str) -> Json:
    """End a handoff that cannot be done. No worker will retry it."""
    connection.call(claim, "fail", reason=reason)
    claim.stopped.set()
    return {}


# -----------------------------------------------------------------------------------------------------------------
# Side effects, budgets and capabilities.


@_tool()
def dhp_record_effect(connection: Connection, claim: Claim, step_id: str, result: Object) -> Json:
    """Store the receipt of a side effect, such as a payment, right after you performed it.

    step_id must be the same in every attempt. The first receipt stands: recorded is false if there was one.
    """
    return connection.call(claim, "record_effect", step=step_id, result=result)


@_tool(read_only=True)
def dhp_effect_done(connection: Connection, handoff_id: HandoffId, step_id: str) -> Json:
    """Return the receipt of a side effect as result, or null if it has none. If done is true, do not repeat it."""
    effect = connection.service.call("effect", handoff=handoff_id, step=step_id)
    return {"done": effect["state"] == "done", "result": effect["result"]}


@_tool()
def dhp_note_spend(connection: Connection, claim: Claim, usd: Annotated[float, _OR_TEXT]) -> Json:
    """Add an amount in US dollars to a handoff's spend. Exceeding max_spend_usd ends the handoff."""
    connection.call(claim, "note_spend", usd=usd)
    return {}


@_tool()
def dhp_note_activity(connection: Connection, claim: Claim, digest: str) -> Json:
    """Report your current action as a short digest, such as a hash of a tool call.

    repeat_count says how often in a row you reported it since the last checkpoint. If it grows, you are in a loop.
    """
    validation.text("digest", digest)
    connection.call(claim, "note_activity")
    claim.digest, claim.repeats = digest, claim.repeats + 1 if digest == claim.digest else 1
    return {"repeat_count": claim.repeats}


@_tool(read_only=True)
def dhp_require_capability(connection: Connection, claim: Claim, domain: str, resource: str) -> Json:
    """Check that the dispatch allows a resource, such as example.com in the domain network, before you use it."""
    connection.call(claim, "require_capability", domain=domain, resource=resource)
    return {"granted": True}


# -----------------------------------------------------------------------------------------------------------------
# Approvals. An approval id is the handoff's id and the request's, so any server on the store can resolve it.


@_tool()
def dhp_request_approval(
    connection: Connection,
    claim: Claim,
    action_class: str,
    details: Object,
    wait_s: Annotated[float, _OR_TEXT] = 300,
) -> Json:
    """Ask for approval of an action whose class is, for example, destructive or financial. Returns an approval_id.

    Do not act until dhp_approval_status says "approved". You cannot answer your own request, and cannot write to
    the handoff while it is pending. It expires after wait_s seconds.
    """
    response = connection.call(
        claim, "request_approval", action=action_class, action_class=action_class, details=details, wait_s=wait_s
    )
    claim.requests.add(response["request"])
    request = (
        _EXEMPT + action_class if _is_exempt(connection, claim.handoff, action_class) else response["request"]
    )
    return {"approval_id": f"{claim.handoff}-{request}", "status": response["state"]}


@_tool(read_only=True)
def dhp_approval_status(connection: Connection, approval_id: str) -> Json:
    """Return a request's status: pending, approved, denied or expired. Only "approved" allows the action."""
    handoff, request = _split(approval_id)
    if request.startswith(_EXEMPT) and _is_exempt(connection, handoff, request.removeprefix(_EXEMPT)):
        return {"status": "approved", "action_class": request.removeprefix(_EXEMPT), "by": ""}
    found = connection.service.call("approval", handoff=handoff, request=request)
    return {"status": found["state"], "action_class": found["action"], "by": found["by"]}


@_tool()
def dhp_approve(connection: Connection, approval_id: str, approver: str = "an MCP client") -> Json:
    """Approve another connection's request, if your user says so. decided is false if it is no longer pending."""
    return _answer(connection, "approve", approval_id, approver)


@_tool()
def dhp_deny(connection: Connection, approval_id: str, approver: str = "an MCP client") -> Json:
    """Deny another connection's request. decided is false if it is no longer pending."""
    return _answer(connection, "deny", approval_id, approver)


def _answer(connection: Connection, operation: str, approval_id: str, approver: str) -> Json:
    validation.name("approver", approver)
    handoff, request = _split(approval_id)
    if (status := dhp_approval_status(connection, approval_id)["status"]) != "pending":
        return {"decided": False, "status": status}
    if connection.requested(handoff, request):
        message = f"handoff {handoff[:12]}: a requester cannot answer their own request"
        raise BadInput(
            message, "a person answers it from another connection, or with `dhp-sidecar review resolve`"
        )
    decided = False
    with suppress(NotNow):  # it was answered, or has expired, in the meantime
        connection.service.call(operation, handoff=handoff, request=request, approver=approver)
        decided = True
    return {"decided": decided, "status": dhp_approval_status(connection, approval_id)["status"]}


def _is_exempt(connection: Connection, handoff: str, action_class: str) -> bool:
    return not needs_approval(_contract(connection, handoff).get("approvals"), action_class)


def _split(approval_id: str) -> tuple[str, str]:
    found = _APPROVAL_ID.fullmatch(approval_id)
    if found is None:
        hint = "give the approval_id from dhp_request_approval or dhp_status"
        raise BadInput(f"{validation.short_repr(approval_id)} is not an approval id", hint)
    return found[1], found[2]
