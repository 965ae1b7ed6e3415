"""The OpenAPI document of the worker API, built from the signatures and docstrings of the service."""

from __future__ import annotations

import inspect
from functools import cache
from typing import Annotated, Any, Final, NotRequired, TypedDict, get_type_hints

import msgspec
from msgspec import Meta

import sidecar
from sidecar.base.records import Json
from sidecar.ops.orders import JSON, PROBLEM
from sidecar.worker.api.service import LEASE_RANGE_S, LISTED_MAX, WorkerService, signature_of
from sidecar.worker.storage.routes import KEY_HEADER, ROUTES
from sidecar.worker.validation import NAME_MAX, REASON_MAX

_NAMES: Final = ("task_kind", "worker_id", "step", "action", "request", "approver", "domain", "resource")
_LIMITS: Final = {
    **dict.fromkeys(_NAMES, Meta(min_length=1, max_length=NAME_MAX)),
    **dict.fromkeys(("count", "usd", "offset", "wait_s"), Meta(ge=0)),
    "handoff": Meta(pattern="^[0-9a-f]{64}$", description="The id that `dispatch` returned."),
    "fence": Meta(ge=1, description="The number that the claim returned."),
    "lease_s": Meta(ge=LEASE_RANGE_S[0], le=LEASE_RANGE_S[1]),
    "limit": Meta(ge=1, le=LISTED_MAX),
    "reason": Meta(max_length=REASON_MAX),
}

_ERRORS: Final = {
    "400": "`bad_input`",
    "401": "`no_proof`: no valid operator token",
    "403": "`capability_denied`, `approval_denied`, or the caller is refused",
    "404": "`unknown_handoff`, `bad_path`",
    "409": "`fenced`, `held`, `ended`, `not_now`, `budget_exhausted`, `unknown_outcome`",
    "413": "`too_large`",
    "415": "`bad_input`: the body is not `application/json`; `bad_encoding`",
    "422": "`result_rejected`",
    "503": "`overloaded`, or the store failed. Repeat the request with the same `Idempotency-Key`.",
}

_KEY: Final = {
    "name": KEY_HEADER, "in": "header", "schema": {"type": "string"},
    "description": "Any unique text. A request that is repeated with the same key and body is applied once.",
}  # fmt: skip


class Problem(TypedDict):
    """An error (RFC 9457). `code` is stable."""

    type: str
    title: str
    status: int
    detail: str
    code: str
    hint: NotRequired[str]
    retryable: NotRequired[bool]


@cache
def document() -> bytes:
    """Returns the document as JSON."""
    types = [Problem, *(each for operation in ROUTES for each in _types(operation))]
    (problem, *schemas), components = msgspec.json.schema_components(
        types, ref_template="#/components/schemas/{name}"
    )
    paths: dict[str, Json] = {}
    for (operation, (method, path)), answer in zip(ROUTES.items(), schemas[1::2], strict=True):
        paths.setdefault(path, {})[method.lower()] = _operation(operation, components.pop(operation), answer)
    errors = {
        status: {"description": text, "content": {PROBLEM: {"schema": problem}}}
        for status, text in _ERRORS.items()
    }
    token = {"type": "http", "scheme": "bearer", "description": "A line of the sidecar's --operator-token-file."}
    return msgspec.json.encode(
        {
            "openapi": "3.1.0",
            "info": {"title": "DHP worker API", "version": sidecar.__version__},
            "security": [{"operator": []}, {}],
            "paths": paths,
            "components": {"schemas": components, "responses": errors, "securitySchemes": {"operator": token}},
        }
    )


def _types(operation: str) -> tuple[type, Any]:
    """Returns the types of an operation's arguments and of its answer."""
    hints = get_type_hints(getattr(WorkerService, operation))
    fields = []
    for name, parameter in [*signature_of(operation).parameters.items()][1:]:
        limited = name in _LIMITS and isinstance(hints[name], type)
        kind = Annotated[hints[name], _LIMITS[name]] if limited else hints[name]
        fields.append(
            (name, kind, msgspec.NODEFAULT if parameter.default is parameter.empty else parameter.default)
        )
    return msgspec.defstruct(operation, fields, kw_only=True, forbid_unknown_fields=True), hints["return"]


def _operation(operation: str, arguments: Json, answer: Json) -> Json:
    method, path = ROUTES[operation]
    summary, _, details = (inspect.getdoc(getattr(WorkerService, operation)) or "").partition("\n\n")
    fields, required = arguments["properties"], arguments["required"]
    described: Json = {"operationId": operation, "summary": summary, "description": details, "parameters": []}
    if "{handoff}" in path:
        required.remove("handoff")
        described["parameters"] += [
            {"name": "handoff", "in": "path", "required": True, "schema": fields.pop("handoff")}
        ]
    if method == "GET":
        for name, schema in fields.items():
            first = schema.get("anyOf", [schema])[0]  # a query has no null
            described["parameters"] += [
                {"name": name, "in": "query", "required": name in required, "schema": first}
            ]
    else:
        described["parameters"] += [_KEY]
        described["requestBody"] = {"required": True, "content": {JSON: {"schema": arguments}}}
    errors = {status: {"$ref": f"#/components/responses/{status}"} for status in _ERRORS}
    return {
        **described,
        "responses": {"200": {"description": "Done.", "content": {JSON: {"schema": answer}}}, **errors},
    }
