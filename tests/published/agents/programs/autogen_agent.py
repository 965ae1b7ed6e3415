"""An AutoGen AgentChat agent for each conversation, behind a third party's server."""

from collections import defaultdict

from a2a_adapter import CallableAdapter, serve_agent
from autogen_agentchat.agents import AssistantAgent
from autogen_ext.models.openai import OpenAIChatCompletionClient
from shop import PORT, pay

model = OpenAIChatCompletionClient(model="gpt-4o")
agents = defaultdict(lambda: AssistantAgent("clerk", model, tools=[pay], reflect_on_tool_use=True))


async def answer(inputs):
    return (await agents[inputs["context_id"]].run(task=inputs["message"])).messages[-1].to_text()


serve_agent(CallableAdapter(func=answer), host="127.0.0.1", port=PORT)
