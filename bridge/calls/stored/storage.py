"""How calls are stored: which members are encrypted, and how a stored answer is given to a new request."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from bridge.calls.content.answers import request_ids, with_ids
from bridge.calls.identity.credentials import holds_secret, secrets_of
from bridge.calls.identity.headers import IDEMPOTENCY_KEYS, REQUEST_IDS, SESSION_HEADER
from bridge.calls.identity.keys import Call, caller_keys_after
from bridge.calls.services.apis import MODELS, Api
from bridge.calls.stored.ledger import content_members
from bridge.jsontext import Json, object_at
from bridge.secret_names import SECRET_STORE, is_secret_header

Headers = Sequence[tuple[str, str]]

PRIVATE: Final = (
    "session",
    "own_session",
    "own_key",
    "message_ids",
    "ids",
    "server_ids",
    "varying",
    "secret_rows",
    "exact",
)
"""The members of intents and replays that are always encrypted. An agent may use a random id as a password."""

_NOT_STORED: Final = ("date", SESSION_HEADER)
_SHORTEST_ID: Final = 8


def stored_answer(  # noqa: PLR0913
    call: Call,
    path: str,
    sent: Mapping[str, str],
    headers: Headers,
    content: bytes,
    decoded: bytes,
    *,
    has_secret: bool = False,
) -> tuple[Json, Json]:
    """Returns the members of an ``answer`` entry: those that are stored in clear, and those to encrypt.

    Args:
        call: the call.
        path: the request's path and query.
        sent: the request's headers.
        headers: the answer's headers.
        content: the answer's body as it arrived.
        decoded: the content without its ``content-encoding``.
        has_secret: the detector has found a secret in the content.
    """
    secrets = [*secrets_of(path, sent, call.body), *call.fresh.secret_bytes()]
    has_body = not call.label.startswith("HEAD ")
    kept = [
        [*each] for each in headers if each[0] not in _NOT_STORED and (each[0] != "content-length" or not has_body)
    ]
    clear = [
        each
        for each in kept
        if not (is_secret_header(each[0]) or holds_secret(each[1].encode("latin-1"), secrets))
    ]
    public: Json = {"headers": clear}
    private: Json = {"headers": kept} if clear != kept else {}
    is_secret = (
        has_secret or asks_for_secret(call, sent) or holds_secret(decoded, secrets, of_model=call.api in MODELS)
    )
    (private if is_secret else public).update(content_members(content))
    if private and not is_secret and all(each in clear or each[0] == "set-cookie" for each in kept):
        public["lacks_only_cookies"] = True
    if ids := request_ids(call.body):
        public["request_ids"] = ids
    if keys := caller_keys_after(call, (value for name, value in headers if name == "set-cookie")):
        public["caller_keys"] = keys
    echoed = {
        name: value
        for name in (*REQUEST_IDS, *IDEMPOTENCY_KEYS)
        if (value := sent.get(name))
        and (any(value == each[1] for each in kept) or _is_in_body(name, value, decoded))
    }
    return public | ({"echoed": echoed} if echoed else {}), private


def stored_local_answer(call: Call, content: bytes, content_type: str, *, has_secret: bool) -> tuple[Json, Json]:
    """Like ``stored_answer``, for a step that is no HTTP call."""
    secrets = [*secrets_of("", {}, call.body), *call.fresh.secret_bytes()]
    public, members = {"headers": [["content-type", content_type]]}, content_members(content)
    is_secret = has_secret or asks_for_secret(call, {}) or holds_secret(content, secrets)
    return (public, members) if is_secret else (public | members, {})


def asks_for_secret(call: Call, sent: Mapping[str, str]) -> bool:
    """Whether a call exchanges a code, or goes to a store of secrets, whose answers name them ``value``."""
    if call.api is Api.CODE_EXCHANGE:
        return True
    action = object_at(call.body).get("Action")  # AWS's query protocol
    operation = f"{call.content['path']} {call.label} {sent.get('x-amz-target', '')} {action}"
    return call.api not in MODELS and SECRET_STORE.search(operation) is not None


def _is_in_body(name: str, value: str, content: bytes) -> bool:
    return name in REQUEST_IDS and len(value) >= _SHORTEST_ID and value.encode("latin-1") in content


def echoed_headers(answer: Mapping[str, Any], sent: Mapping[str, str]) -> list[tuple[str, str]]:
    """Returns a stored answer's headers, with the ids of a new request where they echo the old request's ids."""
    new = {old: sent.get(name, old) for name, old in answer.get("echoed", {}).items()}
    return [(name, new.get(value, value)) for name, value in answer["headers"]]


def echoed_content(call: Call, answer: Mapping[str, Any], sent: Mapping[str, str], content: bytes) -> bytes:
    """Returns a stored answer's decoded content, with the ids of a new request where it echoes the old ids."""
    content_type = dict(answer["headers"]).get("content-type", "").lower()
    if "request_ids" in answer or call.api is Api.MCP_CALL:
        content = with_ids(call.api, answer.get("request_ids", ()), request_ids(call.body), content_type, content)
    # Other formats have lengths or checksums.
    is_text = any(each in content_type for each in ("json", "text/", "xml"))
    for name, old in answer.get("echoed", {}).items():
        if is_text and _is_in_body(name, old, content):
            content = content.replace(old.encode("latin-1"), sent.get(name, old).encode("latin-1"))
    return content


def fits_request(answer: Mapping[str, Any], sent: Mapping[str, str]) -> bool:
    """Whether a stored answer makes sense for a request. In format 1, a 304 matched one without a condition."""
    return answer["status"] != 304 or "if-none-match" in sent or "if-modified-since" in sent
