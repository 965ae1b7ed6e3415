"""An agent on AWorld's A2A server, with the shop's MCP server."""

import asyncio
import os

from aworld.agents.llm_agent import Agent
from aworld.config import AgentConfig
from aworld.experimental.a2a.config import ServingConfig
from aworld.runner import Runners

# Without both timeouts it fails to list the server's tools.
shop = {"type": "streamable-http", "url": f"{os.environ['SHOP']}/mcp", "timeout": 120, "sse_read_timeout": 300}
agent = Agent(
    name="clerk",
    desc="Processes orders.",
    system_prompt="You process orders.",
    conf=AgentConfig(
        llm_provider="openai",
        llm_model_name="qwen",  # it has this tokenizer, and would download that of another model
        llm_base_url=os.environ["OPENAI_BASE_URL"],
        llm_api_key=os.environ["OPENAI_API_KEY"],
    ),
    mcp_servers=["shop"],
    mcp_config={"mcpServers": {"shop": shop}},
)
asyncio.run(Runners.start_agent_server(agent, ServingConfig(host="127.0.0.1", port=int(os.environ["PORT"]))))
