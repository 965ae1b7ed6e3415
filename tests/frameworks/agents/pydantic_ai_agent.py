"""A Pydantic AI agent, served by fasta2a."""

import sys

import uvicorn
from fasta2a.pydantic_ai import agent_to_a2a
from pydantic_ai import Agent
from tools import lookup, send_invoice

port = int(sys.argv[1])
agent = Agent(
    "openai-chat:gpt-4o", name="reporter", instructions="You write reports.", tools=[lookup, send_invoice]
)
uvicorn.run(agent_to_a2a(agent, url=f"http://127.0.0.1:{port}"), host="127.0.0.1", port=port)
