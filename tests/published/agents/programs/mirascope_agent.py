"""Mirascope's loop of tools with a history for each conversation, behind a third party's server."""

import asyncio

from a2a_adapter import CallableAdapter, serve_agent
from mirascope import llm
from shop import PORT, pay

model, tools, responses = llm.Model("openai/gpt-4o:completions"), [llm.tool(pay)], {}


def answer(inputs):
    last = responses.get(inputs["context_id"])
    response = last.resume(inputs["message"]) if last else model.call(inputs["message"], tools=tools)
    while response.tool_calls:
        response = response.resume(response.execute_tools())
    responses[inputs["context_id"]] = response
    return response.text()


async def in_thread(inputs):
    return await asyncio.to_thread(answer, inputs)


serve_agent(CallableAdapter(func=in_thread), host="127.0.0.1", port=PORT)
