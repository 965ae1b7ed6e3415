"""What a coding agent's answers, arguments and prompts show besides its commands."""

import json

import pytest

from bridge.steps.orders import names_session, orders_in, quoted_length


@pytest.mark.parametrize(
    ("call", "edits", "servers"),
    [
        ({"name": "Write", "input": {"file_path": "/a", "content": ""}}, ["/a"], []),
        ({"name": "edit", "arguments": json.dumps({"filePath": "a", "newString": ""})}, ["a"], []),
        ({"name": "Read", "input": {"file_path": "/a"}}, [], []),
        ({"input": r'tools.apply_patch("*** Add File: .env\n+a")'}, [".env"], []),
        ({"name": "mcp__shop__pay", "input": {}}, [], ["mcp__shop__pay"]),
    ],
)
def test_the_edits_and_mcp_tools_in_an_answer(call, edits, servers):
    orders = orders_in("application/json", json.dumps({"content": [call]}).encode())
    assert (orders.edits, orders.servers) == (edits, servers)


@pytest.mark.parametrize(
    ("words", "names"),
    [("--resume=1", True), ("exec resume", True), ("-c", True), ("-c a=b", False), ("-p", False)],
)
def test_the_arguments_that_may_choose_a_session(words, names):
    assert names_session(["cli", *words.split()]) == names


@pytest.mark.parametrize(("shown", "rest"), [('Serving "app"', b"GET /\n"), ("GET /", b""), ("nothing", None)])
def test_how_much_of_an_output_a_prompt_has(shown, rest):
    output = b'\x1b[1mServing "app"\x1b[0m\n\nGET /\n'
    assert output[quoted_length(output, [json.dumps(shown)]) :] == (output if rest is None else rest)
