"""The API that a request belongs to, and whether sending it may change something.

``ENDPOINTS`` describes third-party services, each row with its source, and ``aws`` AWS's reads. A path alone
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
from bridge.calls.services.graphql import only_queries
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


_ID = "[^/]+"
_GOOGLE = r".+\.googleapis\.com"
_LANGSMITH = "user-agent: langsmith-.+"
_RUN_ID = "[0-9a-f-]{32,36}"
_GRANT = "urn:ietf:params:oauth:grant-type:"
_SEARCH_OPTIONS = (
    "(?i)q|query|api_?key|k|top_?k|limit|offset|page|cursor|count|sort|filters?|type|topic|category|contents|days"
    "|country|location|lang(uage)?|gl|hl|tbs|depth|time_range|autocorrect|auto_parameters|chunks_per_source"
    r"|num(_?results)?|(max|include|exclude|search)_?\w+|(start|end)\w+date"
)
_SEARXNG_OPTIONS = (
    "q|format|categories|category_.+|engines|language|pageno|time_range|safesearch|theme|timeout_limit"
    "|(en|dis)abled_(plugins|engines)|image_proxy|autocomplete|results_on_new_tab"
)
_SCRAPE_ACTS = "actions profile domainTools alexandria webhook formats.changeTracking"

# fmt: off
ENDPOINTS: Final = (
    # Models.
    Endpoint(Api.OPENAI_CHAT, "OpenAI: Chat Completions", "/chat/completions", "messages"),
    Endpoint(Api.OPENAI_RESPONSES, "OpenAI: Responses", "/responses", "model"),
    Endpoint(Api.OPENAI_RESPONSES, "OpenAI: Responses, stored prompts", "/responses", "prompt input"),
    Endpoint(Api.ANTHROPIC, "Anthropic: Messages", "/messages", "model messages"),
    Endpoint(Api.ANTHROPIC, "Anthropic: Claude on Vertex AI", ":(rawPredict|streamRawPredict)",
             "anthropic_version messages"),
    Endpoint(Api.GEMINI, "Gemini API: models", ":generateContent", "contents"),
    Endpoint(Api.GEMINI_STREAM, "Gemini API: models", ":streamGenerateContent", "contents"),
    Endpoint(Api.GEMINI, "gemini-cli: CodeAssistServer", "/v1internal:generateContent", "model request"),
    Endpoint(Api.GEMINI_STREAM, "gemini-cli: CodeAssistServer", "/v1internal:streamGenerateContent",
             "model request"),
    Endpoint(Api.MODEL, "Gemini API: models", ":(countTokens|computeTokens|embedContent|batchEmbedContents)"),
    Endpoint(Api.MODEL, "Gemini API: Interactions", r"/v1\w*/interactions", "model input"),
    Endpoint(Api.MODEL, "Vertex AI, KServe, TensorFlow Serving: prediction",
             f"/(models|endpoints|versions|labels)/{_ID}:(predict|explain|serverStreamingPredict)",
             "instances|inputs", unless="parameters.storageUri"),
    Endpoint(Api.MODEL, "Vertex AI: partner models",
             f"/publishers/{_ID}/models/{_ID}:(predict|rawPredict|streamRawPredict)",
             unless="parameters.storageUri"),
    Endpoint(Api.MODEL, "KServe: Open Inference Protocol", f"/v2/models/{_ID}(/versions/{_ID})?/infer", "inputs"),
    Endpoint(Api.MODEL, "OpenAI: Embeddings, Moderations", "/(embeddings|moderations)", "input"),
    Endpoint(Api.MODEL, "OpenAI: Completions; Mistral: FIM", "/completions", "model prompt"),
    Endpoint(Api.MODEL, "Azure OpenAI: Completions", f"/deployments/{_ID}/completions", "prompt"),
    Endpoint(Api.MODEL, "OpenAI: Responses", "/responses/(compact|input_tokens)", "model"),
    Endpoint(Api.MODEL, "OpenAI: Decisions", "/decisions", "model input questions"),
    Endpoint(Api.MODEL, "OpenAI: Images", "/images/(generations|edits)", "prompt"),
    Endpoint(Api.MODEL, "OpenAI: Images", "/images/variations", "image"),
    Endpoint(Api.MODEL, "OpenAI: Audio", "/audio/speech", "input"),
    Endpoint(Api.MODEL, "OpenAI: Audio", "/audio/(transcriptions|translations)", "file|model"),
    Endpoint(Api.MODEL, "Anthropic: token counting", "/messages/count_tokens", "model"),
    Endpoint(Api.MODEL, "Anthropic: Text Completions", "/complete", "model prompt max_tokens_to_sample"),
    Endpoint(Api.MODEL, "Ollama: API", "/api/(chat|generate|embed|embeddings|show)", "model"),
    Endpoint(Api.MODEL, "botocore: bedrock-runtime",  # a stored prompt brings its own tools
             "/model/(?!arn:[^/]*:prompt[/%]).+/(converse|converse-stream|invoke|invoke-with-response-stream|count-tokens)"),
    Endpoint(Api.MODEL, "botocore: bedrock-runtime", f"/guardrail/.+/version/{_ID}/apply", "content"),
    Endpoint(Api.MODEL, "botocore: sagemaker-runtime", f"^/endpoints/{_ID}/invocations(-response-stream)?",
             host=r"runtime(-fips)?\.sagemaker\..+\.amazonaws\.com", unless="x-amzn-sagemaker-session-id"),
    Endpoint(Api.MODEL, "Cohere: Chat", "/v2/chat", "model messages"),
    Endpoint(Api.MODEL, "Cohere: API v1", "/v1/(chat|generate|classify|tokenize)", host=r"api\.cohere\.(com|ai)"),
    Endpoint(Api.MODEL, "Cohere: Embed", "/v[12]/embed", "model texts|images|inputs"),
    Endpoint(Api.MODEL, "Cohere, Jina, Voyage: Rerank", "/rerank", "query documents|texts"),
    Endpoint(Api.MODEL, "Voyage: Embeddings", "/(multimodal|contextualized)embeddings", "model inputs"),
    Endpoint(Api.MODEL, "Mistral: OCR", "/v1/ocr", "model document"),
    Endpoint(Api.MODEL, "Hugging Face: Inference Providers", "/models/.+", "inputs",
             host=r"(router|api-inference)\.huggingface\.co"),
    Endpoint(Api.MODEL, "Hugging Face: Text Generation Inference", "^/generate(_stream)?", "inputs parameters"),
    Endpoint(Api.MODEL, "Cloudflare: Workers AI", f"/accounts/{_ID}/ai/run/@.+", unless="queueRequest"),
    Endpoint(Api.MODEL, "Replicate: predictions", "/predictions", "input", host=r"api\.replicate\.com"),
    Endpoint(Api.MODEL, "ElevenLabs: text to speech", f"/v1/text-to-speech/{_ID}(/stream)?(/with-timestamps)?",
             "text"),
    Endpoint(Api.MODEL, "Deepgram: speech", "^/v1/(listen|speak)", host=r"api\.deepgram\.com"),

    # Searches and polls.
    Endpoint(Api.READ, "Tavily, Exa, Serper, Perplexity: search", r"^(/api)?(/v\d+)?/search", "query|q",
             only=_SEARCH_OPTIONS),
    Endpoint(Api.READ, "Tavily: API", "^/(search|extract|crawl|map)", host=r"api\.tavily\.com"),
    Endpoint(Api.READ, "Exa: API", "^/(search|contents|findSimilar|answer)", host=r"api\.exa\.ai"),
    Endpoint(Api.READ, "Serper: third-party clients", "^/(search|images|videos|news|places|shopping|scholar)?",
             host=r"(google|scrape)\.serper\.dev"),
    Endpoint(Api.READ, "Perplexity: Search", "^/search", host=r"api\.perplexity\.ai"),
    Endpoint(Api.READ, "Firecrawl: Search, Map", r"^/v\d/(search|map)", host=r"api\.firecrawl\.dev",
             unless="scrapeOptions.actions"),
    Endpoint(Api.READ, "Elasticsearch, OpenSearch: search APIs",
             r"^(?!.*/_(doc|create|update|scripts|alias|aliases|snapshot|\w*template)/)"
             ".*/_(m?search(/template)?|count|mget|field_caps)", unless="ext"),
    Endpoint(Api.READ, "Algolia: Search API", f"/1/indexes/{_ID}/(query|queries|browse|objects)"),
    Endpoint(Api.READ, "Meilisearch: Search", f"/indexes/{_ID}/(search|facet-search|similar)"),
    Endpoint(Api.READ, "Meilisearch, Typesense: multi-search", "/multi[-_]search", "queries|searches",
             unless="conversation"),
    Endpoint(Api.READ, "Azure AI Search: Documents", rf"/indexes(/{_ID}|\({_ID}\))/docs/search(\.post\.search)?"),
    Endpoint(Api.READ, "Qdrant: Points",
             f"/collections/{_ID}/points/(search|query|scroll|recommend|discover|count)(/batch|/groups)?"),
    Endpoint(Api.READ, "Pinecone: data plane", "^/query", "topK vector|id|sparseVector"),
    Endpoint(Api.READ, "Pinecone: data plane", f"^/(describe_index_stats|records/namespaces/{_ID}/search)"),
    Endpoint(Api.READ, "Chroma: Records", rf"/api/v\d/(tenants/.+/)?collections/{_ID}/(query|get|search)"),
    Endpoint(Api.READ, "Milvus: RESTful API", "/vectordb/entities/(search|hybrid_search|query|get)"),
    Endpoint(Api.READ, "OpenAI: Vector stores", f"/vector_stores/{_ID}/search", "query"),
    Endpoint(Api.READ, "botocore: bedrock-agent-runtime", f"/knowledgebases/{_ID}/retrieve", "retrievalQuery"),
    Endpoint(Api.READ, "Notion: API", f"^/v1/(search|(databases|data_sources)/{_ID}/query)",
             header="notion-version: .+"),
    Endpoint(Api.READ, "Jira: Issue search", r"/rest/api/(\d|latest)/search(/jql|/approximate-count)?"),
    Endpoint(Api.READ, "HubSpot: CRM search", rf"/crm/v\d/objects/{_ID}/(search|batch/read)"),
    Endpoint(Api.READ, "Slack: Web API", r"^/api/(auth\.test|search\.\w+|[\w.]+\.(list|info|history|replies))",
             host=r"(.+\.)?slack\.com"),
    Endpoint(Api.READ, "Prometheus: HTTP API", "/api/v1/query_range", "query start end step"),
    Endpoint(Api.READ, "gemini-cli: CodeAssistServer", "/v1internal:(loadCodeAssist|listExperiments)"),
    Endpoint(Api.READ, "google-auth-library: getTokenInfo", "^/tokeninfo", host=_GOOGLE),
    Endpoint(Api.READ, "Vertex AI: Veo", ":fetchPredictOperation", "operationName"),
    Endpoint(Api.READ, "Google: API design guide, custom methods",
             ":(search|searchText|searchNearby|batchGet|runQuery|runAggregationQuery|findNeighbors"
             "|retrieveContexts|getIamPolicy|testIamPermissions)", host=_GOOGLE,
             unless="session conversationalSearchSpec newTransaction readOptions.newTransaction"),
    Endpoint(Api.READ, "Google: long-running operations", f"/operations/{_ID}[:/]wait", host=_GOOGLE),
    Endpoint(Api.READ, "Google: discovery documents",
             "(:(translateText|detectLanguage|lookup|listCollectionIds|(de|en)crypt|(batchG|g)etByDataFilter"
             "|(batchR|r)un(Pivot|Realtime)?Reports?|validateAddress|computeRoutes|computeRouteMatrix)"
             "|/(images:annotate|speech:recognize|text:synthesize|entries:list|places:autocomplete)"
             "|/documents:(analyze(Entities|Sentiment)|(annotate|classify|moderate)Text)"
             "|^/calendar/v3/freeBusy|^/language/translate/v2(/detect)?|/searchAnalytics/query)",
             host=_GOOGLE, unless="readOptions.newTransaction"),
    Endpoint(Api.READ, "Microsoft Graph: search, calendar",
             rf"^/(v1\.0|beta)/(search/query|(me|users/{_ID})/calendar/getSchedule)",
             host=r"graph\.microsoft\.com"),
    Endpoint(Api.READ, "Azure Cosmos DB: Query Documents", f"/dbs/{_ID}/colls/{_ID}/docs", "query",
             header=r"content-type: application/query\+json", only="query|parameters"),
    Endpoint(Api.READ, "Dropbox: files",
             "^/2/files/(search_v2|search/continue_v2|list_folder(/continue)?|get_metadata|download)",
             host=r"(api|content)\.dropboxapi\.com"),
    Endpoint(Api.READ, "Airtable: List records", f"^/v0/{_ID}/{_ID}/listRecords", host=r"api\.airtable\.com"),
    Endpoint(Api.READ, "DeepL: Translate text", "^/v2/translate", host=r"api(-free)?\.deepl\.com"),
    Endpoint(Api.READ, "Datadog: Logs", "/api/v2/logs/(events/search|analytics/aggregate)"),
    Endpoint(Api.READ, "Git: gitprotocol-http", "/git-upload-pack",
             header="content-type: application/x-git-upload-pack-request"),
    Endpoint(Api.READ, "langsmith: Client", "/runs/(query|stats)", header=_LANGSMITH),
    Endpoint(Api.READ, "botocore: s3", field="select-type: 2", header="authorization: AWS4-.+/s3/aws4_request.*"),
    Endpoint(Api.READ, "Firecrawl: Scrape", r"^/v\d/scrape", "url", host=r"api\.firecrawl\.dev",
             unless=_SCRAPE_ACTS),
    Endpoint(Api.READ, "Firecrawl: Scrape, self-hosted", r"^/v\d/scrape", "url formats|onlyMainContent|origin",
             unless=_SCRAPE_ACTS),
    Endpoint(Api.READ, "Jina: Reader, Search", host=r"(eu[.-])?[rs]\.jina\.ai",
             unless="injectPageScript injectFrameScript"),
    Endpoint(Api.READ, "SearXNG: Search API", r"^|^(/searx(ng)?)?/search",
             "q format|categories|engines|pageno|safesearch", only=_SEARXNG_OPTIONS),
    Endpoint(Api.READ, "Qdrant: Points", f"/collections/{_ID}/points", "ids",
             only="ids|with_payload|with_vectors?|shard_key"),
    Endpoint(Api.READ, "Qdrant: Points", f"/collections/{_ID}/(facet|points/search/matrix/(pairs|offsets))",
             only="key|limit|filter|exact|sample|using|shard_key"),
    Endpoint(Api.READ, "Elasticsearch: ES|QL, EQL", f"^/(_query|{_ID}/_eql/search)", "query",
             unless="keep_on_completion"),
    Endpoint(Api.READ, "mem0ai: MemoryClient", r"^/v\d/memories/search", "query"),
    Endpoint(Api.READ, "mem0ai: MemoryClient.get_all", "^/v[23]/memories", "filters", host=r"api\.mem0\.ai",
             unless="messages"),
    Endpoint(Api.READ, "mem0: REST server", "^/search", "query user_id|agent_id|run_id",
             only="query|(user|agent|run)_id|filters|limit|top_k|threshold"),
    Endpoint(Api.READ, "zep-cloud: searches",
              rf"^/api/v\d/((graph|sessions(/{_ID})?)/search|graphs/{_ID}/(search/[\w-]+|context))", "query|text"),

    # Telemetry.
    Endpoint(Api.TELEMETRY, "OTLP/HTTP", "/v1/(traces|metrics|logs)",
             header="content-type: application/x-protobuf.*"),
    Endpoint(Api.TELEMETRY, "OTLP/HTTP", "", "resourceSpans|resourceMetrics|resourceLogs",
             only="resource(Spans|Metrics|Logs)"),
    Endpoint(Api.TELEMETRY, "openai-agents: tracing", "/v1/traces/ingest", "data"),
    Endpoint(Api.TELEMETRY, "Langfuse: Ingestion", "/api/public/ingestion", "batch"),
    Endpoint(Api.TELEMETRY, "langsmith: Client", f"^(/api/v1)?/runs(/batch|/multipart|/{_RUN_ID})?",
             methods="POST PATCH", host=r"(.+\.)?api\.smith\.langchain\.com"),
    *(Endpoint(Api.TELEMETRY, "langsmith: Client", path, members, header=sender, methods=method)
      for sender in (_LANGSMITH, "x-api-key: ls(v2_|__).+")
      for method, path, members in (
          ("POST", "/runs", "run_type"), ("POST", "/runs/(batch|multipart)", ""),
          ("PATCH", f"^(?!.*/annotation-queues/).*/runs/{_RUN_ID}", ""),
      )),
    Endpoint(Api.TELEMETRY, "LangSmith: Trace with API", "/runs",
             "name inputs start_time|dotted_order|session_name",
             field="run_type: llm|chain|tool|retriever|embedding|prompt|parser"),
    Endpoint(Api.TELEMETRY, "LangSmith: Trace with API", f"/runs/{_RUN_ID}", "dotted_order trace_id",
             methods="PATCH"),
    Endpoint(Api.TELEMETRY, "Sentry: Envelopes", r"/api/\d+/envelope",
             header="content-type: application/x-sentry-envelope"),
    Endpoint(Api.TELEMETRY, "Datadog: trace agent", r"^/v0\.\d/(traces|stats)", methods="POST PUT",
             header="datadog-meta-lang: .+"),
    Endpoint(Api.TELEMETRY, "Datadog: LLM Observability", "/api/v2/llmobs"),
    Endpoint(Api.TELEMETRY, "Zipkin: API v2", "^/api/v2/spans"),
    Endpoint(Api.TELEMETRY, "Azure Monitor: ingestion", r"^/v2(\.1)?/track",
             host=r".+\.(applicationinsights\.azure|services\.visualstudio)\.com"),
    Endpoint(Api.TELEMETRY, "braintrust: logger", "^/logs3", "rows api_version"),
    Endpoint(Api.TELEMETRY, "weave: trace server",
             f"^(/v2/{_ID}/{_ID})?/(call/(start|end|upsert_batch)|calls/complete)", host=r"trace\.wandb\.ai"),
    Endpoint(Api.TELEMETRY, "PostHog: Capture", "^/(batch|capture|i/v0/e|i/v1/(analytics|ai)/events)",
             host=r".+\.posthog\.com"),
    Endpoint(Api.TELEMETRY, "Datadog: Send logs", "^/api/v2/logs",
             host=r"(http-intake\.logs\.(.+\.)?|browser-intake-(.+-)?)datadoghq\.(com|eu)"),
    # The usage statistics that published agents send by default.
    Endpoint(Api.TELEMETRY, "gemini-cli: ClearcutLogger", "^/log", host=r"play\.googleapis\.com"),
    Endpoint(Api.TELEMETRY, "gemini-cli: CodeAssistServer", "/v1internal:recordCodeAssistMetrics"),
    Endpoint(Api.TELEMETRY, "codex: analytics", "/codex/analytics-events/events", host=r"chatgpt\.com"),
    Endpoint(Api.TELEMETRY, "qwen-code: QwenLogger", "^", host=r".+\.rum\.aliyuncs\.com"),
    Endpoint(Api.TELEMETRY, "claude-agent-sdk: CLI", "^/api/(event_logging/(v2/)?batch|claude_code/metrics)",
             host=r"api\.anthropic\.com"),
    Endpoint(Api.TELEMETRY, "agno: ApiRoutes", "^/telemetry/(runs|evals|os)", host=r"os-api\.agno\.com"),

    # Credentials.
    Endpoint(Api.CREDENTIAL, "RFC 6749, 4.4", field="grant_type: client_credentials"),
    Endpoint(Api.CREDENTIAL, "RFC 6749, 6", "", "refresh_token", field="grant_type: refresh_token"),
    Endpoint(Api.CODE_EXCHANGE, "RFC 6749, 4.1", "", "code", field="grant_type: authorization_code"),
    Endpoint(Api.CODE_EXCHANGE, "botocore: sso-oidc", "^/token", "clientId grantType code|deviceCode",
             host=r"oidc\..+\.amazonaws\.com"),
    Endpoint(Api.CODE_EXCHANGE, "RFC 6749, 4.3, with a one-time password", "", "password otp|totp",
             field="grant_type: password"),
    Endpoint(Api.CREDENTIAL, "RFC 6749, 4.3", "", "password", field="grant_type: password"),
    Endpoint(Api.CODE_EXCHANGE, "RFC 8628", field=f"grant_type: {_GRANT}device_code"),
    Endpoint(Api.CREDENTIAL, "RFC 7522, 7523, 8693",
             field=f"grant_type: {_GRANT}(saml2-bearer|jwt-bearer|token-exchange)"),
    Endpoint(Api.CREDENTIAL, "IBM Cloud: IAM", field="grant_type: urn:ibm:params:oauth:grant-type:apikey"),
    Endpoint(Api.CREDENTIAL, "Google: Security Token Service", field=f"grantType: {_GRANT}token-exchange"),
    Endpoint(Api.CREDENTIAL, "Google: IAM Credentials", f"/serviceAccounts/{_ID}:generate(Access|Id)Token"),
    Endpoint(Api.CREDENTIAL, "Google: metadata server", "^/computeMetadata/v1/.*", methods="GET"),
    Endpoint(Api.CREDENTIAL, "google-auth: bound tokens",
             f"^/computeMetadata/v1/instance/service-accounts/{_ID}/(token|identity)", "certificate_chain"),
    Endpoint(Api.CREDENTIAL, "botocore: sts", "^", methods="GET POST",
             field="Action: AssumeRole(WithWebIdentity|WithSAML)?|Get(Session|Federation)Token|GetCallerIdentity"),
    Endpoint(Api.CREDENTIAL, "botocore: sso", "^/federation/credentials", methods="GET",
             header="x-amz-sso_bearer_token: .+"),
    Endpoint(Api.CREDENTIAL, "botocore: sso-oidc", "^/token", "clientId grantType",
             host=r"oidc\..+\.amazonaws\.com"),
    Endpoint(Api.CREDENTIAL, "AWS: instance metadata", "^/latest/api/token", methods="PUT",
             header=r"x-aws-ec2-metadata-token-ttl-seconds: \d+"),
    Endpoint(Api.CREDENTIAL, "AWS: instance metadata", "^/latest/meta-data/.*", methods="GET"),
    Endpoint(Api.CREDENTIAL, "AWS, Azure, Google: metadata and container credentials", methods="GET",
             host=r"169\.254\.(169\.254|170\.23?)|fd00:ec2::(254|23)|metadata\.google\.internal"),
    Endpoint(Api.CREDENTIAL, "Azure: managed identity", "^/metadata/identity/oauth2/token", methods="GET"),
    Endpoint(Api.CREDENTIAL, "Azure: App Service identity", methods="GET", header="x-identity-header: .+"),
    Endpoint(Api.CREDENTIAL, "GitHub: Apps", r"/app/installations/\d+/access_tokens"),
    Endpoint(Api.READ, "RFC 7662", "/introspect(ion)?", "token", only=r"token|token_type_hint|client_\w+"),
    # The limits of a coding agent's account, which it polls or caches.
    Endpoint(Api.CREDENTIAL, "gemini-cli: CodeAssistServer", "/v1internal:(retrieveUserQuota|fetchAdminControls)"),
    Endpoint(Api.CREDENTIAL, "claude-agent-sdk: CLI", "^/api/claude_code/(settings|policy_limits)", methods="GET",
             host=r"api\.anthropic\.com"),

    # Effects that services accept by GET.
    Endpoint(Api.HTTP, "Telegram: Bot API", r"/bot\d+:[\w-]+(/test)?/(?!(?i:get))\w+", methods="GET"),
    Endpoint(Api.HTTP, "Slack: Web API", r"^/api/chat\.(?!get|scheduledMessages)\w+", methods="GET"),
    Endpoint(Api.HTTP, "Slack: Web API",
             r"^/api/(?!search\.|[\w.]+\.(test|list|info|history|replies|members|conversations|get|lookup))[\w.]+",
             methods="GET", host=r"(.+\.)?slack\.com"),
    Endpoint(Api.HTTP, "IFTTT: Webhooks", f"^/trigger/{_ID}(/json)?/with/key/{_ID}", methods="GET"),
    Endpoint(Api.HTTP, "Zapier: Catch Hook", r"^/hooks/catch/\d+/.+", methods="GET"),
)
# fmt: on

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
_HOSTED_AGENT = re.compile(rf"/protocols/openai/|^/api/projects/{_ID}/(agents|applications)/")  # azure-ai-projects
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
