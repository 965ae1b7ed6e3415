"""The cost of calls to providers that the classifier does not know, and calls whose classification has changed."""

import json

import pytest

from bridge.calls.content.answers import AnswerReader
from bridge.calls.identity.keys import CallContext, CallRules, describe
from bridge.calls.services.apis import Api, classify
from bridge.calls.spend import Cost, cost_of, is_paid_for, meter_of, resembles_model_call, route_of, usage_reader
from sidecar.base.telemetry.prices import list_price

MESSAGES = [{"role": "user", "content": "hi"}]
CHAT = {"model": "gpt-4o", "messages": MESSAGES}
VERCEL, GPT = "https://ai-gateway.vercel.sh/v3/ai", {"ai-language-model-id": "openai/gpt-4o"}
OPENAI_FORM = {"usage": {"prompt_tokens": 7, "completion_tokens": 3}}
FOUNDRY = "https://r.services.ai.azure.com/api/projects/p"


def call_to(url, body, headers=None, rules=CallRules()):  # noqa: B008
    host, _, path = url.partition("://")[2].partition("/")
    method, data = ("GET", b"") if body is None else ("POST", json.dumps(body).encode())
    return describe(host, method, f"/{path}", headers or {}, data, rules=rules, context=CallContext(url))


def answered(call, answer, *, has_cap=True, streams=False):
    meter = usage_reader(call, is_of_job=False, has_cap=has_cap)
    reader = AnswerReader(call.api, call.body, "text/event-stream" if streams else "application/json", meter)
    reader.feed((f"data: {json.dumps(answer)}\n\n" * 2 if streams else json.dumps(answer)).encode())
    reader.finish()
    assert reader.complete
    return reader.meter


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize(
    ("url", "body", "headers", "answer"),
    [
        (f"{VERCEL}/language-model", {"prompt": MESSAGES}, GPT, {"usage": {"inputTokens": 7, "outputTokens": 3}}),
        (
            f"{VERCEL}/language-model",
            {"prompt": MESSAGES},
            GPT,
            {"usage": {"inputTokens": {"total": 7, "noCache": 5}, "outputTokens": {"total": 3, "text": 2}}},
        ),
        (
            "https://w.cloud.databricks.com/serving-endpoints/e/invocations",
            {"messages": MESSAGES},
            {},
            OPENAI_FORM,
        ),
        ("https://eu-de.ml.cloud.ibm.com/ml/v1/text/chat?version=1", {"messages": MESSAGES}, {}, OPENAI_FORM),
        (
            "https://eu-de.ml.cloud.ibm.com/ml/v1/text/generation_stream",
            {"input": "hi"},
            {},
            {"results": [{"input_token_count": 7, "generated_token_count": 3}]},
        ),
        (
            "https://dashscope.aliyuncs.com/api/v1/services/aigc/text-generation/generation",
            {"input": {}},
            {},
            {"usage": {"input_tokens": 7, "output_tokens": 3}},
        ),
        ("https://a.snowflakecomputing.com/api/v2/cortex/inference:complete", CHAT, {}, OPENAI_FORM),
    ],
)
def test_a_provider_is_paid_and_stays_an_effect(url, body, headers, answer, streams):
    call = call_to(url, body, headers)
    assert (call.api, call.effect, is_paid_for(call)) == (Api.HTTP, "once", True)
    assert answered(call, answer, has_cap=False, streams=streams).usage == (7, 3)


@pytest.mark.parametrize(
    ("answer", "usage"),
    [
        ({"metadata": OPENAI_FORM}, (7, 3)),
        ({"result": {"usage": {"promptTokens": 7, "completionTokens": 3, "totalTokens": 10}}}, (7, 3)),
        (
            {
                "usage": {
                    "models": [{"input_tokens": 3, "output_tokens": 1}, {"input_tokens": 4, "output_tokens": 2}]
                }
            },
            (7, 3),
        ),
        ({"meta": {"tokens": {"input": 7, "output": 3}}}, (7, 3)),
        ({"tokens_evaluated": 7, "tokens_predicted": 3}, (7, 3)),
        ({"Response": {"Usage": {"PromptTokens": 7, "CompletionTokens": 3}}}, (7, 3)),
        ([{"details": {"generated_tokens": 3}}, 5], (0, 3)),
        ({"data": {"total_tokens": 10}}, (10, 0)),
        ({"usage": {"tokens": 10}}, (10, 0)),
        ({"token": 123456, "tokens": 5, "max_tokens": 9, "max_output_tokens": 9, "usage": {"input": "7"}}, (0, 0)),
        ({"usage": {"total": 5, "output": 3}, "token_count": 4, "tokens": {"expires_in": 60}}, (0, 0)),
    ],
)
def test_under_a_cap_any_answer_that_reports_tokens_counts(answer, usage):
    call = call_to("https://a.example/ask", {"question": "hi"})
    assert (answered(call, answer).usage, answered(call, answer, has_cap=False).usage) == (usage, (0, 0))


def test_a_log_of_other_calls_is_no_usage():
    assert answered(call_to("https://a.example/logs", None), {"rows": [OPENAI_FORM]}).usage == (0, 0)
    assert answered(call_to("https://a.example/logs", OPENAI_FORM), OPENAI_FORM).usage == (0, 0)
    assert answered(call_to("https://a.example/ask", {"last": {"input_tokens": 1}}), OPENAI_FORM).usage == (7, 3)
    assert answered(call_to("https://a.example/runs/1", None), OPENAI_FORM).usage == (7, 3)


@pytest.mark.parametrize(
    ("body", "resembles"),
    [
        (CHAT, True),
        ({"prompt": "hi", "temperature": 0}, True),
        ({"messages": MESSAGES}, False),
        ({"model": "T"}, False),
    ],
)
def test_a_shape_gives_a_cost_but_no_harmlessness(body, resembles):
    call = call_to("https://a.example/ask", body)
    assert (resembles_model_call(call), is_paid_for(call), call.effect) == (resembles, False, "once")


def test_a_route_ignores_ids():
    first, second, other = (
        route_of(call_to(f"https://a.example/{each}", {})) for each in ("s/1/a", "s/2f/a", "s/1/b")
    )
    assert first == second != other


@pytest.mark.parametrize(
    ("reported", "usd"), [({}, 0.25), ({"cost": "0", "marketCost": "0.4"}, 0.4), ({"cost": "nan"}, 0.25)]
)
def test_the_gateways_own_figure_goes_before_the_list_price(reported, usd):
    call = call_to(f"{VERCEL}/language-model", {"prompt": MESSAGES}, GPT)
    read = answered(call, {"usage": {"inputTokens": 100_000}, "providerMetadata": {"gateway": reported}})
    assert cost_of({"usage": read.usage, **meter_of(call, read)}, 1_750_000_000_000, list_price) == Cost(usd)


# -----------------------------------------------------------------------------------------------------------------

SCRAPE, SQS = "https://api.firecrawl.dev/v2/scrape", "https://sqs.eu-west-1.amazonaws.com/1/q"
HIDDEN_EFFECTS = [
    (f"{FOUNDRY}/agents/a/endpoint/protocols/openai/responses", {"model": "m", "input": "hi"}),
    (f"{FOUNDRY}/applications/a/protocols/openai/responses", {"model": "m", "input": "hi"}),
    *(
        ("https://ui.example/api/chat/completions", CHAT | each)
        for each in (
            {"tool_ids": ["mail"]},
            {"tool_servers": [{}]},
            {"chat_id": "c"},
            {"features": {"code_interpreter": True}},
        )
    ),
    (f"{SQS}?Action=SendMessage&MessageBody=hi", None),
    ("http://localstack:4566/?Action=Publish&Version=2010-03-31", None),
    ("http://localstack:4566/1/q?Action=SendMessage&MessageBody=hi", None),
    ("https://dysmsapi.aliyuncs.com/?Action=SendSms&Version=2017-05-25", None),
]
POSTED_READS = [
    (SCRAPE, {"url": "u"}),
    (SCRAPE, {"url": "u", "actions": [], "formats": ["markdown", {"type": "json"}]}),
    ("http://firecrawl:3002/v1/scrape", {"url": "u", "formats": []}),
    ("https://r.jina.ai/", {"url": "u"}),
    ("https://r.jina.ai/https://a.example/b", {}),
    ("https://s.jina.ai/", {"q": "x"}),
    ("http://searxng:8080/search", {"q": "x", "format": "json"}),
    ("http://searxng/", {"q": "x", "pageno": 2}),
    ("http://q:6333/collections/c/points", {"ids": [1], "with_payload": True}),
    ("http://q:6333/collections/c/facet", {"key": "k"}),
    ("http://es:9200/_query?format=txt", {"query": "FROM a"}),
    ("https://api.mem0.ai/v3/memories/search/", {"query": "x"}),
    ("https://api.mem0.ai/v2/memories/", {"filters": {}}),
    ("http://mem0/search", {"query": "x", "user_id": "u"}),
    ("https://api.getzep.com/api/v2/graph/search", {"query": "x"}),
    ("https://api.getzep.com/api/v2/sessions/s/search", {"text": "x"}),
    ("https://api.getzep.com/api/v4/graphs/g/search/edges", {"query": "x"}),
]
EFFECTS_LIKE_READS = [
    (SCRAPE, {"url": "u", "actions": [{"type": "click"}]}),
    (SCRAPE, {"url": "u", "profile": {"name": "p"}}),
    (SCRAPE, {"url": "u", "formats": [{"type": "changeTracking"}]}),
    (f"{SCRAPE}/1/interact", {"url": "u"}),
    ("https://a.example/v1/scrape", {"url": "u"}),
    ("https://r.jina.ai/", {"url": "u", "injectPageScript": ["x"]}),
    ("https://a.example/", {"q": "x"}),
    ("https://a.example/saved", {"q": "x", "format": "json"}),
    ("http://q/collections/c/points", {"ids": [1], "vectors": []}),
    ("http://q/collections/c/points/delete", {"ids": [1]}),
    ("http://es/a/_doc/_query", {"query": "x"}),
    ("https://api.mem0.ai/v3/memories/add/", {"messages": MESSAGES}),
    ("https://api.mem0.ai/v2/memories/", {"filters": {}, "messages": MESSAGES}),
    ("https://api.getzep.com/api/v2/graph", {"text": "x"}),
]
HARMLESS_LIKE_EFFECTS = [
    (f"{FOUNDRY}/openai/v1/responses", {"model": "m", "input": "hi"}),
    ("https://ui.example/api/chat/completions", CHAT | {"tool_ids": [], "features": {"web_search": True}}),
    (f"{SQS}?Action=GetQueueAttributes", None), ("https://wiki.example/?Action=Edit&Version=3", None),
    ("https://ec2.amazonaws.com/?Action=DescribeInstances&Version=2016-11-15", None),
]  # fmt: skip


@pytest.mark.parametrize(
    ("url", "body"), [*HIDDEN_EFFECTS, *POSTED_READS, *EFFECTS_LIKE_READS, *HARMLESS_LIKE_EFFECTS]
)
def test_whether_a_call_is_an_effect(url, body):
    found = classify("GET" if body is None else "POST", url, {}, body)
    assert found.effect == ((url, body) in [*HIDDEN_EFFECTS, *EFFECTS_LIKE_READS])
