"""The application of AgentScope Runtime's README, with a real Redis, OpenAI's API and the shop's tool."""

import os
from contextlib import asynccontextmanager

import httpx
from agentscope.agent import ReActAgent
from agentscope.formatter import OpenAIChatFormatter
from agentscope.memory import InMemoryMemory
from agentscope.message import TextBlock
from agentscope.model import OpenAIChatModel
from agentscope.pipeline import stream_printing_messages
from agentscope.session import RedisSession
from agentscope.tool import Toolkit, ToolResponse
from agentscope_runtime.engine import AgentApp
from redis.asyncio import ConnectionPool


async def place_order(item: str, note: str) -> ToolResponse:
    """Makes one step of an order, and returns its receipt."""
    async with httpx.AsyncClient(timeout=120) as client:
        response = await client.post(f"{os.environ['SHOP']}/orders/{item}", content=note)
    return ToolResponse(content=[TextBlock(type="text", text=response.text)])


@asynccontextmanager
async def lifespan(app):
    pool = ConnectionPool.from_url(os.environ["REDIS_URL"], decode_responses=True)
    app.state.session = RedisSession(connection_pool=pool)
    yield


app = AgentApp(app_name="clerk", app_description="Processes orders.", lifespan=lifespan)


@app.query(framework="agentscope")
async def query(_runner, msgs, request=None, **_):
    toolkit = Toolkit()
    toolkit.register_tool_function(place_order)
    agent = ReActAgent(
        name="clerk",
        model=OpenAIChatModel("gpt-4o", stream=True),
        sys_prompt="You process orders.",
        toolkit=toolkit,
        memory=InMemoryMemory(),
        formatter=OpenAIChatFormatter(),
    )
    agent.set_console_output_enabled(enabled=False)
    session = {"session_id": request.session_id, "user_id": request.user_id, "agent": agent}
    await app.state.session.load_session_state(**session)
    async for message, is_last in stream_printing_messages(agents=[agent], coroutine_task=agent(msgs)):
        yield message, is_last
    await app.state.session.save_session_state(**session)


app.run(host="127.0.0.1", port=int(os.environ["PORT"]))
