"""``--max-usd`` with the AI SDK's own gateway provider."""

import json

import pytest

from tests import runtimes
from tests.integration.local.conftest import AGENT, SLOW_S, Local
from tests.integration.support.raw_agent import RawAgent

PROGRAM = """
    import { createGateway, generateText, streamText } from "ai";
    const [baseURL, how] = process.argv.slice(2);
    const model = createGateway({ baseURL, apiKey: "key" })("openai/gpt-4o");
    for (let number = 0; number < 5; number++) {
      const options = { model, prompt: `question ${number}`, maxRetries: 0 };
      console.log(await (how === "stream" ? streamText(options) : await generateText(options)).text);
    }
"""
FINISH = {"finishReason": "stop", "usage": {"inputTokens": 100_000, "outputTokens": 0}}
"""It costs $0.25."""


@pytest.mark.parametrize(("how", "cap", "sent"), [("whole", 0.1, 1), ("stream", 0.6, 3), ("whole", 0, 5)])
async def test_the_cap_stops_the_gateways_calls(stage, project, script, how, cap, sent):
    asked = []

    async def gateway(exchange):
        asked.append(exchange.path)
        if exchange.headers["ai-language-model-streaming"] == "false":
            return await exchange.answer(
                json.dumps({"content": [{"type": "text", "text": "a"}], **FINISH}).encode()
            )
        await exchange.head()
        text = [{"type": f"text-{each}", "id": "0", "delta": "a"} for each in ("start", "delta", "end")]
        for event in (*text, {"type": "finish", **FINISH}):
            await exchange.chunk(b"data: %b\n\n" % json.dumps(event).encode())
        return await exchange.end()

    local = Local(stage)
    async with RawAgent(gateway) as server:
        await local.start(AGENT, "--max-usd", str(cap))
        command = [
            str(runtimes.node(runtimes.NODE_MAJORS[-1])),
            str(project / script(PROGRAM)),
            f"{server.url}/v1/ai",
            how,
        ]
        seen = local.send(f"import subprocess; result = subprocess.run({command!r}).returncode")
        await seen.ended(SLOW_S)
    assert (asked, seen.completed) == (["/v1/ai/language-model"] * sent, not cap)
    assert f"${sent / 4:.2f}" in await local.command("calls", seen.task_id)
