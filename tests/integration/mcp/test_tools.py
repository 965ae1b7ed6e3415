"""The tools, through the SDK's client and one shared server."""

from __future__ import annotations

import json

from sidecar import worker
from tests.integration.support.mcp_clients import connect

OWNER = ["handoff_id", "worker_id"]
SEED = {
    "dispatch": ["task_kind", "inputs", "output_schema"],
    "claim": OWNER,
    "recover": OWNER,
    "checkpoint": [*OWNER, "state"],
    "heartbeat": OWNER,
    "complete": [*OWNER, "result"],
    "status": ["handoff_id"],
    "last_checkpoint": ["handoff_id"],
    "health": [],
    "record_effect": [*OWNER, "step_id", "result"],
    "effect_done": ["handoff_id", "step_id"],
    "note_spend": [*OWNER, "usd"],
    "note_activity": [*OWNER, "digest"],
    "request_approval": [*OWNER, "action_class", "details"],
    "approval_status": ["approval_id"],
    "approve": ["approval_id"],
    "deny": ["approval_id"],
    "require_capability": [*OWNER, "domain", "resource"],
}
OK = {"ok": True}


async def test_the_tools_have_the_names_parameters_and_wrapping_of_dhp_protocol(served):
    async with connect(served.url) as tools:
        listed = {each.name: each for each in (await tools.client.list_tools()).tools}
        assert {name: listed[f"dhp_{name}"].input_schema.get("required", []) for name in SEED} == SEED
        answer = await tools.client.call_tool("dhp_health")
        assert answer.structured_content == {"result": answer.content[0].text}
        assert {"ok", "handoffs", "lease_ttl_s"} <= json.loads(answer.content[0].text).keys()


async def test_a_new_conversation_finds_and_finishes_the_last_ones_work(served):
    work = {"task_kind": "left", "inputs": {"goal": "é\u2028", "n": 2**70}, "output_schema": {"required": ["n"]}}
    async with connect(served.url) as first:
        mine = {"handoff_id": (await first.dispatch(**work))["handoff_id"], "worker_id": "w"}
        assert [each["status"] for each in (await first.list(task_kind="left"))["handoffs"]] == ["dispatched"]
        claim = await first.claim(**mine)
        assert claim["resume_from"] is None
        assert await first.checkpoint(**mine, state={"n": 1}) == {**OK, "seq": 0}
        assert (await first.record_effect(**mine, step_id="pay", result={"id": 7}))["recorded"] is True
        assert await first.note_spend(**mine, usd=1) == OK
        assert await first.heartbeat(**mine) == OK

    async with connect(served.url) as second:
        (left,) = (await second.list(task_kind="left"))["handoffs"]
        assert (left["handoff_id"], left["status"], left["spend_usd"]) == (mine["handoff_id"], "orphaned", 1)
        again = await second.recover(**mine)
        assert again["fence"] > claim["fence"]
        assert {name: again[name] for name in (*work, "resume_from")} == {**work, "resume_from": {"n": 1}}
        handoff = {"handoff_id": mine["handoff_id"]}
        assert await second.last_checkpoint(**handoff) == {**OK, "state": {"n": 1}}
        assert await second.effect_done(**handoff, step_id="pay") == {**OK, "done": True, "result": {"id": 7}}
        assert await second.effect_done(**handoff, step_id="mail") == {**OK, "done": False, "result": None}
        repeated = await second.record_effect(**mine, step_id="pay", result={"id": 8})
        assert repeated == {**OK, "recorded": False, "result": {"id": 7}}
        assert (await second.complete(**mine, result={}))["code"] == "result_rejected"
        assert [await second.complete(**mine, result={"n": 2}) for _ in range(2)] == [OK, OK]
        assert (await second.checkpoint(**mine, state={}))["code"] == "ended"
        assert (await second.status(**handoff))["result"] == {"n": 2}
        assert (await second.list(task_kind="left"))["handoffs"] == []


async def test_a_fence_belongs_to_its_connection_and_not_to_a_worker_id(served):
    async with connect(served.url) as old, connect(served.url) as new:
        mine = await old.own("fences")
        assert (await new.claim(**mine))["code"] == "held"
        assert (await new.checkpoint(**mine, state={"by": "a stranger"}))["code"] == "fenced"
        assert await old.release(**mine) == OK
        fence = (await new.recover(**mine))["fence"]
        assert (await new.checkpoint(**mine, state={"by": "new"}))["ok"]
        assert (await old.checkpoint(**mine, state={"by": "old"}))["code"] == "fenced"
        assert (await old.complete(**mine, result={}, fence=fence))["code"] == "fenced"
        assert (await new.heartbeat(**mine | {"worker_id": "another"}))["code"] == "fenced"
        assert (await old.last_checkpoint(handoff_id=mine["handoff_id"]))["state"] == {"by": "new"}


async def test_only_another_connection_answers_an_approval_request(served):
    async with connect(served.url) as requester, connect(served.url) as person:
        mine = await requester.own("approvals", approvals=["destructive"])
        approval = await requester.request_approval(**mine, action_class="destructive", details='{"table": "t"}')
        request = {"approval_id": approval["approval_id"]}
        (pending,) = (await person.status(handoff_id=mine["handoff_id"]))["approvals"]
        assert (pending["approval_id"], pending["details"]) == (approval["approval_id"], {"table": "t"})

        await requester.claim(handoff_id=await requester.new("alias"), worker_id="boss")
        assert (await requester.claim(**mine | {"worker_id": "boss"}))["code"] == "held"
        assert (await requester.approve(**request))["code"] == "bad_input"
        assert (await requester.approve(**request, approver="boss"))["code"] == "bad_input"
        assert (await requester.complete(**mine, result={}))["ok"] is False
        assert await requester.heartbeat(**mine) == OK
        assert (await requester.approval_status(**request))["status"] == "pending"

        assert await person.approve(**request, approver="ada") == {**OK, "decided": True, "status": "approved"}
        assert await person.deny(**request) == {**OK, "decided": False, "status": "approved"}
        answered = await requester.approval_status(**request)
        assert answered == {**OK, "status": "approved", "action_class": "destructive", "by": "ada"}
        assert (await requester.checkpoint(**mine, state={"dropped": "t"}))["ok"]

        other = await requester.request_approval(**mine, action_class="destructive", details={"table": "u"})
        assert (await person.deny(approval_id=other["approval_id"]))["decided"]
        assert (await requester.approval_status(approval_id=other["approval_id"]))["status"] == "denied"

        late = await requester.request_approval(**mine, action_class="destructive", details={}, wait_s=0)
        assert await person.approve(approval_id=late["approval_id"]) == {
            **OK,
            "decided": False,
            "status": "expired",
        }

        exempt = (await requester.request_approval(**mine, action_class="read", details={}))["approval_id"]
        assert (await requester.approval_status(approval_id=exempt))["status"] == "approved"
        assert (await requester.approval_status(approval_id=exempt.replace("read", "destructive")))["ok"] is False
        assert await requester.complete(**mine, result={}) == OK
        assert (await requester.status(handoff_id=mine["handoff_id"]))["attempt"] == 1


NAMES = [7, True, [], {}, "", "a\0b", "x" * 5000]
OBJECTS = [
    7,
    True,
    [],
    "",
    "not json",
    "[1]",
    "null",
    '{"a": NaN}',
    '{"a": "\\ud800"}',
    '{"a":' * 999 + "1" + "}" * 999,
]
COUNTS = [-1, 1.5, True, "many", {}]
BAD = {
    **dict.fromkeys(("task_kind", "worker_id", "step_id", "action_class", "domain", "resource"), NAMES),
    **dict.fromkeys(("key", "deadline", "status", "approver"), NAMES),
    **dict.fromkeys(("inputs", "state", "result", "details"), OBJECTS),
    **dict.fromkeys(("digest", "reason"), (7, [], "", "x" * 5000)),
    **dict.fromkeys(("limit", "offset", "fence"), COUNTS),
    "handoff_id": [*NAMES, "0" * 64, "../" * 21 + "a"],
    "approval_id": [*NAMES, "0" * 64 + "-" + "0" * 16],
    "output_schema": [*OBJECTS, {"type": "nothing"}, {"$ref": "#/absent"}],
    **dict.fromkeys(("usd", "wait_s"), (-1, True, "NaN", "1e999", "a lot", [])),
    "budget": [7, "no", {"max_attempts": -1}, {"max_fun": 1}],
    "capabilities": [7, {"network": "a"}],
    "approvals": [7, [7], "write"],
}


async def test_bad_input_to_any_tool_gets_a_typed_error_and_changes_nothing(served):
    async with connect(served.url) as tools, connect(served.url) as requester:
        mine, waiting = await tools.own("bad input"), await requester.own("bad answer")
        request = await requester.request_approval(**waiting, action_class="write", details={})
        good = dict.fromkeys(BAD, "name") | mine | {"approval_id": request["approval_id"], "usd": 1}
        good |= {name: {} for name in ("inputs", "output_schema", "state", "result", "details")}

        async def everything():
            with worker.Store(served.root) as store:
                journals = [worker.export(store, each["handoff_id"]) for each in (mine, waiting)]
            return journals, (await tools.list(task_kind="name"))["handoffs"]

        before = await everything()
        for tool in (await tools.client.list_tools()).tools:
            valid = {name: good[name] for name in tool.input_schema.get("required", [])}
            cases = [valid | {name: bad} for name in tool.input_schema["properties"] for bad in BAD[name]]
            cases += [valid | {name: None} for name in valid] + [valid | {"misspelt": 1}]
            cases += [{name: valid[name] for name in valid if name != missing} for missing in valid]
            for arguments in cases:
                answer = await getattr(tools, tool.name.removeprefix("dhp_"))(**arguments)
                codes = ("bad_input", "unknown_handoff", "fenced" if arguments.get("fence") == -1 else "")
                assert answer.get("code") in codes, (tool.name, str(arguments)[:300], answer)
                assert answer["ok"] is False
                assert 0 < len(answer["error"]) <= 2000
        assert (await tools.no_such_tool())["code"] == "bad_input"
        assert await everything() == before
        assert await tools.complete(**mine, result={}) == OK
