"""A Strands agent, served by ``A2AServer``. Tokens are status messages, or artifact chunks with ``--chunks``."""

import sys

from strands import Agent, tool
from strands.models.openai import OpenAIModel
from strands.multiagent.a2a import A2AServer
from tools import lookup, send_invoice


def make_agent(context_id):
    return Agent(
        name="reporter",
        description="Writes reports.",
        system_prompt="You write reports.",
        callback_handler=None,
        model=OpenAIModel(model_id="gpt-4o"),
        tools=[tool(lookup), tool(send_invoice)],
    )


A2AServer(
    agent_factory=make_agent, port=int(sys.argv[1]), enable_a2a_compliant_streaming="--chunks" in sys.argv
).serve()
