"""A Google ADK agent, served by ``to_a2a``."""

import sys

import uvicorn
from google.adk.a2a.utils.agent_to_a2a import to_a2a
from google.adk.agents import Agent
from google.adk.models.lite_llm import LiteLlm
from tools import lookup, send_invoice

port = int(sys.argv[1])
agent = Agent(
    name="reporter",
    description="Writes reports.",
    instruction="You write reports.",
    model=LiteLlm(model="openai/gpt-4o"),
    tools=[lookup, send_invoice],
)
uvicorn.run(to_a2a(agent, port=port), host="127.0.0.1", port=port)
