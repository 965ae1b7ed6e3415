"""The API that a request belongs to, and whether sending it may change something.

``endpoints.toml`` describes third-party services, each row with its source, and ``aws`` AWS's reads. A path alone
is rarely proof: ``POST /messages`` may ask a model or send a text message. So a row also names the host or members
of the body, and a request that matches no row is an effect unless its method is safe.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from enum import StrEnum
from functools import lru_cache
from itertools import chain
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit

from bridge.calls.services import aws
from bridge.calls.services.data_files import data_file
from bridge.incremental import mapped
from bridge.jsontext import object_at, objects_in


class Api(StrEnum):
    """The API that a call belongs to."""

    OPENAI_CHAT = "openai_chat"
    OPENAI_RESPONSES = "openai_responses"
    ANTHROPIC = "anthropic"
    GEMINI = "gemini"
    GEMINI_STREAM = "gemini_stream"
    """``streamGenerateContent``, whose answer is a stream even if its content type is JSON."""
    MODEL = "model"
    """Any other model call: embeddings, token counts, audio, images, Ollama, Bedrock."""
    MCP_CALL = "mcp_call"
    """The call of an MCP tool, or the read of a list, a resource, a prompt or a task."""
    MCP_SESSION = "mcp_session"
    """MCP's handshake and notifications, which belong to one connection."""
    A2A_MESSAGE = "a2a_message"
    """A message to another agent; see ``children``."""
    READ = "read"
    """A search, a poll or a GraphQL query that is sent by POST."""
    TELEMETRY = "telemetry"
    CREDENTIAL = "credential"
    """A request for a short-lived token, which each process makes for itself; see also ``identity.grants``."""
    CODE_EXCHANGE = "code_exchange"
    """A request for a token with a code that works only once, so a re-run needs the same answer."""
    MAIL = "mail"
    HTTP = "http"


MODELS: Final = frozenset(
    {Api.OPENAI_CHAT, Api.OPENAI_RESPONSES, Api.ANTHROPIC, Api.GEMINI, Api.GEMINI_STREAM, Api.MODEL}
)
EXEMPTIONS: Final = {Api.MCP_SESSION: "mcp-session", Api.TELEMETRY: "telemetry", Api.CREDENTIAL: "token-request"}
"""The requests that are assumed to be harmless when a re-run repeats them, each with the name of that rule."""
UNJOURNALLED: Final = frozenset(EXEMPTIONS)


class Classified(NamedTuple):
    """A request's API, and whether it may change something."""

    api: Api
    effect: bool


class Endpoint(NamedTuple):
    """One kind of request. All conditions must hold, and each pattern must match a whole value.

    Attributes:
        source: the document or client library that describes it.
        path: a pattern for the end of the path, or after ``^`` for all of it.
        members: the members that the body must have, separated by spaces; ``a|b`` is either.
        host: a pattern for the host, where path and members would be ambiguous.
        header: ``name: pattern``.
        field: ``name: pattern`` for a text in the body or the query.
        only: a pattern for the name of every member of the body.
        methods: separated by spaces.
        unless: the options that make the request an effect, separated by spaces. Each is a header, a query
            parameter or a member of the body; ``a.b`` is a nested member, or an item of a list.
    """

    api: Api
    source: str
    path: str = ""
    members: str = ""
    host: str = ""
    header: str = ""
    field: str = ""
    only: str = ""
    methods: str = "POST"
    unless: str = ""


ENDPOINTS: Final = tuple(
    Endpoint(**row | {"api": Api(row["api"])}) for row in data_file("endpoints.toml")["endpoint"]
)

# JSON-RPC methods. Sources: MCP's schema, A2A's specification, Ethereum's execution APIs.
_MCP_SESSION_METHODS = re.compile(
    r"ping|server/discover|subscriptions/listen|logging/setLevel|resources/(subscribe|unsubscribe)"
)
_MCP_LIST_METHODS = re.compile(r"(tools|prompts|resources|resources/templates)/list")
_MCP_READ_METHODS = re.compile(r"resources/read|prompts/get|completion/complete")
_MCP_TASK_READS = re.compile(r"tasks/(get|list|result)")
_READ_METHODS = re.compile(
    r"tasks/(get|list|result)|GetTask|ListTasks"
    r"|eth_(call|chainId|blockNumber|estimateGas|gasPrice|get(Balance|Code|Logs|Block\w+|Transaction\w+))"
)

# Tools that the agent runs itself, and hosted ones that only read. Sources: the openai, anthropic and google-genai
# clients, botocore's bedrock-runtime, and the guides of xAI, Groq and OpenRouter.
_HARMLESS_TOOLS = re.compile(
    r"(function|custom|local_shell|apply_patch|computer|computer_use_preview|computer_toolset|bash|text_editor"
    r"|memory_\d+|wait_\d+|advisor_\d+|clock|video_read"
    r"|web_search|web_search_preview|web_search_premium|web_fetch|file_search|x_search|browser_search"
    r"|openrouter:(web_search|web_fetch|datetime)|image_generation|tool_search|tool_search_tool_(regex|bm25)"
    r"|google_search|google_maps|url_context|computer_use|nova_grounding)(_\d+)*"
)
_HARMLESS_TOOL_MEMBERS: Final = frozenset({
    "functiondeclarations", "googlesearch", "googlesearchretrieval", "enterprisewebsearch", "googlemaps",
    "urlcontext", "retrieval", "filesearch", "computeruse", "exaaisearch", "parallelaisearch",
    "toolspec", "cachepoint", "function",
})  # fmt: skip
_STATEFUL_MEMBERS: Final = (
    "conversation", "conversation_id", "thread",  # OpenAI, Cohere, Anthropic: it extends a stored conversation
    "mcp_servers", "container", "connectors", "compound_custom",  # Anthropic, Cohere, Groq: hosted tools
    "agent", "agent_id", "agent_reference", "cachedContent", "cached_content",  # these may bring tools of any kind
    "webhook", "webhook_completed", "callback",  # Replicate, Deepgram: the result is posted elsewhere
)  # fmt: skip
_WEBUI_MEMBERS: Final = ("tool_ids", "tool_servers", "terminal_id", "chat_id")  # Open WebUI: Tools & Runs
_HOSTED_AGENT = re.compile(r"/protocols/openai/|^/api/projects/[^/]+/(agents|applications)/")  # azure-ai-projects
_MODELS_WITH_TOOLS = re.compile(r"(groq/)?compound(-beta)?(-mini)?")

MODEL_HOST: Final = re.compile(
    r"api\.(anthropic|cohere|deepseek|groq|openai)\.com|api\.(cerebras|fireworks|mistral|perplexity|x)\.ai"
    r"|api\.together\.xyz|openrouter\.ai|.+\.(openai|services\.ai)\.azure\.com|bedrock-runtime.+\.amazonaws\.com"
    r"|(generativelanguage|cloudcode-pa|([\w-]+-)?aiplatform)\.googleapis\.com"
)
_CODEX = re.compile(r"[^/]+/\S+ \([^;]+; \w+\) .+")

_SAFE_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS", "TRACE", "QUERY", "PROPFIND", "REPORT", "SEARCH"})
_OVERRIDE_HEADERS: Final = ("x-http-method-override", "x-http-method", "x-method-override")
_GRAPHQL_MEMBERS: Final = frozenset({"query", "variables", "operationName", "extensions"})
_PATH_MAX: Final = 2048
"""A longer path matches no row, which bounds the time that the patterns take."""


class _Request(NamedTuple):
    method: str
    host: str
    path: str
    query: Mapping[str, str]
    headers: Mapping[str, str]
    members: Mapping[str, Any]


_ROWS: Final = tuple((each, re.compile(rf"(?:{each.path})/?\Z")) for each in ENDPOINTS)
_EFFECT: Final = Classified(Api.HTTP, effect=True)


def classify(method: str, url: str, headers: Mapping[str, str], body: object) -> Classified:
    """Returns a request's API, and whether it is an effect. Never raises, and reads no prompt's text.

    Args:
        method: in upper case.
        url: the absolute URL at the upstream.
        headers: by lower-case name.
        body: the parsed JSON or form, or None. A multipart form has "" for each file.
    """
    try:
        parts = urlsplit(url)
    except ValueError:
        return _EFFECT
    query = dict(parse_qsl(parts.query))
    path = unquote(re.sub("(?i)%2f", "%252F", parts.path))  # an encoded slash does not begin a segment
    request = _Request(method, parts.hostname or "", path, query, headers, object_at(body))
    overrides = (*map(headers.get, _OVERRIDE_HEADERS), query.get("_method"), request.members.get("_method"))
    # A server may honour an override or ignore it, so both methods must be harmless.
    if any(each and str(each).upper() not in {method, *_SAFE_METHODS} for each in overrides):
        return _EFFECT
    api = _protocol(request, body) or _endpoint(request)
    if api is None:
        acts = aws.names_action(request.host, query, headers)
        return Classified(Api.HTTP, method not in _SAFE_METHODS or _may_mutate(request) or acts)
    if api in MODELS:
        if _is_hosted_agent(request):
            return Classified(api, effect=True)
        inline = [] if api is Api.OPENAI_CHAT else [*_inline_tools(request.members)]
        return Classified(api, "callback" in query or _model_acts(request.members) or not _are_harmless(inline))
    return Classified(api, api is Api.HTTP or (api is Api.MCP_CALL and request.members["method"] == "tools/call"))


def is_model_path(path: str) -> bool:
    """Returns whether a path alone marks a model call. ``/messages`` does not: many other services have it."""
    # A row that needs a host or several members has a path that other services may have too.
    return len(path) <= _PATH_MAX and any(
        row.api in MODELS and not row.host and " " not in row.members and ending.search(path)
        for row, ending in _ROWS
    )


def is_stateless(url: str) -> bool:
    """Returns whether a model's server is known to keep nothing under a session id that its client makes up."""
    host = urlsplit(url).hostname or ""
    return MODEL_HOST.fullmatch(host) is not None and not host.endswith(".azure.com")  # it also hosts agents


def falls_back_to_http(path: str, headers: Mapping[str, str]) -> bool:
    """Returns whether the client of a model's WebSocket is known to use HTTP after a 426. Only Codex is.

    Other agents borrow its ``originator`` header.
    """
    return (
        path.endswith("/responses") and "x-codex-window-id" in headers and _is(_CODEX, headers.get("user-agent"))
    )


def is_mcp_list(body: object) -> bool:
    """Returns whether a JSON-RPC message asks an MCP server for its tools, prompts, resources or templates."""
    return _is(_MCP_LIST_METHODS, object_at(body).get("method"))


def _endpoint(request: _Request) -> Api | None:
    if len(request.path) > _PATH_MAX:
        return None
    api = next((row.api for row in _rows_at(request.host, request.path) if _fits(row, request)), None)
    may_be_aws = api is None and request.method == "POST"
    return (
        Api.READ
        if may_be_aws and aws.is_read(request.path, request.query, request.headers, request.members)
        else api
    )


@lru_cache(64)
def _rows_at(host: str, path: str) -> tuple[Endpoint, ...]:
    return tuple(row for row, ending in _ROWS if ending.search(path) and _is(row.host, host))


def _fits(row: Endpoint, request: _Request) -> bool:
    header, _, header_value = row.header.partition(": ")
    field, _, field_value = row.field.partition(": ")
    return (
        request.method in row.methods.split()
        and all(any(name in request.members for name in each.split("|")) for each in row.members.split())
        and _is(header_value, request.headers.get(header))
        and _is(field_value, request.members.get(field, request.query.get(field)))
        and (not row.only or all(_is(row.only, name) for name in request.members))
        and not any(_has_option(request, each) for each in row.unless.split())
    )


def _has_option(request: _Request, option: str) -> bool:
    outer, _, name = option.rpartition(".")
    holder = request.members.get(outer) if outer else request.members
    if isinstance(holder, list):
        return any(name in (each, object_at(each).get("type")) for each in holder)
    return object_at(holder).get(name) not in (None, []) or option in request.query or option in request.headers


def _is(pattern: str | re.Pattern[str], value: object) -> bool:
    """Whether a value is a text that matches a pattern. An empty pattern accepts anything."""
    return not pattern or (isinstance(value, str) and re.fullmatch(pattern, value) is not None)


# -----------------------------------------------------------------------------------------------------------------
# Protocols that name the operation in the body: JSON-RPC and GraphQL.


def _protocol(request: _Request, body: object) -> Api | None:
    speaks_mcp = "mcp-session-id" in request.headers or "mcp-protocol-version" in request.headers
    if request.method != "POST":
        return Api.MCP_SESSION if speaks_mcp and request.method in ("GET", "DELETE") else None
    messages = [object_at(each) for each in body] if isinstance(body, list) and body else [request.members]
    if messages[0].get("jsonrpc") == "2.0":
        if is_mcp_list(body):
            return Api.MCP_CALL
        first, *others = {_json_rpc(each, speaks_mcp=speaks_mcp) for each in messages}
        return Api.HTTP if others or (first is Api.MCP_CALL and isinstance(body, list)) else first
    if not request.query.keys() & _GRAPHQL_MEMBERS and all(map(_is_graphql_query, messages)):
        return Api.READ
    return None


def _json_rpc(message: Mapping[str, Any], *, speaks_mcp: bool) -> Api:
    called = message.get("method")
    if called == "tools/call":
        return Api.MCP_CALL
    if _is(_MCP_READ_METHODS, called) or (speaks_mcp and _is(_MCP_TASK_READS, called)):
        return Api.MCP_CALL
    if _is(_READ_METHODS, called):
        return Api.READ
    if is_mcp_list(message):  # in a batch, which must not count as an effect
        return Api.MCP_SESSION
    # Other JSON-RPC services may have an `initialize` or a `notifications/send` that acts.
    if called == "initialize":
        session = speaks_mcp or "protocolVersion" in object_at(message, "params")
    elif _is("notifications/.+", called):
        session = "id" not in message and (speaks_mcp or called == "notifications/initialized")
    else:
        session = speaks_mcp if called is None else _is(_MCP_SESSION_METHODS, called)
    return Api.MCP_SESSION if session else Api.HTTP


def _is_graphql_query(members: Mapping[str, Any]) -> bool:
    document = members.get("query")
    return (
        isinstance(document, str)
        and members.keys() <= _GRAPHQL_MEMBERS
        and "persistedQuery" not in object_at(members, "extensions")  # the server may run the stored text
        and only_queries(document)
    )


def _may_mutate(request: _Request) -> bool:
    """Whether a request with a safe method holds a GraphQL mutation, which some servers accept."""
    document = request.query.get("query", "")
    return re.search(r"\bmutation\b[^{]{0,1000}\{", document) is not None and not only_queries(document)


# -----------------------------------------------------------------------------------------------------------------
# Model calls that act.


def _model_acts(body: Mapping[str, Any]) -> bool:
    """Whether a model call may make its provider run a tool with effects, or change stored state."""
    return any(
        any(each.get(name) for name in _STATEFUL_MEMBERS)
        or "id" in object_at(each, "prompt")  # a stored prompt brings its own tools
        or _is(_MODELS_WITH_TOOLS, each.get("model"))
        or not _are_harmless(each.get("tools"))
        for each in (
            body,
            *(object_at(body, name) for name in ("toolConfig", "additionalModelRequestFields", "request")),
        )
    )


def _is_hosted_agent(request: _Request) -> bool:
    """Whether a request in a model's protocol goes to a server that runs tools of its own, or keeps the chat."""
    features = object_at(request.members, "features")
    return bool(
        _HOSTED_AGENT.search(request.path)
        or any(map(request.members.get, _WEBUI_MEMBERS))
        or any(map(features.get, ("code_interpreter", "memory")))
    )


def _inline_tools(body: Mapping[str, Any]) -> Iterator[object]:
    """Yields the tools that OpenAI's input items and Anthropic's content blocks add during a conversation."""
    items = body.get("input") or body.get("messages")
    return chain.from_iterable(mapped(items, _added_tools, _added_tools) if isinstance(items, list) else ())


def _added_tools(value: object) -> tuple[object, ...]:
    item = object_at(value)
    listed = (
        objects_in(item.get("tools")) if item.get("type") in ("additional_tools", "tool_search_output") else ()
    )
    added = (
        object_at(each, "tool") for each in objects_in(item.get("content")) if each.get("type") == "tool_addition"
    )
    return *listed, *(each["definition"] for each in added if "definition" in each)


def _are_harmless(tools: object) -> bool:
    return not tools or all(_is_harmless(each) for each in (tools if isinstance(tools, list) else [tools]))


def _is_harmless(tool: object) -> bool:
    if not isinstance(tool, dict):
        return False
    match tool.get("type"):
        case "namespace":
            return _are_harmless(tool.get("tools"))
        case "shell":
            return _is("local", object_at(tool, "environment").get("type", "local"))
        case None if "systemTool" in tool:
            return _is(_HARMLESS_TOOLS, object_at(tool["systemTool"]).get("name"))
        case None:  # the agent's own tool has a name; Gemini and Bedrock name the kind by a member
            kinds = {name.replace("_", "").lower() for name, value in tool.items() if value is not None}
            return "name" in kinds or kinds <= _HARMLESS_TOOL_MEMBERS
        case kind:
            return _is(_HARMLESS_TOOLS, kind)


# The lexical grammar of the GraphQL specification, section 2.1. Any other character is a token of its own.
_GRAPHQL_TOKEN = re.compile(
    r"(?P<ignored>[ \t\r\n,\ufeff]++|#[^\r\n]*+)"
    r'|(?P<string>"""(?:\\"""|(?!""").)*+"""|"(?!"")(?:[^"\\\r\n]|\\[^\r\n])*+")'
    r"|(?P<word>[_A-Za-z][_0-9A-Za-z]*+|-?[0-9][0-9.eE+-]*+|\.\.\.|[!$:=@\[\]])"
    r"|.",
    re.DOTALL,
)
_CLOSING: Final = {"{": "}", "(": ")"}
_DEPTH_MAX: Final = 100


def only_queries(document: str) -> bool:
    """Returns whether a text is a GraphQL document with at least one query, and otherwise only fragments.

    A member named ``query`` may also hold a mutation, or other text such as SQL or JSON.
    """
    closers: list[str] = []
    definition, queries = "", 0
    for token in _GRAPHQL_TOKEN.finditer(document):
        text = token[0]
        if token.lastgroup == "ignored":
            continue
        if not definition:
            if text not in ("query", "fragment", "{"):
                return False
            definition = text
        if text in _CLOSING:
            closers.append(_CLOSING[text])
        elif closers and text == closers[-1]:
            closers.pop()
            if text == "}" and not closers:
                queries += definition != "fragment"
                definition = ""
        elif token.lastgroup is None or (text == "mutation" and not closers):
            return False
        if len(closers) > _DEPTH_MAX or (token.lastgroup == "string" and ")" not in closers):
            return False  # a string stands only in arguments
    return queries > 0 and not definition
