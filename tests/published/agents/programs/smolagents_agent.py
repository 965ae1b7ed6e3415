"""Hugging Face's CodeAgent, behind a third party's server. It remembers no earlier turn."""

from a2a_smol_adapter import SmolA2AServer
from shop import PORT, pay
from smolagents import CodeAgent, OpenAIModel, tool

SmolA2AServer(CodeAgent(tools=[tool(pay)], model=OpenAIModel("gpt-4o")), port=PORT).run()
