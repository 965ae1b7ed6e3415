"""Conversion of exceptions to one client-facing error form, which each binding then encodes.

An error therefore reads the same on every binding. The details of unexpected exceptions go only to the log.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterable
from typing import NamedTuple

from bridge.a2a.protocol.faults import A2AFault, error_object, refusal_object, refusal_of
from sidecar.base.errors import AgentRefuses, Overloaded, RpcError, SidecarError
from sidecar.base.records import Json
from sidecar.base.responses import AgentResponse
from sidecar.relay.front.asgi import JSON, Headers, encode_headers, merge_headers

log = logging.getLogger(__name__)

RETRY = (b"retry-after", b"1")


class Failure(NamedTuple):
    """An error encoded for a binding.

    Attributes:
        body: JSON text.
        headers: further response headers.
        complete: the body alone marks an error, so it may follow a success status.
        agent: the agent's own HTTP failure. Its headers, and its body if it has one, are used if the response has
            not started yet.
    """

    status: int
    body: bytes
    headers: Iterable[tuple[bytes, bytes]] = ()
    complete: bool = False
    agent: AgentResponse | None = None

    def response(self, more: Iterable[tuple[bytes, bytes]] = ()) -> tuple[int, bytes, Headers]:
        """Returns the status, body and headers of a response that consists of this error."""
        if self.agent is None:
            return self.status, self.body, [JSON, *((RETRY,) if self.status == 503 else ()), *self.headers, *more]
        headers = merge_headers([*self.headers, *more], encode_headers(self.agent.headers))
        if self.agent.body is None:
            return self.status, self.body, [JSON, *headers]
        return self.status, self.agent.body, headers


def response_of(error: Exception) -> AgentResponse | None:
    """Returns the agent's HTTP failure behind an error, if there is one."""
    return error.response if isinstance(error, SidecarError) else None


def error_of(error: Exception) -> Json:
    """Converts an exception to a JSON-RPC ``error`` object, from which the other bindings' forms are derived.

    A2A errors (``A2AFault``, ``RpcError``) pass unchanged. Other sidecar errors become internal errors that carry
    their code and whether a retry may help. Unexpected exceptions are logged and their details withheld.
    """
    if isinstance(error, A2AFault):
        return error.error_object()
    if isinstance(error, RpcError):
        wire_error: Json = {"code": error.number, "message": error.message}
        if error.data is not None:
            wire_error["data"] = error.data
        return wire_error
    if isinstance(error, AgentRefuses):
        agent = error.response or AgentResponse(401)
        status = 403 if agent.status == 403 else 401
        return refusal_object(
            status, f"The agent refuses the credentials: {error}", agent.header("www-authenticate")
        )
    if isinstance(error, SidecarError):
        log.log(logging.DEBUG if isinstance(error, Overloaded) else logging.WARNING, "request failed: %s", error)
        metadata = {"code": error.code, "retryable": str(error.retryable).lower()}
        return error_object("Internal", f"Internal error: {error.message}", metadata)
    log.error("request failed with an unexpected error", exc_info=error)
    return error_object("Internal")


def refusal(error: Json) -> tuple[int, Headers]:
    """Returns the HTTP status and headers if the error is an agent's refusal of credentials, else (0, [])."""
    status, challenge = refusal_of(error)
    return status, [(b"www-authenticate", challenge.encode("latin-1", "replace"))] if challenge else []


def is_final_error(error: Exception) -> bool:
    """Returns whether an error is the message's final answer, so that its messageId may be reused.

    An error from the agent is final. After a sidecar failure the outcome is unknown, and a retry with the same
    messageId must attach to the original. An internal error without details could be either, so it counts as the
    sidecar's.
    """
    return isinstance(error, RpcError) and (
        error.number != -32603 or error.data is not None or bool(error.response)
    )


def unusable_card_error(status: int) -> A2AFault:
    """Returns the error for an agent that answered GetExtendedAgentCard without a card."""
    text = f"The agent answered GetExtendedAgentCard with HTTP {status} and no card"
    if status in (502, 504):  # the sidecar's own statuses for an agent that is down
        text = f"The agent did not answer GetExtendedAgentCard (HTTP {status}): it may be down"
    return A2AFault("InvalidAgentResponse", text)


def unauthenticated(reason: str, challenge: str) -> RpcError:
    """Returns the error for missing or invalid credentials: 401 or UNAUTHENTICATED, with a challenge."""
    error = refusal_object(401, f"Unauthenticated: {reason}", challenge)
    return _with_status(error, 401, ("www-authenticate", challenge))


def forbidden(reason: str) -> RpcError:
    """Returns the error for a request that no credentials permit: 403 or PERMISSION_DENIED."""
    return _with_status(refusal_object(403, f"Forbidden: {reason}"), 403)


def over_limit(option: str, limit: str, wait_s: float) -> RpcError:
    """Returns the error for a caller above one of its limits: 429 or RESOURCE_EXHAUSTED, with ``Retry-After``."""
    wait = str(math.ceil(wait_s))
    metadata = {"code": "rate_limited", "limit": option, "retryable": "true", "retryAfter": wait}
    error = error_object("Internal", f"Too many requests: a caller may have {limit} ({option})", metadata)
    return _with_status(error, 429, ("retry-after", wait))


def unavailable(message: str, code: str = "auth_unavailable") -> RpcError:
    """Returns the error for credentials that cannot be checked now: 503 or UNAVAILABLE."""
    error = error_object("Internal", message, {"code": code, "retryable": "true"})
    return _with_status(error, 503, ("retry-after", "1"))


def _with_status(error: Json, status: int, *headers: tuple[str, str]) -> RpcError:
    """Returns an error that each binding encodes as it would encode an agent's failure with this status."""
    return RpcError(error["code"], error["message"], error["data"]).with_response(AgentResponse(status, headers))


def too_large(bytes_max: int) -> A2AFault:
    """Returns the error for a request above the size limit. The HTTP status is 413 on every binding."""
    return A2AFault("InvalidRequest", f"Payload too large: a request may have at most {bytes_max} bytes")
