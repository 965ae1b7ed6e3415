"""The API of a request, and whether it is an effect. No request is sent."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bridge.calls.services.apis import ENDPOINTS, Api, classify, is_model_path, only_queries

MCP = {"mcp-protocol-version": "2025-11-25"}
CHAT = {"model": "m", "messages": []}
EFFECT = (Api.HTTP, True)


def of(request, body=None, headers=None):
    """Classifies ``[METHOD ]PATH`` or ``[METHOD ]HOST/PATH``."""
    method, _, address = request.rpartition(" ")
    url = "http://127.0.0.1:9" + address if address.startswith("/") else "https://" + address
    return classify(method or "POST", url, headers or {}, body)


def having(names):
    return dict.fromkeys(names.split(), "x")


def rpc(method, **rest):
    return {"jsonrpc": "2.0", "id": 1, "method": method, **rest}


# Requests as the providers' documents show them: the address, the body or its members, and headers.
HARMLESS = {
    Api.OPENAI_CHAT: [
        ("/v1/chat/completions", CHAT),
        ("/openai/deployments/d/chat/completions/?api-version=1", "messages"),
    ],
    Api.OPENAI_RESPONSES: [
        ("/responses", "model input previous_response_id store"),
        ("/responses", "prompt input"),
    ],
    Api.ANTHROPIC: [
        ("/v1/messages?beta=true", CHAT),
        ("/v1/projects/p/publishers/anthropic/models/c:streamRawPredict", "anthropic_version messages"),
    ],
    Api.GEMINI: [("/v1beta/models/g%3AgenerateContent", "contents")],
    Api.GEMINI_STREAM: [("/v1beta/models/g:streamGenerateContent?alt=sse", "contents")],
    Api.MODEL: [
        ("/v1beta/models/g:countTokens", "contents"),
        ("/v1beta/interactions", "model input"),
        ("/v1/projects/p/locations/l/endpoints/7:predict", "instances"),
        ("/v1/projects/p/locations/l/publishers/mistralai/models/m:rawPredict", CHAT),
        ("/v2/models/m/infer", "inputs"),
        ("/v1/embeddings", "input"),
        ("/v1/completions", "model prompt"),
        ("/openai/deployments/d/completions", "prompt"),
        ("/v1/responses/compact", "model"),
        ("/v1/decisions", "model input questions"),
        ("/v1/images/edits", "image[] prompt"),
        ("/v1/images/variations", "image"),
        ("/v1/audio/speech", "model input"),
        ("/v1/audio/transcriptions", "file model"),
        ("/v1/messages/count_tokens", CHAT),
        ("/v1/complete", "model prompt max_tokens_to_sample"),
        ("/api/chat", CHAT),
        ("/model/arn%3Aa%2Fb/converse-stream", "messages"),
        ("/guardrail/g/version/1/apply", "source content"),
        ("runtime.sagemaker.eu-west-1.amazonaws.com/endpoints/e/invocations", None),
        ("/v2/chat", CHAT),
        ("api.cohere.com/v1/chat", "message"),
        ("/v2/embed", "model texts"),
        ("/v1/rerank", "query documents"),
        ("/v1/multimodalembeddings", "model inputs"),
        ("/v1/ocr", "model document"),
        ("router.huggingface.co/hf-inference/models/a/b", "inputs"),
        ("/generate_stream", "inputs parameters"),
        ("/client/v4/accounts/a/ai/run/@cf/meta/llama", "prompt"),
        ("api.replicate.com/v1/models/a/b/predictions", "input"),
        ("/v1/text-to-speech/voice/stream", "text"),
        ("api.deepgram.com/v1/listen", None),
    ],
    Api.READ: [
        ("/search", "query max_results api_key include_answer"),
        ("api.tavily.com/extract", "urls"),
        ("api.exa.ai/contents", "urls"),
        ("google.serper.dev/news", "q"),
        ("api.perplexity.ai/search", "query return_images"),
        ("api.firecrawl.dev/v2/map", "url"),
        ("sso.example.com/oauth2/introspect", "token token_type_hint"),
        ("/orders/_search?size=1", "query"),
        ("/1/indexes/*/queries", "requests"),
        ("/indexes/films/search", "q"),
        ("/multi_search", "searches"),
        ("/indexes('hotels')/docs/search.post.search", "search"),
        ("/collections/c/points/query/batch", "searches"),
        ("/query", "topK vector"),
        ("/records/namespaces/n/search", "query"),
        ("/api/v2/tenants/t/databases/d/collections/c/query", "query_embeddings"),
        ("/v2/vectordb/entities/search", "data"),
        ("/v1/vector_stores/vs_1/search", "query"),
        ("/knowledgebases/K/retrieve", "retrievalQuery"),
        ("/v1/data_sources/d/query", None, {"notion-version": "2025-09-03"}),
        ("/rest/api/3/search/jql", "jql"),
        ("/crm/v3/objects/contacts/search", "filterGroups"),
        ("slack.com/api/conversations.history", "channel"),
        ("/api/v1/query_range", "query start end step"),
        ("/v1/publishers/google/models/veo:fetchPredictOperation", "operationName"),
        ("places.googleapis.com/v1/places:searchText", "textQuery"),
        ("run.googleapis.com/v2/projects/p/operations/o:wait", None),
        ("/", "Key", {"x-amz-target": "DynamoDB_20120810.GetItem"}),
        ("/", "QueryExecutionId", {"x-amz-target": "AmazonAthena.GetQueryExecution"}),
        ("/a2a", rpc("GetTask")),
        ("/", [rpc("eth_call"), rpc("eth_getBalance")]),
        ("/graphql", {"query": "{ me { name } }", "variables": {}}),
        ("/graphql", [{"query": "{ a }"}, {"query": "query B { b }"}]),
    ],
    Api.TELEMETRY: [
        ("/otel/v1/traces", None, {"content-type": "application/x-protobuf"}),
        ("/v1/logs", "resourceLogs"),
        ("/v1/traces/ingest", "data"),
        ("/api/public/ingestion", "batch"),
        ("PATCH eu.api.smith.langchain.com/runs/0f3a0f3a-0f3a-0f3a-0f3a-0f3a0f3a0f3a", "outputs"),
        ("/runs/multipart", None, {"user-agent": "langsmith-py/0.4"}),
        ("/api/42/envelope/", None, {"content-type": "application/x-sentry-envelope"}),
        ("PUT /v0.5/traces", None, {"datadog-meta-lang": "python"}),
        ("/evp_proxy/v2/api/v2/llmobs", None),
        ("/api/v2/spans", [{"traceId": "1"}]),
        ("westeurope-5.in.applicationinsights.azure.com/v2.1/track", None),
        ("/logs3", "rows api_version"),
        ("trace.wandb.ai/call/upsert_batch", "batch"),
        ("us.i.posthog.com/batch/", "batch"),
        ("http-intake.logs.us5.datadoghq.com/api/v2/logs", None),
        ("browser-intake-us5-datadoghq.com/api/v2/logs", None),
        ("play.googleapis.com/log?format=json&hasfast=true", None),
        ("gb4w8c3ygj-default-sea.rum.aliyuncs.com/", None),
        ("api.anthropic.com/api/event_logging/v2/batch", "events"),
        ("os-api.agno.com/telemetry/runs", "session_id"),
    ],
    Api.CREDENTIAL: [
        ("/token", {"grant_type": "client_credentials"}),
        ("/oauth/token?grant_type=client_credentials", None),
        ("/token", {"grant_type": "refresh_token", "refresh_token": "r"}),
        ("/token", {"grant_type": "password", "username": "u", "password": "p"}),
        ("/token", {"grant_type": "urn:ietf:params:oauth:grant-type:jwt-bearer"}),
        ("/identity/token", {"grant_type": "urn:ibm:params:oauth:grant-type:apikey"}),
        ("/v1/token", {"grantType": "urn:ietf:params:oauth:grant-type:token-exchange"}),
        ("/v1/projects/-/serviceAccounts/a@b:generateAccessToken", "scope"),
        ("GET /computeMetadata/v1/instance/service-accounts/default/token", None),
        ("/", {"Action": "AssumeRoleWithWebIdentity", "Version": "2011-06-15"}),
        ("GET /federation/credentials?role_name=r", None, {"x-amz-sso_bearer_token": "t"}),
        ("oidc.eu-west-1.amazonaws.com/token", "clientId grantType"),
        ("PUT /latest/api/token", None, {"x-aws-ec2-metadata-token-ttl-seconds": "21600"}),
        ("GET /latest/meta-data/iam/security-credentials/", None),
        ("GET 169.254.170.2/v2/credentials/c", None),
        ("GET /metadata/identity/oauth2/token?resource=r", None),
        ("GET /msi/token", None, {"x-identity-header": "h"}),
        ("/app/installations/7/access_tokens", None),
    ],
    Api.CODE_EXCHANGE: [
        ("/token", {"grant_type": "authorization_code", "code": "c"}),
        ("/token", {"grant_type": "urn:ietf:params:oauth:grant-type:device_code", "device_code": "c"}),
    ],
    Api.MCP_CALL: [
        ("/mcp", {"jsonrpc": "2.0", "id": 1, "method": method}, {"mcp-session-id": "s"})
        for method in ("resources/read", "resources/list", "prompts/get", "tasks/get", "tasks/result")
    ]
    + [("/mcp", rpc(f"{each}/list")) for each in ("tools", "prompts", "resources/templates")],
    Api.MCP_SESSION: [
        ("/mcp", rpc("initialize", params={"protocolVersion": "2025-03-26"})),
        ("/mcp", {"jsonrpc": "2.0", "method": "notifications/initialized"}),
        ("/mcp", {"jsonrpc": "2.0", "method": "notifications/cancelled"}, MCP),
        ("/mcp", {"jsonrpc": "2.0", "id": 1, "result": {}}, MCP),
        ("/mcp", [rpc("ping"), rpc("tools/list")], MCP),
        ("GET /mcp", None, MCP),
        ("DELETE /mcp", None, {"mcp-session-id": "s"}),
    ],
    Api.HTTP: [
        ("GET /orders/7", None),
        ("GET /v1/chat/completions", None),
        ("HEAD /", None),
        ("QUERY /orders", "where"),
        ("GET /graphql?query={mutation{id}}", None),
        ("GET /find?query=gene+mutation", None),
        ("GET /bot1:a-b/getUpdates", None),
        ("GET /orders", None, {"x-http-method-override": "get"}),
    ],
}


@pytest.mark.parametrize(("api", "case"), [(api, case) for api, cases in HARMLESS.items() for case in cases])
def test_a_call_that_changes_nothing_is_no_effect(api, case):
    request, body, *headers = case
    assert of(request, having(body) if isinstance(body, str) else body, *headers) == (api, False)


@pytest.mark.parametrize(
    "case",
    [
        ("/v1/messages", having("to text")),
        ("/surveys/7/responses", having("input")),
        ("/courses/7/completions", having("model user")),
        ("/pay?next=/chat/completions", CHAT),
        ("DELETE /v1/responses", CHAT),
        ("/v1/chat/completions", None),
        ("/" + "a" * 3000 + "/chat/completions", CHAT),
        ("/v1/models/veo:predictLongRunning", having("instances")),
        ("/v1/chat", having("message")),
        ("/search", having("query name notify")),
        ("/search", having("query endpoint")),
        ("/notes/a%2f_search", having("text")),
        ("api.smith.langchain.com/runs/rules", having("webhooks")),
        ("/saved/search", having("query")),
        ("api.tavily.com.example.org/extract", having("urls")),
        ("/orders/_doc/_search", having("total")),
        ("/orders/_search/scroll", having("scroll_id")),
        ("/orders/_delete_by_query", having("query")),
        ("/query", {"query": "DELETE FROM orders"}),
        ("/", having("Item"), {"x-amz-target": "DynamoDB_20120810.PutItem"}),
        ("slack.com/api/chat.postMessage", having("channel")),
        ("/v1/logs", having("hours")),
        ("/v1/traces", having("resourceSpans amount")),
        ("/runs/batch", having("post")),
        ("/grants", {"grant_type": "research", "amount": 5}),
        ("/grants", {"grant_type": ["client_credentials"]}),
        ("/token", {"grant_type": "password"}),
        ("/", {"Action": "SendMessage"}),
        ("169.254.169.254/metadata/scheduledevents", having("StartRequests")),
        ("[/", None),
        # JSON-RPC
        ("/a2a", rpc("SendMessage")),
        ("/rpc", rpc("initialize", params={"disk": 1})),
        ("/rpc", rpc("notifications/send"), MCP),
        ("/rpc", {"jsonrpc": "2.0", "method": "notifications/send"}),
        ("/rpc", {"jsonrpc": "2.0", "amount": 5}),
        ("/mcp", rpc("vendor/pay"), MCP),
        ("/mcp", [rpc("tools/call")], MCP),
        ("/mcp", [rpc("ping"), rpc("tools/call")], MCP),
        ("/", [rpc("eth_call"), rpc("eth_sendRawTransaction")]),
        ("/", []),
        # GraphQL
        ("/graphql", {"query": "mutation { pay }"}),
        ("/graphql", [{"query": "{ a }"}, {"query": "mutation { pay }"}]),
        ("/graphql", {"query": "{ a }", "extensions": {"persistedQuery": {"sha256Hash": "h"}}}),
        ("/graphql", {"query": "{ a }", "documentId": "pay"}),
        ("/graphql?query=mutation{pay}", {"query": "{ a }"}),
        ("/reports", {"query": "{ a }", "name": "saved"}),
        ("PUT /reports/7", {"query": "{ a }"}),
        ("GET /graphql?query=mutation+Pay{pay}", None),
        # Another method in disguise
        ("GET /orders/7", None, {"x-http-method-override": "DELETE"}),
        ("GET /orders/7?_method=delete", None),
        ("/orders", None, {"x-http-method-override": "GET"}),
        ("/search", having("query"), {"x-http-method": "PUT"}),
        ("/v1/chat/completions", CHAT | {"_method": "DELETE"}),
        ("GET /bot1:a-b/sendMessage?text=hi", None),
        ("GET /api/chat.postMessage?text=hi", None),
        ("GET /trigger/door/with/key/k", None),
        ("GET /hooks/catch/1/abc/", None),
    ],
)
def test_a_call_that_only_resembles_a_harmless_one_is_an_effect(case):
    assert of(*case) == EFFECT


def test_an_mcp_tool_call_is_an_effect():
    assert of("/mcp", rpc("tools/call")) == (Api.MCP_CALL, True)


def tools(*each):
    return {"tools": [*each]}


@pytest.mark.parametrize(
    "members",
    [
        {"tools": None, "mcp_servers": [], "conversation": None},
        tools({"type": "function", "function": {"name": "mcp"}}, {"type": "custom"}, {"name": "pay"}),
        tools({"type": "web_search_preview_2025_03_11"}, {"type": "web_search_20250305"}, {"type": "file_search"}),
        tools({"type": "bash_20250124"}, {"type": "text_editor_20250728"}, {"type": "computer_use_preview"}),
        tools({"type": "shell"}, {"type": "shell", "environment": {"type": "local"}}),
        tools({"type": "namespace", "tools": [{"type": "function"}]}),
        tools({"functionDeclarations": []}, {"google_search": {}, "codeExecution": None}),
        {"tools": {"function_declarations": []}},
        {"input": [{"type": "additional_tools"} | tools({"type": "function"}), {"type": "mcp_list_tools"}]},
        {"messages": [{"content": [{"type": "text"}, {"type": "tool_addition", "tool": {"name": "pay"}}]}]},
        {"toolConfig": tools({"toolSpec": {}}, {"cachePoint": {}}, {"systemTool": {"name": "nova_grounding"}})},
    ],
)
def test_the_agents_own_tools_and_web_search_are_no_effect(members):
    assert of("/v1/responses", CHAT | members) == (Api.OPENAI_RESPONSES, False)


@pytest.mark.parametrize(
    "members",
    [
        tools({"type": "function"}, {"type": "mcp", "connector_id": "connector_gmail"}),
        tools({"type": "code_interpreter"}),
        tools({"type": "code_execution_20250825", "name": "code_execution"}),
        tools({"type": "mcp_toolset"}),
        tools({"type": "shell", "environment": {"type": "container_auto"}}),
        tools({"type": "namespace", "tools": [{"type": "mcp"}]}),
        tools({"type": "invented_next_year"}),
        tools({"type": ["function"]}),
        tools("code_interpreter"),
        tools({"functionDeclarations": [], "codeExecution": {}}),
        {"tools": {"mcp_servers": [{}]}},
        {"toolConfig": tools({"systemTool": {"name": "nova_code_interpreter"}})},
        {"additionalModelRequestFields": {"mcp_servers": [{}]}},
        {"mcp_servers": [{"url": "https://tools.example"}]},
        {"input": [{"type": "additional_tools"} | tools({"type": "mcp"})]},
        {"messages": [{"content": [{"type": "tool_addition", "tool": {"definition": {"type": "mcp_toolset"}}}]}]},
        {"conversation": "conv_1"},
        {"prompt": {"id": "pmpt_1"}},
        {"model": "groq/compound"},
    ],
)
def test_a_model_call_with_hosted_tools_or_stored_state_is_an_effect(members):
    assert of("/v1/responses", CHAT | members) == (Api.OPENAI_RESPONSES, True)


def test_a_model_call_that_posts_its_result_elsewhere_is_an_effect():
    assert of("api.deepgram.com/v1/listen?callback=https://a.example") == (Api.MODEL, True)


@pytest.mark.parametrize(
    "document",
    [
        "{a}",
        "\ufeff # mutation { pay }\n query Q($n: [Int!] = [-1.5e3], $f: F = {a: 1}) @live { ...F, b(n: $n) }",
        'query { a(text: "} mutation { \\" pay") mutation { id } }',
        'query { a(text: """ "} \\""" \n mutation { pay""", empty: "") }',
        "fragment F on T { a } query A { ...F } query B { b }",
    ],
)
def test_a_document_of_queries_is_recognized(document):
    assert only_queries(document)


@pytest.mark.parametrize(
    "document",
    [
        "",
        "query",
        "query the orders",
        "subscription { a }",
        "query A { a } mutation B { pay }",
        "query A { a } # \r mutation B { pay }",
        "query A mutation { pay }",
        'query A { a(text: "\\\\") } mutation B { pay(text: "") }',
        'query { a(text: """ ") }',
        "fragment F on T { a }",
        "{ a } }",
        "{ a ) }",
        "{ a } {",
        '{"delete": "orders"}',
        "{ set { <a> <b> <c> . } }",
        "{ a }; DROP TABLE orders",
        "{a" * 200 + "}" * 200,
    ],
)
def test_any_other_text_is_not_a_query(document):
    assert not only_queries(document)


def test_a_path_alone_marks_a_model_call_unless_other_services_have_it_too():
    assert is_model_path("/v1/chat/completions")
    assert not any(map(is_model_path, ["/v1/messages", "/invoices", "/models/7", "/search", "/orders/7/complete"]))


def test_every_row_names_its_source_and_a_condition():
    assert all(
        row.source and (row.path or row.members or row.host or row.header or row.field) for row in ENDPOINTS
    )


NAMES = st.sampled_from(
    [
        "jsonrpc",
        "method",
        "params",
        "query",
        "extensions",
        "tools",
        "type",
        "model",
        "messages",
        "prompt",
        "toolConfig",
        "systemTool",
        "environment",
        "grant_type",
        "_method",
    ]
)
VALUES = st.recursive(
    st.sampled_from([None, 1, "2.0", "{a}", "shell", "namespace", "initialize"]),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(NAMES, inner),
)


@given(st.sampled_from(["GET", "POST"]), st.just("http://a/responses") | st.text(), VALUES)
def test_malformed_input_never_raises(method, url, body):
    assert classify(method, url, MCP, body).api in Api


IMAGEN = "/v1/projects/p/locations/l/publishers/google/models/imagen:predict"
SAGEMAKER = "runtime.sagemaker.eu-west-1.amazonaws.com/endpoints/e/invocations"
WORKERS_AI = "api.cloudflare.com/client/v4/accounts/a/ai/run/@cf/m"
FIRECRAWL, REPLICATE = "api.firecrawl.dev/v2/search", "api.replicate.com/v1/predictions"
FIRESTORE, LANGSMITH = "firestore.googleapis.com/v1/d:runQuery", "api.smith.langchain.com/api/v1"
BEDROCK = "/model/arn%3Aaws%3Abedrock%3Aeu-west-1%3A1%3A{}%2FID/converse"


@pytest.mark.parametrize(
    ("harmless", "effect"),
    [
        ((IMAGEN, {"instances": []}), (IMAGEN, {"instances": [], "parameters": {"storageUri": "gs://b"}})),
        ((SAGEMAKER,), (SAGEMAKER, {}, {"x-amzn-sagemaker-session-id": "NEW_SESSION"})),
        ((WORKERS_AI,), (WORKERS_AI + "?queueRequest=true",)),
        ((REPLICATE, having("input")), (REPLICATE, having("input webhook_completed"))),
        ((BEDROCK.format("inference-profile"),), (BEDROCK.format("prompt"),)),
        ((FIRECRAWL, {"scrapeOptions": {}}), (FIRECRAWL, {"query": "q", "scrapeOptions": {"actions": [{}]}})),
        (("/orders/_search", having("query")), ("/orders/_search", having("query ext"))),
        (("/search/orders/_search/template",), ("/_index_template/_search",)),
        (("/multi_search", having("searches")), ("/multi_search?conversation=true", having("searches"))),
        ((FIRESTORE, {}), (FIRESTORE, {"newTransaction": {}})),
        ((LANGSMITH + "/runs",), (LANGSMITH + "/annotation-queues/q/runs",)),
        (("GET slack.com/api/users.profile.get",), ("GET slack.com/api/users.deletePhoto",)),
        (("GET /bot1:a/test/getMe",), ("GET /bot1:a/test/sendMessage",)),
        (("google.serper.dev/news",), ("google.serper.dev/account",)),
        (("trace.wandb.ai/v2/team/project/calls/complete",), ("trace.wandb.ai/v2/team/project/calls/delete",)),
        (("us.i.posthog.com/i/v1/ai/events",), ("us.i.posthog.com/api/projects",)),
        (
            ("/computeMetadata/v1/instance/service-accounts/default/token", having("certificate_chain")),
            ("/computeMetadata/v1/instance/guest-attributes/a", having("certificate_chain")),
        ),
    ],
)
def test_one_option_or_segment_can_make_a_harmless_call_an_effect(harmless, effect):
    assert not of(*harmless).effect
    assert of(*effect).effect
