"""``dhp-sidecar doctor``, as the command line runs it."""

import asyncio

import grpc
import pytest

from sidecar import cli
from tests.integration.agent.test_grpc import serving
from tests.integration.support import commands, raw_scripts
from tests.integration.support.agents import free_port
from tests.integration.support.labelled_agent import (
    RPC_03,
    RPC_1,
    WELL_KNOWN,
    LabelledAgent,
    new_card,
    old_card,
    page,
)
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import Stage


@pytest.fixture
def doctor(capsys):
    async def run(url, *more):
        code = await asyncio.to_thread(cli.main, ["doctor", "--agent", url, *more])
        out, err = capsys.readouterr()
        return code, out + err

    return run


def line(text, label):
    (found,) = (each for each in text.splitlines() if each.strip().startswith(label))
    return found


async def test_an_sdk_agent_is_described_in_a_few_lines(stage: Stage):
    agent = stage.agent("long")
    await stage.ready()
    done = await commands.command("doctor", "--agent", agent.url, "--send", "steps=2 pace=0")
    assert (done.status, done.err) == (0, "")
    labels = ["agent", "card", "endpoint", "versions", "streaming", "authentication", "journal", "a kill costs"]
    assert [each[:15].strip() for each in done.out.splitlines()] == [*labels, "message", "result"]
    assert "completed" in line(done.out, "message")


async def test_an_agent_can_be_called_by_grpc_at_a_given_port(doctor):
    async def get_task(request, context):
        await context.abort(grpc.StatusCode.NOT_FOUND, "Task not found")

    port = free_port()
    options = ("--agent-binding", "GRPC", "--agent-endpoint", f"http://127.0.0.1:{port}")
    async with LabelledAgent(new_card()) as agent:
        code, text = await doctor(agent.url, *options)
        assert (code, "gRPC server" in line(text, "fix")) == (1, True)
        async with serving(port, GetTask=get_task):
            code, text = await doctor(agent.url, *options)
        assert (code, f"GRPC 1.0 at 127.0.0.1:{port}: answers" in line(text, "endpoint")) == (0, True)


async def test_no_message_is_sent_unless_asked_for(doctor):
    async with LabelledAgent(new_card(), [RPC_1, RPC_03]) as agent:
        code, text = await doctor(agent.url)
        assert (code, agent.runs) == (0, [])
        assert line(text, "versions").endswith("JSONRPC 1.0")  # as its card says
        code, text = await doctor(agent.url, "--send", "hello")
        assert [each["message"]["parts"] for each in agent.runs] == [[{"text": "hello"}]]
        assert (code, '"done"' in line(text, "message")) == (0, True)


@pytest.mark.parametrize(
    ("pages", "fix"),
    [
        ({}, "card's full URL"),
        ({WELL_KNOWN: page(401)}, "--agent-authorization-file"),
        ({WELL_KNOWN: page(body=new_card("http://127.0.0.1:1/rpc"))}, "--agent-endpoint http://127.0.0.1:1/rpc"),
        ({WELL_KNOWN: page(body=new_card("wss://h", "WS"))}, "--agent-binding"),
    ],
)
async def test_a_problem_comes_with_its_fix(doctor, pages, fix):
    async with LabelledAgent(pages=pages) as agent:
        code, text = await doctor(agent.url)
    assert (code, fix in line(text, "fix")) == (1, True)


async def test_the_agent_s_text_cannot_control_the_terminal_or_show_a_key(doctor):
    nasty = "\x1b[2J\x9b\r\nresult  forged\u202e s3cret-key"
    card = old_card(
        name=nasty, securitySchemes={nasty: {}}, additionalInterfaces=[{"url": "/x", "transport": nasty}]
    )
    async with LabelledAgent(card, says=nasty * 1000) as agent:
        code, text = await doctor(f"{agent.url}?key=s3cret-key", "--send", "x")
    assert code == 0
    assert all(each.isprintable() and len(each) < 500 for each in text.split("\n"))
    assert "forged" not in line(text, "result")
    assert "s3cret" not in text


@pytest.mark.parametrize("card", [True, False])
@pytest.mark.parametrize("script", ["garbage", "http_500", "reset_at_once", "empty_200", "no_answer"])
@pytest.mark.sampled
async def test_a_broken_agent_is_a_problem(doctor, script, card):
    async with RawAgent(getattr(raw_scripts, script), card=card) as agent:
        code, text = await doctor(agent.url if card else f"{agent.url}?key=s3cret", "--send", "x", "--wait", "0.2")
    assert (code, "fix" in text, "s3cret" in text) == (1, True, False)


async def test_an_agent_that_only_takes_blocking_messages_is_usable(doctor):
    async def script(exchange):
        method = exchange.rpc["method"] if exchange.method == "POST" else ""
        if method == "SendMessage":
            await exchange.answer(exchange.frame({"message": {"parts": [{"text": "pong"}]}}))
        elif method == "SendStreamingMessage":
            await raw_scripts.empty_stream(exchange)
        else:
            await exchange.answer(b"unknown method", 400, "text/plain")

    async with RawAgent(script) as agent:  # its card offers streams
        code, text = await doctor(agent.url, "--send", "ping")
        assert (code, "was empty" in text) == (1, True)
    async with RawAgent(script, streaming=False) as agent:
        code, text = await doctor(agent.url)
        assert (code, "not confirmed" in text) == (0, True)
        code, text = await doctor(agent.url, "--send", "ping")
        assert (code, "pong" in text) == (0, True)
