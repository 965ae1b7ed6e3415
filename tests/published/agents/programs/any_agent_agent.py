"""Mozilla's any-agent, with its own loop and server."""

import asyncio

from any_agent import AgentConfig, AnyAgent
from any_agent.serving import A2AServingConfig
from shop import PORT, pay


async def main():
    config = AgentConfig(model_id="openai:gpt-4o", description="Pays invoices.", tools=[pay])
    agent = await AnyAgent.create_async("tinyagent", config)
    handle = await agent.serve_async(A2AServingConfig(host="127.0.0.1", port=PORT))
    await handle.task


asyncio.run(main())
