"""Requests that look like unknown POSTs and change nothing, beside those that look like reads and act."""

import pytest

from bridge.calls.content.lenient import parse_leniently
from bridge.calls.identity.keys import CallRules, Effect, describe, outline
from bridge.calls.services.apis import Api, classify
from bridge.calls.stored.requests import RequestWriter
from bridge.calls.stored.storage import stored_answer
from bridge.journal import Kind
from bridge.steps.history import History
from bridge.steps.kinds.catalog import rules_of

FORM = {"content-type": "application/x-www-form-urlencoded; charset=utf-8"}
BEARER = {"authorization": "Bearer sk-0123456789", "content-type": "application/json", "x-stainless-os": "Linux"}
RUN = "0f3a5c1e-7b2d-4e6f-8a9b-0c1d2e3f4a5b"
CLIENT = {"user-agent": "langsmith-py/0.4.1"}


def posted(path, data, headers=BEARER, method="POST"):
    return describe("api", method, path, headers, data, rules=CallRules())


def prompt(value, more=b""):
    return posted("/v1/chat/completions", b'{"model": "m", "messages": [{"content": %b}]%b}' % (value, more))


def step(call):
    return rules_of(call).describe(call)


ODD = [
    rb'"cut \ud83d"', rb'"cut \ud83e"', rb'"\ude00 \\ \" \ud83d\ude00"', rb'{"\ud83d": 1}', b'"caf\xe9"',
    b'"\xed\xa0\xbd"', b'"raw\ttab"', b"NaN", b"Infinity", b"-Infinity", b"1e999", b"-1.5E+400", b"9" * 5000,
    b"[" * 300 + b"1" + b"]" * 300, b"[" * 300 + b'"]"' + b"]" * 300, b'{"a":' * 5000 + b"NaN" + b"}" * 5000,
    b'{"twice": 1, "twice": 2}',
]  # fmt: skip


def test_a_prompt_with_odd_json_is_a_model_call_with_a_key_of_its_own():
    calls = [prompt(each) for each in (*ODD, b'"cut "', b'"NaN"', rb'"cut \ufffd"')]
    assert {(each.api, each.effect) for each in calls} == {(Api.OPENAI_CHAT, Effect.NONE)}
    assert len({each.key for each in calls}) == len(calls)
    assert all(outline(each) and RequestWriter().redacted(each, "/", BEARER, b"{}").text for each in calls)


@pytest.mark.parametrize("value", ODD, ids=range(len(ODD)))
def test_odd_json_does_not_hide_that_a_prompt_has_a_hosted_tool(value):
    assert prompt(value, b', "tools": [{"type": "mcp"}]').effect is Effect.ONCE


def test_such_a_prompt_matches_its_recording_under_another_api_key():
    history = History(2)
    history.apply(1, Kind.CALL, History(1).intent("task", 1, step(prompt(ODD[0])), "", None))
    data = b'{"messages":[{"content":"cut \\uD83D"}],"model":"m"}'
    assert history.find(step(posted("/v1/chat/completions", data, BEARER | {"authorization": "Bearer other"})))


@pytest.mark.parametrize(
    "data",
    [rb'{"to": "\ud83d"}', (rb'{"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": {"message": '
     rb'{"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "\ud83d"}]}}}')],
)  # fmt: skip
def test_any_other_post_with_odd_json_is_an_effect_that_its_bytes_identify(data):
    call = posted("/", data)
    assert (call.effect, call.body, call.child) == (Effect.ONCE, None, None)


def test_an_mcp_call_with_odd_json_matches_under_another_request_id():
    text = rb'{"jsonrpc": "2.0", "id": %d, "method": "tools/call", "params": {"name": "say", "text": "\ud83d"}}'
    one, other = (posted("/mcp", text % number) for number in (1, 2))
    assert (one.api, one.effect, one.key) == (Api.MCP_CALL, Effect.ONCE, other.key)


@pytest.mark.parametrize("data", [b"", b"NaN", b'{"a": NaN', b'{"a": "open', b"{}\n{}", b'{"a": nan}', rb'["\x"]'])
def test_a_text_that_is_no_json_stays_unread(data):
    assert parse_leniently(data) is None


def signed(service):
    return {"authorization": f"AWS4-HMAC-SHA256 Credential=AKIA/20260101/eu-west-1/{service}/aws4_request, Sig=1"}


def target(name):
    return "/", {"x-amz-target": name}, {}


def action(name, version):
    return "/", FORM, {"Action": name, "Version": version}


READS = [
    *map(target, (
        "secretsmanager.GetSecretValue", "secretsmanager.BatchGetSecretValue", "AmazonSSM.GetParametersByPath",
        "TrentService.Decrypt", "AmazonSQS.GetQueueUrl", "DynamoDB_20120810.Query", "AmazonAthena.GetQueryResults",
        "com.amazonaws.cloudtrail.v20131101.CloudTrail_20131101.LookupEvents", "Textract.AnalyzeDocument",
    )),
    action("DescribeInstances", "2016-11-15"), action("ListTopics", "2010-03-31"), action("GetUser", "2010-05-08"),
    action("GetQueueAttributes", "2012-11-05"), ("/?Action=ListTopics&Version=2010-03-31", {}, None),
    ("/service/GraniteServiceVersion20100801/operation/GetMetricData", {}, None),
    ("/QueryVectors", signed("s3vectors"), {}), ("/agents/", signed("bedrock"), {}),
    ("/memories/m-1/retrieve", signed("bedrock-agentcore"), {}),
    ("/bucket/key?select&select-type=2", signed("s3"), None),
    ("/api/v1/runs/query", CLIENT, {}),
    ("/dbs/d/colls/c/docs", {"content-type": "application/query+json"}, {"query": "SELECT 1"}),
    ("/repo.git/git-upload-pack", {"content-type": "application/x-git-upload-pack-request"}, None),
    *((each, {}, {}) for each in (
        "www.googleapis.com/calendar/v3/freeBusy", "translation.googleapis.com/language/translate/v2",
        "vision.googleapis.com/v1/images:annotate", "routes.googleapis.com/directions/v2:computeRoutes",
        "graph.microsoft.com/v1.0/search/query", "graph.microsoft.com/v1.0/me/calendar/getSchedule",
        "api.dropboxapi.com/2/files/list_folder", "api.airtable.com/v0/b/t/listRecords",
        "api.deepl.com/v2/translate", "api.datadoghq.eu/api/v2/logs/events/search",
    )),
]  # fmt: skip
EFFECTS = [
    *map(target, (
        "secretsmanager.PutSecretValue", "secretsmanager.GetSomethingNew", "AmazonSQS.ReceiveMessage",
        "DynamoDB_20120810.ExecuteStatement", "AWSStepFunctions.GetActivityTask", "Shop.GetSecretValue", "",
        "AWSCognitoIdentityProviderService.GetUserAttributeVerificationCode", "Timestream_20181101.Query",
        "AWSCognitoIdentityProviderService.GetTokensFromRefreshToken", "AmazonAthena.StartQueryExecution",
    )),
    action("ReceiveMessage", "2012-11-05"), action("VerifyEmailIdentity", "2010-12-01"), action("GetUser", "1"),
    action("GetFlowLogsIntegrationTemplate", "2016-11-15"), action(["ListTopics", "Publish"], "2010-03-31"),
    ("/?Action=Publish", *action("ListTopics", "2010-03-31")[1:]),
    ("/", {}, {"Action": "ListTopics", "Version": "2010-03-31"}),
    ("/service/GraniteServiceVersion20100801/operation/PutMetricData", {}, None),
    ("/PutVectors", signed("s3vectors"), {}), ("/agents/", {}, {}), ("/agents/", signed("execute-api"), {}),
    ("/agents/a/agentAliases/b/sessions/c/text", signed("bedrock"), {}), ("/bucket?delete", signed("s3"), None),
    ("/dbs/d/colls/c/docs", {"content-type": "application/json"}, {"query": "a document's member"}),
    ("/repo.git/git-receive-pack", {}, None), ("api.dropboxapi.com/2/files/delete_v2", {}, {}),
    ("graph.microsoft.com/v1.0/me/sendMail", {}, {}), ("/v2/translate", {}, {}),
    ("/feedback", CLIENT, {}), (f"/annotation-queues/{RUN}/runs", CLIENT, [RUN]), ("/runs/rules", CLIENT, {}),
    ("/threads/t/runs", {"x-api-key": "lsv2_pt_1"}, {"assistant_id": "a"}), ("/runs/batch", {}, [{}]),
    ("/runs", {}, {"name": "train", "run_type": "gpu", "inputs": {}, "start_time": 1}),
]  # fmt: skip


def classified(address, headers, body, method="POST"):
    return classify(method, ("http://localhost:1" if address[0] == "/" else "https://") + address, headers, body)


@pytest.mark.parametrize("request_", READS, ids=str)
def test_a_named_read_by_post_is_journalled_and_no_effect(request_):
    assert classified(*request_) == (Api.READ, False)
    assert classified(*request_, "PUT").effect


@pytest.mark.parametrize("request_", EFFECTS, ids=str)
def test_a_post_that_only_looks_like_a_read_or_a_trace_is_an_effect(request_):
    assert classified(*request_).effect


@pytest.mark.parametrize("prefix", ["", "/api", "/api/v1", "/langsmith/api/v1"])
@pytest.mark.parametrize("sender", [CLIENT, {"user-agent": "langsmith-js/0.3"}, {"x-api-key": "lsv2_pt_1"}])
def test_trace_uploads_to_any_langsmith_are_telemetry(prefix, sender):
    run = {"name": "n", "run_type": "llm", "inputs": {}, "trace_id": RUN, "dotted_order": "1"}
    uploads = [
        *((path, sender, None) for path in ("/runs/batch", "/runs/multipart")),
        ("/runs", sender, {"run_type": "llm"}),
        ("/runs", {}, run),
        (f"/runs/{RUN}", sender, {"outputs": {}}, "PATCH"),
        (f"/runs/{RUN}", {}, run, "PATCH"),
        ("/otel/v1/traces", {"content-type": "application/x-protobuf"}, None),
    ]
    assert {classified(prefix + path, *rest) for path, *rest in uploads} == {(Api.TELEMETRY, False)}
    assert classified(f"{prefix}/annotation-queues/{RUN}/runs/{RUN}", sender, {}, "PATCH").effect


@pytest.mark.parametrize(
    ("path", "headers", "data"),
    [
        *(("/", {"x-amz-target": name}, b"{}") for name in (
            "secretsmanager.GetSecretValue", "secretsmanager.GetRandomPassword", "AmazonSSM.GetParameter",
            "TrentService.GenerateDataKey",
        )),
        ("/service/secretsmanager/operation/GetSecretValue", {}, b"\xa0"),
        ("/", FORM, b"Action=GetPasswordData&Version=2016-11-15"),
        ("/", FORM, b"Action=DescribeVpnConnections&Version=2016-11-15"),
    ],
)  # fmt: skip
def test_a_secret_that_is_read_is_stored_only_encrypted(path, headers, data):
    call = posted(path, data, headers)
    public, private = stored_answer(call, path, headers, [], b"hunter2", b"hunter2")
    assert (call.effect, "hunter2" in str(public), private["text"]) == (Effect.NONE, False, "hunter2")
