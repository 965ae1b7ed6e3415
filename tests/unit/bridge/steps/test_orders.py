"""The commands that a model orders, and the wrappers in which published agents run them."""

import json
import shlex

import pytest

from bridge.steps.orders import is_quoted_in, ordered, orders_in

COMMAND = "git commit -m 'It\"s done' | cat"
ARGUMENTS = json.dumps({"command": COMMAND, "description": "ls"})


def stream(*events):
    return "".join(f"data: {json.dumps(each)}\n\n" for each in events).encode()


@pytest.mark.parametrize(
    "answer",
    [
        json.dumps({"choices": [{"message": {"tool_calls": [{"function": {"arguments": ARGUMENTS}}]}}]}).encode(),
        stream(*({"index": 1, "delta": {"partial_json": each}} for each in (ARGUMENTS[:15], ARGUMENTS[15:]))),
        stream({"candidates": [{"content": {"parts": [{"functionCall": {"args": {"command": COMMAND}}}]}}]}),
        stream({"item": {"input": f"await tools.exec_command({{cmd: {json.dumps(COMMAND)}}})"}}),
        stream({"response": {"tools": [{"command": "a schema"}]}}, {"action": {"cmd": COMMAND}, "n": 1}),
    ],
)
def test_a_tool_call_orders_its_command_in_every_providers_form(answer):
    assert orders_in("text/event-stream", answer).calls == [COMMAND]


@pytest.mark.parametrize(
    "arguments",
    [
        ["/bin/sh", "-c", COMMAND],
        ["bash", "-c", "-l", f"source /s.sh && eval {shlex.quote(COMMAND)} < /dev/null && pwd -P >| /tmp/cwd"],
        ["bash", "-c", "eval " + shlex.quote(COMMAND.replace(" |", " < /dev/null |"))],
        ["bash", "-c", f". /snapshot\nexec /bin/bash -c {shlex.quote(COMMAND)}"],
        ["bash", "-c", f"shopt -u nullglob; {{ {COMMAND}; }}; __code=$?; pgrep -g 0 >/tmp/p 2>&1; exit $__code;"],
    ],
)
def test_an_order_is_recognized_in_its_wrapper(arguments):
    assert ordered(arguments, ["cat", COMMAND]) == COMMAND


@pytest.mark.parametrize("script", ["echo ls", "lsof", "alias ls=x; " * 50 + "; ls", "echo 'unclosed"])
def test_housekeeping_that_only_mentions_an_order_is_none(script):
    assert ordered(["bash", "-c", script], ["ls"]) == ""


def test_a_command_is_recognized_after_an_agent_has_signed_its_commit():
    signed = "git commit -m 'Fix\n\nCo-authored-by: Qwen-Coder <qwen@example.com>'"
    for command in ("git commit -m 'Fix'", signed):
        assert ordered(["bash", "-c", signed], [command]) == command
    assert ordered(["bash", "-c", signed], ["git commit -m 'Other'"]) == ""


def test_a_command_that_gemini_has_refused_has_no_result():
    def prompt(error):
        call, result = {"id": "1", "args": {"command": "sh a"}}, {"id": "1", "response": {"error": error}}
        return {"contents": [{"parts": [{"functionCall": call}, {"functionResponse": result}]}]}

    assert not is_quoted_in("sh a", prompt("Tool execution denied by policy."))
    assert is_quoted_in("sh a", prompt("It timed out."))


@pytest.mark.parametrize(("script", "found", "has_unknown"), [
    ('await tools.exec_command({cmd: "git push"})', "git push", False),
    ("for (const cmd of ['ls', `git push`]) await tools.exec_command({cmd})", "git push", True),
    ("await tools.exec_command({cmd: `git ${verb}`})", "", True),
])  # fmt: skip
def test_a_script_for_codex_may_compute_its_commands(script, found, has_unknown):
    orders = orders_in("application/json", json.dumps({"input": script}).encode())
    assert ordered(["bash", "-c", "git push"], [*orders.calls, *orders.blocks]) == found
    assert orders.has_unknown == has_unknown
