"""The worker API as a program without Python sees it: fences, leases, repeats, refusals and its document."""

from __future__ import annotations

import itertools
import os

import httpx
import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from schemathesis.checks import not_a_server_error
from schemathesis.specs.openapi.checks import (
    content_type_conformance,
    response_schema_conformance,
    status_code_conformance,
)

from sidecar.base.errors import StoreError
from sidecar.worker import BadInput, Store, claim, dispatch, status
from sidecar.worker.storage.client import _base
from sidecar.worker.storage.routes import ROUTES
from tests.contract.worker.support.remote import served

KEYS = itertools.count()


class Api:
    def __init__(self, url):
        self.url, self.http = url, httpx.Client(base_url=url, trust_env=False, timeout=60)

    def post(self, handoff, operation, key="", /, **body):
        headers = {"Idempotency-Key": key} if key else {}
        return self.http.post(f"/v1/handoffs/{handoff}/{operation}", json=body, headers=headers)

    def get(self, handoff, operation="", **query):
        return self.http.get(f"/v1/handoffs/{handoff}/{operation}".rstrip("/"), params=query).json()

    def dispatch(self, **body):
        body = {"task_kind": "do", "key": str(next(KEYS)), **body}
        return self.http.post("/v1/handoffs", json=body).json()["handoff"]

    def claimed(self, **body):
        handoff = self.dispatch(**body)
        return handoff, self.post(handoff, "claim", worker_id="w", lease_s=3600).json()["fence"]


@pytest.fixture(scope="module")
def apis(tmp_path_factory):
    """Two servers of one store."""
    where = str(tmp_path_factory.mktemp("served"))
    with served(where) as one, served(where) as other:
        both = Api(one), Api(other)
        yield both
        for each in both:
            each.http.close()


@pytest.fixture
def api(apis):
    return apis[0]


def refusal(response):
    assert response.headers["content-type"] == "application/problem+json"
    return response.status_code, response.json()["code"]


def test_a_silent_worker_loses_its_claim_and_its_name_does_not_bring_it_back(api):
    handoff = api.dispatch()
    old = api.post(handoff, "claim", worker_id="w", lease_s=0.5).json()["fence"]
    new = api.post(handoff, "recover", worker_id="w", wait_s=60).json()
    assert (new["attempt"], new["fence"] > old) == (2, True)
    for fence in (old, new["fence"] + 1):
        assert refusal(api.post(handoff, "complete", fence=fence, result=1)) == (409, "fenced")
    assert refusal(api.post(handoff, "complete", worker_id="w", result=1)) == (400, "bad_input")
    assert api.post(handoff, "complete", fence=new["fence"], result=2).is_success
    assert api.get(handoff)["result"] == 2


def test_the_fence_of_a_local_worker_is_of_no_use(tmp_path):
    with Store(tmp_path) as store, served(str(tmp_path)) as url, claim(store, dispatch(store, "do"), "w") as work:
        api = Api(url)
        with api.http:
            assert refusal(api.post(work.handoff, "checkpoint", fence=work.fence, state=1)) == (409, "fenced")
        work.complete(1)


def test_a_repeat_is_applied_once_whichever_server_gets_it(apis):
    handoff = apis[0].dispatch(output_schema={"type": "integer"})

    def thrice(operation, **body):
        key = str(next(KEYS))
        first, *later = (apis[n].post(handoff, operation, key, **body) for n in (0, 0, 1))
        assert [each.status_code for each in later] == [first.status_code] * 2
        assert first.is_error or [each.json() for each in later] == [first.json()] * 2
        return first

    fence = thrice("claim", worker_id="w").json()["fence"]
    for _ in range(2):
        thrice("note_spend", fence=fence, usd=1)
        thrice("note_step", fence=fence)
        thrice("checkpoint", fence=fence, state={})
    assert thrice("begin_effect", fence=fence, step="pay").json()["state"] == "new"
    thrice("record_effect", fence=fence, step="pay", result=None)
    request = thrice("request_approval", fence=fence, action="drop").json()["request"]
    assert refusal(apis[1].post(handoff, "checkpoint", fence=fence, state=1)) == (409, "not_now")
    thrice("approve", request=request, approver="ada")
    assert refusal(thrice("complete", fence=fence, result="no number")) == (422, "result_rejected")
    thrice("release", fence=fence)
    found = apis[1].get(handoff)
    assert [found[name] for name in ("spend_usd", "steps", "checkpoints", "attempts")] == [2, 2, 2, 2]
    assert (found["status"], apis[1].get(handoff, "effect", step="pay")["state"]) == ("orphaned", "done")


def test_a_claim_outlives_its_server_and_is_reserved_meanwhile(tmp_path, monkeypatch):
    monkeypatch.setattr("sidecar.worker.api.http.GRACE_S", 3600)
    with served(str(tmp_path)) as url, (first := Api(url)).http:
        handoff, fence = first.claimed()
    with served(str(tmp_path)) as url, (api := Api(url)).http:
        assert refusal(api.post(handoff, "claim", worker_id="standby")) == (409, "held")
        assert api.get(handoff)["status"] == "running"
        assert api.post(handoff, "complete", fence=fence, result=1).is_success
        assert api.get(handoff)["attempts"] == 1


def test_an_expired_request_is_denied_and_its_worker_goes_on(api):
    handoff, fence = api.claimed()
    request = api.post(handoff, "request_approval", fence=fence, action="drop", wait_s=0).json()["request"]
    assert refusal(api.post(handoff, "approve", request=request, approver="ada")) == (409, "not_now")
    assert refusal(api.post(handoff, "request_approval", fence=fence, action="drop")) == (403, "approval_denied")
    assert api.get(handoff, "approval", request=request)["state"] == "expired"
    assert api.post(handoff, "complete", fence=fence, result=1).is_success


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ({"origin": "null"}, 403),
        ({"sec-fetch-site": "same-origin"}, 403),
        ({"host": "rebound.invalid"}, 403),
        ({"content-type": "text/plain"}, 415),
        ({"content-type": "application/x-www-form-urlencoded"}, 415),
    ],
)
def test_a_web_page_cannot_drive_it(api, headers, expected):
    handoff = api.dispatch()
    answer = api.http.post(f"/v1/handoffs/{handoff}/claim", json={"worker_id": "page"}, headers=headers)
    assert (refusal(answer)[0], api.get(handoff)["status"]) == (expected, "dispatched")


VALID = {
    "claim": {"worker_id": "w", "lease_s": 5, "stall_s": 5}, "recover": {"worker_id": "w", "wait_s": 0},
    "resume": {"worker_id": "w"}, "heartbeat": {}, "note_activity": {}, "note_step": {"count": 1},
    "note_spend": {"usd": 1}, "require_capability": {"domain": "d", "resource": "r"}, "fail": {"reason": "r"},
    "release": {"reason": "r", "failed": True, "unused": False}, "suspend": {"reason": "r"},
    "begin_effect": {"step": "s", "key": "k", "again": False}, "approve": {"request": "r", "approver": "a"},
    "abandon_effect": {"step": "s", "outcome": "raised"},
    "request_approval": {"action": "a", "action_class": "c", "wait_s": 1},
}  # fmt: skip


def test_bad_input_gets_a_typed_error_and_changes_nothing(api):
    handoff, fence = api.claimed()
    before, path = api.get(handoff, "export"), f"/v1/handoffs/{handoff}"
    for operation, valid in VALID.items():
        fenced = valid if {"worker_id", "approver"} & {*valid} else {**valid, "fence": fence}
        for name, wrong in itertools.product([*fenced, "strange"], [-1, [[]], "x" * 3000]):
            answer = api.post(handoff, operation, **{**fenced, name: wrong})
            assert refusal(answer) == (400, "bad_input"), (operation, name, wrong)
    states = [b"null", b"NaN", b'"\\ud800"', b'"\xff"', b"1e999", b"[" * 220 + b"]" * 220, b"[" * 9000, b"1}"]
    for body in [b"", b"[]", *(b'{"fence":%d,"state":%b}' % (fence, each) for each in states)]:
        answer = api.http.post(f"{path}/checkpoint", content=body, headers={"content-type": "application/json"})
        assert refusal(answer) == (400, "bad_input"), body
    for target in ("/v1/handoffs?limit=x", "/v1/handoffs?status=x", "/v1/handoffs/%00", f"{path}/effect"):
        assert refusal(api.http.get(target)) == (400, "bad_input")
    assert refusal(api.http.get(f"{path}/claim")) == (405, "bad_method")
    assert refusal(api.http.get(f"{path}/x")) == (404, "bad_path")
    assert refusal(api.post("0" * 64, "heartbeat", fence=1)) == (404, "unknown_handoff")
    assert api.get(handoff, "export") == before


@pytest.fixture(scope="module")
def operations(apis):
    """The operations of the served document, by method and path."""
    schema = schemathesis.openapi.from_dict(apis[0].http.get("/openapi.json").json())
    found = {(each.ok().method.upper(), each.ok().path): each.ok() for each in schema.get_all_operations()}
    assert {*found} == {*ROUTES.values()}
    return found


@pytest.mark.parametrize("name", ROUTES)
def test_schemathesis_finds_no_server_error_and_no_undocumented_answer(api, operations, name):
    """With DHP_TEST_EXAMPLES=200, this is the long run."""
    checks = [not_a_server_error, status_code_conformance, content_type_conformance, response_schema_conformance]
    operation = operations[ROUTES[name]]
    cases = st.one_of([operation.as_strategy(generation_mode=each) for each in schemathesis.GenerationMode])

    @settings(
        max_examples=int(os.environ.get("DHP_TEST_EXAMPLES", "3")), derandomize=True, database=None,
        phases=[Phase.generate], suppress_health_check=list(HealthCheck),
    )  # fmt: skip
    @given(cases)
    def check(case):
        if "{handoff}" in case.path:  # a random id would get no further than 404
            case.path_parameters["handoff"], fence = api.claimed()
            if isinstance(case.body, dict):
                case.body |= {
                    name: value for name, value in {"fence": fence, "wait_s": 0}.items() if name in case.body
                }
        case.call_and_validate(base_url=api.url, checks=checks)

    check()


# The client.


def test_a_call_whose_answers_are_lost_counts_once(api, monkeypatch):
    with Store(api.url) as store, claim(store, dispatch(store, "spend"), "w") as work:
        request, losses = store.remote._http.request, [httpx.ReadError("cut"), httpx.ReadError("cut")]

        def lossy(method, url, **named):
            answer = request(method, url, **named)
            if losses and url.endswith("note_spend"):
                raise losses.pop()
            return answer

        monkeypatch.setattr(store.remote._http, "request", lossy)
        work.note_spend(1)
        monkeypatch.setitem(type(store.remote).send.__kwdefaults__, "retry_s", 0)
        losses.append(httpx.ReadError("cut"))
        with pytest.raises(StoreError):
            work.note_spend(2)
        work.checkpoint(1)
        work.note_spend(2)
        assert status(store, work.handoff)["spend_usd"] == 3


@pytest.mark.parametrize(
    "url", ["http://sidecar.invalid", "https://", "https://u:secret@h", "https://h:99999", "ftp://h"]
)
def test_an_unsafe_or_malformed_url_is_refused_without_being_shown(url):
    with pytest.raises(BadInput) as refused:
        _base(url)
    assert "secret" not in str(refused.value)
