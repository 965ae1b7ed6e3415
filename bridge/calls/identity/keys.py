"""The identity of a call: its keys, whether it is an effect, and how it differs from another call.

A call equals a recording if three things are equal: the *key* (target, method, path, query and canonical body),
the *headers* that are not known to vary, and the *caller* that its credentials name. Each has an exact digest and
a looser one, which ignores fresh values or a token's renewal.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from fnmatch import fnmatchcase
from functools import partial
from hashlib import sha256
from typing import Any, Final
from urllib.parse import parse_qsl, unquote

from bridge import step_kinds
from bridge.calls.content.answers import without_ids
from bridge.calls.content.lenient import parse_leniently
from bridge.calls.identity import headers as known_headers
from bridge.calls.identity import start_values
from bridge.calls.identity.credentials import cookies_of, identity_of, shown_path
from bridge.calls.identity.fresh import FRESH_HEADER, Fresh, masked, masked_metadata
from bridge.calls.identity.principals import principal_of
from bridge.calls.identity.volatile import steady_body, steady_headers
from bridge.calls.services.apis import EXEMPTIONS, MODELS, UNJOURNALLED, Api, classify, is_mcp_list, is_stateless
from bridge.calls.services.children import ChildMessage, subscribed_task
from bridge.canonical import canonical_digest, canonical_items
from bridge.errors import MalformedJson
from bridge.incremental import Array, mapped
from bridge.jsontext import Json, object_at, parse
from bridge.secret_names import is_credential, is_secret_header
from bridge.step_kinds import StepKind, kind_of_target

MASKS: Final = {
    "uuid": r"[0-9a-fA-F]{8}(?:-?[0-9a-fA-F]{4}){3}-?[0-9a-fA-F]{12}",
    "time": (
        r"\d{4}-\d\d-\d\d|T?\d?\d:\d\d(?::\d\d(?:[.,]\d+)?)?(?:Z|[+-]\d\d:?\d\d| ?[AP]M)?"
        r"|\b1\d{9}(?:\d{3}|\d{6}|\d{9}|\.\d+)?\b"  # since 1970
    ),
}
"""The predefined masks, by their names in ``record.masks``."""

FUNCTIONS, COMMANDS, DATABASES = step_kinds.FUNCTIONS, step_kinds.COMMANDS, step_kinds.DATABASES

_KINDS: Final = dict.fromkeys(MODELS, StepKind.MODEL) | {
    Api.MCP_CALL: StepKind.MCP,
    Api.A2A_MESSAGE: StepKind.CHILD,
}
_KEYED_HEADERS: Final = ("range", "soapaction", "x-amz-target", "x-http-method-override")
"""The headers that the key itself covers. Changing them would change the keys of stored recordings."""
_PRESIGNED = re.compile(r"x-(amz|goog)-(signature|date|expires|security-token|signedheaders)", re.IGNORECASE)
_BOUNDARY = re.compile(r'boundary="?([^";]+)"?', re.IGNORECASE)
_PART_NAME = re.compile(rb'[; ]name="?([^";\r]+)')
_FIELD_BYTES: Final = 4096
_OUTLINE_NODES: Final = 2048
_OUTLINE_ITEMS: Final = 32
"""Of a longer list, an outline tells which item differs, but not where."""
_OUTLINE_ENDS: Final = 8
"""Of such a list in a prompt, it tells that only for this many items at each end. The others share one digest."""
_PLACE = re.compile(r"\[\d+(?::(\d+))?\]")
_NAME_MAX: Final = 40


class Effect(StrEnum):
    """Whether a call may be sent again when its outcome is unknown."""

    NONE = ""  # a model call or a safe method
    REPEATABLE = "repeatable"  # declared safe to repeat
    IDEMPOTENT = "idempotent"  # the target honours Idempotency-Key, so only the same call may be repeated
    ONCE = "once"

    @property
    def guarded(self) -> bool:
        """Whether sending it in a different form could do harm."""
        return self in (Effect.IDEMPOTENT, Effect.ONCE)


@dataclass(frozen=True, slots=True)
class CallRules:
    """The operator's declarations.

    Attributes:
        idempotent, repeatable, effects: each item is ``TARGET``, ``TARGET/PATH`` or ``TARGET#TOOL``, with
            ``*`` wildcards.
        masks: text in a model's request that may differ between runs.
    """

    idempotent: Sequence[str] = ()
    repeatable: Sequence[str] = ()
    masks: Sequence[re.Pattern[str]] = ()
    effects: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class CallContext:
    """The proxy's facts about a request, besides its content.

    Attributes:
        url: the request's address at the upstream.
        digest_keys: the keys for the digests of credentials, the current key first.
        issued: the identities of the tokens that OAuth servers were seen to issue.
        read_only: the tools that the MCP server at this address has listed with ``readOnlyHint``.
        principals: the principals that issuers have shown, by their credentials' fingerprints.
    """

    url: str = ""
    digest_keys: Sequence[bytes] = (b"",)
    issued: Mapping[str, str] = field(default_factory=dict)
    read_only: Collection[str] = ()
    principals: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Call:
    """One request of the agent.

    Attributes:
        label: method, target and path or tool, without anything secret.
        body: the parsed JSON or form body, or None.
        content: the parts of the request that the key covers, with the operator's masks applied and without
            a model call's volatile parts.
        key: equal for equal requests.
        masked_key: equal for requests that differ only in masked text, volatile parts, fresh values and
            JSON-RPC ids.
        other_keys: further digests that a recording's ``masked_key`` may equal.
        headers: the headers that count, without credentials.
        header_keys: the digests of ``headers``, exact and without fresh values.
        caller_keys: keyed digests of the credentials and of their identities, two for each digest key.
        address: the path and the query's parameters, decoded.
        fresh: the ids, clock readings and secrets in it that the run has generated, as the hook reports them.
        own_key: the idempotency key that the agent sent, or "".
        is_retry: the client says that it has tried this request before.
        child: the A2A message that it sends, if it does.
        is_subscription: it follows the events of an A2A task.
        credentials: the names and values that ``caller_keys`` cover.
        private: the members of its body that are never stored.
        names: those under which it may be declared.
        parent: the step of the command that makes it, or 0.
    """

    target: str
    label: str
    api: Api
    effect: Effect
    body: object
    content: Json
    key: str
    masked_key: str
    other_keys: tuple[str, ...] = ()
    headers: Mapping[str, str] = field(default_factory=dict)
    header_keys: tuple[str, ...] = ("",)
    caller_keys: tuple[str, ...] = ("",)
    address: Sequence[object] = ()
    fresh: Fresh = Fresh()  # noqa: RUF009 - immutable
    session: str = ""
    own_key: str = ""
    is_retry: bool = False
    child: ChildMessage | None = None
    is_subscription: bool = False
    credentials: Sequence[tuple[str, str]] = field(default=(), repr=False)
    context: CallContext = field(default_factory=CallContext, repr=False)
    private: Collection[str] = ()
    parent: int = 0
    kind: StepKind = StepKind.HTTP
    names: Sequence[str] = field(default=(), repr=False)

    @property
    def message_ids(self) -> tuple[str, ...]:
        """The message id and the context id of an A2A message; () for any other call."""
        return () if self.child is None else (self.child.message_id, self.child.context)

    @property
    def may_be_a2a(self) -> bool:
        """Whether its answer may be about an A2A task."""
        is_rpc = isinstance(self.body, dict) and "jsonrpc" in self.body and self.api is not Api.MCP_CALL
        return is_rpc or self.child is not None or "/tasks" in self.content["path"]

    @property
    def has_fresh_context(self) -> bool:
        """Whether the run may have made up the context id of its message. A hook that saw the message id knows."""
        message_id, context = self.message_ids
        reported = {*self.fresh.varying, *self.fresh.id_texts()}
        if any(each in message_id for each in reported):
            return any(each in context for each in reported)
        return re.search(MASKS["uuid"], context) is not None

    @property
    def exemption(self) -> str:
        """The name of the rule by which the call is no step, or "" if there is none."""
        return EXEMPTIONS.get(self.api, "")

    @property
    def server(self) -> str:
        """For a call in an MCP session, a digest that tells the servers of one target apart."""
        return self.session and _digest({"path": self.address[:1]})[:8]

    @property
    def is_optional(self) -> bool:
        """Whether a run may leave it out. It asks an MCP server for a list, and clients cache those."""
        return self.api is Api.MCP_CALL and is_mcp_list(self.body)

    @property
    def principal_keys(self) -> tuple[str, ...]:
        """Keyed digests of the caller, one for each digest key; () unless an issuer has shown a principal."""
        context = self.context
        shown = {value: principal_of(value, context.principals) for _, value in self.credentials}
        if not any(shown.values()):
            return ()
        named = [(name, shown[value] or identity_of(value, context.issued)) for name, value in self.credentials]
        return tuple(hmac.digest(key, ascii(named).encode(), "sha256").hex()[:32] for key in context.digest_keys)

    def differences(self, recorded: Json) -> list[str]:
        """See the function ``differences``."""
        return differences(recorded, self)

    def text(self) -> str:
        """Returns what identifies the call, to search for ids. Frameworks fill an A2A message's metadata."""
        body, varying = self.content["body"], self.fresh.varying
        # Only the hook has seen the ids in a transaction, and in a body that is known here by its digest.
        is_hidden = self.kind is StepKind.SQL or (self.body is None and "content-type" in self.headers)
        body = masked_metadata(body, varying) if self.child else body
        return repr([self.address, self.headers, body, varying if is_hidden else ()])

    @property
    def may_show_start(self) -> bool:
        """Whether it is a prompt whose process has read the clock at its start."""
        return self.api in MODELS and not self.effect and bool(self.fresh.start_texts or self.fresh.start_readings)

    def keys_without(self, earlier: Collection[str], starts: Sequence[start_values.Places] = ()) -> set[str]:
        """Returns the loose keys that earlier runs may have stored for it.

        Args:
            earlier: see ``key_without_fresh``.
            starts: the texts that showed the starts of those runs' processes.
        """
        starts = starts if self.may_show_start else ()
        bodies = (start_values.as_recorded(self.content["body"], self.fresh, places) for places in starts)
        sent = [replace(self, content=self.content | {"body": body}) for body in bodies]
        keys = {key_without_fresh(call, texts) for call in (self, *sent) for texts in ((), earlier)}
        return keys | {_digest(call.content) for call in sent}  # the key of a call that had no fresh value


_NO_CONTEXT = CallContext()


def describe(  # noqa: PLR0913
    target: str,
    method: str,
    path: str,
    headers: Mapping[str, str],
    data: bytes,
    *,
    rules: CallRules,
    context: CallContext = _NO_CONTEXT,
    parsed: Json | None = None,
) -> Call:
    """Identifies a request.

    Args:
        target: the route's name or the host.
        method: the HTTP method, in upper case.
        path: the path and query.
        headers: the request's headers, by lower-case name.
        data: the body, decompressed.
        rules: the operator's declarations.
        context: the proxy's facts about the request.
        parsed: the value of ``data``, if the caller has it.
    """
    described = partial(_described, target, method, path, headers, data, rules=rules, context=context)
    call = described(parsed or parsed_body(data, headers.get("content-type", "")))
    if call.body is not None or (body := parse_leniently(data)) is None:
        return call
    lenient = described(body)
    # The bytes of any other request identify it, and the proxy must not rewrite them.
    return call if lenient.api in (Api.HTTP, Api.A2A_MESSAGE) else lenient


def _described(  # noqa: PLR0913
    target: str, method: str, path: str, headers: Mapping[str, str], data: bytes, body: object, *,
    rules: CallRules, context: CallContext,
) -> Call:  # fmt: skip
    content_type = headers.get("content-type", "")
    fields = multipart_fields(data, content_type) if body is None else body
    api, is_effect = classify(method, context.url or f"http://{target}{path}", headers, fields)
    bare, _, query = path.partition("?")
    child = ChildMessage.of(path, headers, body) if api is Api.HTTP and method == "POST" else None
    subscribes = subscribed_task(bare, body) is not None
    if child is not None or subscribes:
        api, is_effect = Api.READ if subscribes else Api.A2A_MESSAGE, not subscribes
    of_model, pairs, fresh = api in MODELS, _pairs(query), Fresh.parse(headers.get(FRESH_HEADER, ""))
    keyed = _opaque(data, content_type) if body is None else without_ids(body) if api is Api.MCP_CALL else body
    if isinstance(keyed, dict):
        keyed = {name: value for name, value in keyed.items() if not is_credential(name)}
    parameters = sorted(
        (each for each in pairs if not is_credential(each[0], of_model=of_model)), key=lambda p: p[0]
    )
    content: Json = {
        "path": f"{method} {target}{bare}".encode(errors="replace").decode(),
        "query": _digest(parameters),
        "headers": _digest([ascii(headers.get(name)) for name in _KEYED_HEADERS]),
        "body": keyed,
    }
    key = masked_key = _digest(content)
    content["body"] = without_ids(child.with_ids(keyed, "", "") if child else keyed)
    # An id in a tool's arguments may name another customer, so the operator's masks cover only prompts.
    if rules.masks and of_model and not is_effect:
        content["body"] = _masked(content["body"], rules.masks)
    if content["body"] is not keyed:
        masked_key = _digest(content)
    tool = _tool(body) if api is Api.MCP_CALL else None
    suffix = "" if tool is None else f"#{tool}"
    names = _names(target, bare, suffix, *[bare.rstrip("/") + suffix] * bool(suffix), url=context.url)
    is_effect = is_effect and tool not in context.read_only
    may_be_declared = api is not Api.MCP_SESSION and not (api is Api.MCP_CALL and is_mcp_list(body))
    is_effect = is_effect or (may_be_declared and is_listed(names, rules.effects))
    api = Api.HTTP if is_effect and api in UNJOURNALLED else api
    effect = _declared(names, rules) if is_effect else Effect.NONE
    counted = _counted_headers(headers, of_model=of_model)
    credentials = [] if of_model else _credentials(headers, pairs, body)
    call = Call(
        target,
        f"{method} {target}{suffix[: 2 * _NAME_MAX] or shown_path(bare)}",
        api,
        Effect.IDEMPOTENT if child and effect is Effect.ONCE else effect,  # the proxy reattaches to a child
        body,
        content,
        key,
        masked_key,
        headers=counted,
        header_keys=_header_keys(counted, fresh),
        caller_keys=_caller_keys(credentials, context),
        address=[unquote(content["path"], errors="backslashreplace"), parameters],
        fresh=fresh,
        session=headers.get(known_headers.SESSION_HEADER, ""),
        own_key=known_headers.own_key(headers)[1],
        is_retry=known_headers.is_retry(headers),
        child=child,
        is_subscription=subscribes,
        credentials=credentials,
        context=context,
        kind=kind_of_target(target) or _KINDS.get(api, StepKind.HTTP),
        names=names,
    )
    return _with_loose_keys(call)


def describe_local(
    kind: StepKind, target: str, operation: str, data: bytes, settings: Mapping[str, str], context: CallContext
) -> Call:
    """Identifies a step that is no HTTP call, as an effect. Its kind gives it a label, and may relax the effect.

    Its keys are those of a JSON request. Changing them would change the keys of stored recordings.

    Args:
        kind: the step's kind.
        target: the server, the database or a reserved name.
        operation: a verb and a path, such as ``SMTP /mail``. It is ``POST /`` if the data says everything.
        data: a JSON object with the step's arguments.
        settings: further texts that must be equal, by names of headers; and ``FRESH_HEADER``, if there is one.
        context: has the keys for digests.
    """
    verb, _, path = operation.partition(" ")
    settings, body = {"content-type": "application/json", **settings}, parsed_body(data, "")
    keyed = (
        _opaque(data, "") if body is None else {n: v for n, v in object_at(body).items() if not is_credential(n)}
    )
    line = f"{verb} {target}{path}".encode(errors="replace").decode()
    content = {"path": line, "query": _NO_QUERY, "headers": _NO_KEYED_HEADERS, "body": keyed}
    key, fresh = _digest(content), Fresh.parse(settings.get(FRESH_HEADER, ""))
    counted, credentials = _counted_headers(settings, of_model=False), _credentials(settings, (), body)
    call = Call(
        target, line, Api.HTTP, Effect.ONCE, body, content, key, key, headers=counted,
        header_keys=_header_keys(counted, fresh), caller_keys=_caller_keys(credentials, context),
        address=[unquote(line, errors="backslashreplace"), []], fresh=fresh, credentials=credentials,
        context=context, kind=kind,
    )  # fmt: skip
    return _without_fresh(call)


def is_declared(target: str, path: str, patterns: Sequence[str]) -> bool:
    """Returns whether one of the operator's declarations names a target, or a path at it."""
    return is_listed(_names(target, path), patterns)


def _with_loose_keys(call: Call) -> Call:
    """Returns a call whose ``masked_key`` and ``header_keys`` leave out its fresh and volatile values."""
    if call.api not in MODELS or call.effect:
        return _without_fresh(call)
    stateless = is_stateless(call.context.url)
    body = steady_body(call.api, call.content["body"], is_stateless=stateless)
    counted = steady_headers(call.headers, is_stateless=stateless)
    if (body, counted) != (call.content["body"], call.headers):
        content, header_keys = call.content | {"body": body}, _header_keys(counted, call.fresh)
        call = replace(
            call, content=content, masked_key=_digest(content), headers=counted, header_keys=header_keys
        )
    return _without_fresh(call)


def _header_keys(counted: Mapping[str, str], fresh: Fresh) -> tuple[str, str]:
    key, steady = _digest(counted, 16), masked(counted, [*fresh.varying, *fresh.id_texts()])
    return key, key if steady == counted else _digest(steady, 16)


def _without_fresh(call: Call) -> Call:
    if not ((fresh := call.fresh).varying or fresh.ids):
        # A message has a new id in each run, and an earlier run's hook may have reported it.
        return replace(call, other_keys=(*call.other_keys, key_without_fresh(call))) if call.child else call
    return replace(call, masked_key=key_without_fresh(call), other_keys=(call.masked_key,))


def key_without_fresh(call: Call, earlier: Iterable[str] = ()) -> str:
    """Returns a call's key without its fresh values.

    An id counts except in a prompt: the agent would report another reference than the one that its target got.
    So does a clock reading in an effect, except in the metadata that frameworks add to an A2A message.

    Args:
        call: the call.
        earlier: the varying texts of earlier runs, which a replayed answer may have brought into this call.
    """
    ids = call.fresh.id_texts() if call.api in MODELS and not call.effect else ()
    parts = [call.address, call.content["headers"], call.content["body"]]
    texts = [*call.fresh.varying, *ids, *earlier]
    if call.effect and call.api not in MODELS:
        # The hook gives a re-run the same clock readings, so a different time makes this a different effect.
        parts[2] = masked_metadata(parts[2], texts) if call.child else parts[2]
        texts = [each for each in texts if re.fullmatch(MASKS["uuid"], each)]  # see ``steps.replaced_ids``
    return _digest(masked(parts, texts))


def caller_keys_after(call: Call, set_cookies: Iterable[str]) -> list[str]:
    """Returns the keys of a call's caller once it sends the cookies that the call's answer has set.

    An agent process that outlives a run keeps them, so the re-run makes the same call with them.
    """
    cookies = {f"cookie {name}": value for each in set_cookies for name, value in cookies_of(each.split(";")[0])}
    if not cookies or call.api in MODELS:
        return []
    return [*_caller_keys(sorted((dict(call.credentials) | cookies).items()), call.context)[:2]]


def _counted_headers(headers: Mapping[str, str], *, of_model: bool) -> dict[str, str]:
    return {
        name: _BOUNDARY.sub("", value) if name == "content-type" else value.encode(errors="replace").decode()
        for name, value in headers.items()
        if known_headers.is_significant(name, of_model=of_model) and not is_secret_header(name)
    }


def _credentials(
    headers: Mapping[str, str], parameters: Iterable[tuple[str, str]], body: object
) -> list[tuple[str, str]]:
    """Returns everything that the key and the counted headers leave out because it may be a secret."""
    found = [
        (name, value)
        for name, value in headers.items()
        if is_secret_header(name) and name != "cookie" and known_headers.is_significant(name, of_model=False)
    ]
    found += [(f"cookie {name}", value) for name, value in cookies_of(headers.get("cookie", ""))]
    found += [each for each in parameters if is_credential(each[0]) and not _PRESIGNED.fullmatch(each[0])]
    return sorted(
        {*found, *((name, str(value)) for name, value in object_at(body).items() if is_credential(name))}
    )


def _caller_keys(credentials: Sequence[tuple[str, str]], context: CallContext) -> tuple[str, ...]:
    if not credentials:
        return ("",)
    identities = [(name, identity_of(value, context.issued)) for name, value in credentials]
    texts = [ascii(each).encode() for each in (credentials, identities)]
    return tuple(hmac.digest(key, text, "sha256").hex()[:32] for key in context.digest_keys for text in texts)


def multipart_fields(data: bytes, content_type: str) -> dict[str, str] | None:
    """Returns the short text fields of a multipart body, and "" for each of its files."""
    if (boundary := _BOUNDARY.search(content_type)) is None:
        return None
    fields = {}
    for part in data.split(b"--" + boundary[1].encode(errors="replace")):
        head, _, text = part[:_FIELD_BYTES].partition(b"\r\n\r\n")
        if name := _PART_NAME.search(head):
            fields[name[1].decode("latin-1")] = "" if b"filename" in head else text.decode("latin-1").strip()
    return fields


def parsed_body(data: bytes, content_type: str) -> object:
    """Returns the value of a JSON body or the fields of a form, or else None."""
    try:
        value = parse(data.removeprefix(b"\xef\xbb\xbf"))
    except MalformedJson:
        if "x-www-form-urlencoded" not in content_type.lower():
            return None
        form: dict[str, list[str]] = {}
        for name, text in _pairs(data.decode("latin-1")):
            form.setdefault(name, []).append(text)
        return {name: texts[0] if len(texts) == 1 else texts for name, texts in form.items()}
    return value


def _pairs(text: str) -> list[tuple[str, str]]:
    # Latin-1 keeps any two byte strings apart.
    return parse_qsl(text.encode(errors="replace").decode("latin-1"), keep_blank_values=True, encoding="latin-1")


def _opaque(data: bytes, content_type: str) -> str:
    """Returns the digest of any other body. A multipart boundary is random, so it is left out."""
    if boundary := _BOUNDARY.search(content_type):
        data = data.replace(b"--" + boundary[1].encode(errors="replace"), b"--")
    return sha256(data).hexdigest()


def _tool(body: object) -> str:
    """Returns the name of an MCP request's tool, or else its method."""
    method = object_at(body).get("method")
    return str(object_at(body, "params").get("name") if method == "tools/call" else method)


def _names(target: str, *suffixes: str, url: str = "") -> list[str]:
    """Returns the names under which a call may be declared. A host without a port stands for every port."""
    hosts = [target, re.sub(r":\d+\Z", "", target)]
    for scheme, port in (("https", 443), ("http", 80)):
        hosts += [f"{target}:{port}"] * url.startswith(f"{scheme}://{target}/")
    return [host + suffix for host in dict.fromkeys(hosts) for suffix in ("", *suffixes)]


def is_listed(names: Sequence[str], patterns: Sequence[str]) -> bool:
    """Returns whether a declaration covers one of a call's names. ``HOST/PATH#TOOL`` needs one with a tool."""
    return any(
        fnmatchcase(name, glob) and ("#" in glob or not re.match("[^#]*/.*#", name))
        for each in patterns
        for glob in (each, each + "/*")
        for name in names
    )


def _declared(names: Sequence[str], rules: CallRules) -> Effect:
    if is_listed(names, rules.repeatable):
        return Effect.REPEATABLE
    return Effect.IDEMPOTENT if is_listed(names, rules.idempotent) else Effect.ONCE


def _masked(value: object, masks: Sequence[re.Pattern[str]]) -> object:
    if isinstance(value, dict):
        return {name: _masked(each, masks) for name, each in value.items()}
    if isinstance(value, list):
        return mapped(value, (_masked, *masks), lambda each: _masked(each, masks))
    if isinstance(value, str):
        for mask in masks:
            value = mask.sub("\0", value)
    return value


def _digest(value: object, length: int = 32) -> str:
    return canonical_digest(value)[:length]


_NO_QUERY, _NO_KEYED_HEADERS = _digest([]), _digest([ascii(None)] * len(_KEYED_HEADERS))


# -----------------------------------------------------------------------------------------------------------------
# Outlines: a request's structure with short digests for its values.
#
# An outline is enough to say where a later request differs, and it reveals no value. Its size is bounded, although
# each request of a conversation holds all the earlier ones.


ANY: Final = "*"
"""In the outline of a redacted export, stands for a value that is compared only by the stored request."""


def leaf_digest(value: object) -> str:
    """Returns the digest that stands for a value in an outline."""
    return _digest(value, 6)


def outline(call: Call) -> Json:
    """Returns the outline of a call."""
    headers = {name[:_NAME_MAX]: _digest(value, 6) for name, value in call.headers.items()}
    secrets, is_prompt = call.fresh.secrets, call.api in MODELS and not call.effect
    content = {name: _outline(value, _OUTLINE_NODES, secrets, is_prompt) for name, value in call.content.items()}
    return content | {"counted": headers}


def _outline(value: object, nodes: int, secrets: Sequence[str], is_prompt: bool) -> object:
    if not isinstance(value, dict | list) or not 0 < len(value) <= nodes:
        return _digest(value, 6)
    if isinstance(value, list) and len(value) > _OUTLINE_ITEMS:
        if not is_prompt:
            return _leaf_digests(value)
        places = _by_place(_leaf_digests(value), len(value) - _OUTLINE_ENDS)
        return {place: leaf_digest(part) if ":" in place else part for place, part in places.items()}
    children = value.values() if isinstance(value, dict) else value
    share = (nodes - len(value)) // max(1, sum(isinstance(each, dict | list) for each in children))
    of_child = partial(_outline, nodes=share, secrets=secrets, is_prompt=is_prompt)
    if isinstance(value, list):
        return [*mapped(value, (_outline, share, is_prompt, *secrets), of_child)]
    if any(len(name) > _NAME_MAX or any(each in name for each in secrets) for name in value):  # it is data
        return _digest(value, 6)
    return {name: of_child(each) for name, each in value.items()}


def _leaf_digests(items: list[object]) -> list[str]:
    if isinstance(items, Array):
        return [*mapped(items, leaf_digest, leaf_digest)]
    return [sha256(each).hexdigest()[:6] for each in canonical_items(items)]


def _by_place(items: list[Any], end: int) -> Json:
    """Returns a list's items by their places. Those between its first ones and ``end`` are one list."""
    first = {f"[{at}]": item for at, item in enumerate(items[:_OUTLINE_ENDS])}
    last = {f"[{at}]": item for at, item in enumerate(items[end:], end)}
    return first | {f"[{_OUTLINE_ENDS}:{end}]": items[_OUTLINE_ENDS:end]} | last


def outlined_members(recorded: Json, value: object) -> Json | None:
    """Returns a value's parts by the names that they have in an outline's object, or None if it has none."""
    if not isinstance(value, list):
        return value if isinstance(value, dict) else None
    ends = (place[1] for place in map(_PLACE.fullmatch, recorded) if place and place[1])
    return _by_place(value, int(end)) if (end := next(ends, None)) else None


def differences(recorded: Json, call: Call) -> list[str]:
    """Returns the JSON paths at which a call differs from the outline of a recorded one."""
    paths = [
        path
        for name, value in call.content.items()
        for path in _differences(recorded.get(name), value, "$" if name == "body" else f"({name})")
    ]
    new = {name[:_NAME_MAX]: _digest(value, 6) for name, value in call.headers.items()}
    old = recorded.get("counted", new)
    return paths + [f"(header {name})" for name in new | old if old.get(name) != new.get(name)]


def _differences(recorded: object, value: object, path: str) -> Iterator[str]:
    if isinstance(recorded, list) and isinstance(value, list):
        old, new = ({f"[{at}]": each for at, each in enumerate(items)} for items in (recorded, value))
    elif isinstance(recorded, dict) and isinstance(value, dict):
        old, new = ({_member(name): each for name, each in members.items()} for members in (recorded, value))
    elif isinstance(recorded, dict) and (places := outlined_members(recorded, value)):
        old = recorded
        new = {place: _leaf_digests(part) if ":" in place else part for place, part in places.items()}
    else:
        if recorded not in (ANY, leaf_digest(value)):
            yield path
        return
    for step in new | old:
        if step in old and step in new:
            yield from _differences(old[step], new[step], path + step)
        else:
            yield path + step


def _member(name: str) -> str:
    if len(name) > _NAME_MAX:
        return ".*"
    return f".{name}" if name.isidentifier() else f"[{name!r}]"
