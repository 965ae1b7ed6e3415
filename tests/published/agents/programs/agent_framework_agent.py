"""Microsoft Agent Framework's executor, with its history in files."""

import uvicorn
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore
from a2a.types import AgentCapabilities, AgentCard, AgentInterface
from agent_framework import Agent, FileHistoryProvider
from agent_framework.a2a import A2AExecutor
from agent_framework.openai import OpenAIChatCompletionClient
from shop import PORT, pay
from starlette.applications import Starlette

interface = AgentInterface(url=f"http://127.0.0.1:{PORT}/", protocol_binding="JSONRPC", protocol_version="1.0")
card = AgentCard(
    name="Clerk", description="Pays invoices.", version="1.0.0", capabilities=AgentCapabilities(streaming=True),
    supported_interfaces=[interface],
)  # fmt: skip
agent = Agent(
    OpenAIChatCompletionClient(model="gpt-4o"), tools=[pay], context_providers=[FileHistoryProvider("history")]
)
handler = DefaultRequestHandler(A2AExecutor(agent, stream=True), InMemoryTaskStore(), card)
uvicorn.run(Starlette(routes=[*create_agent_card_routes(card), *create_jsonrpc_routes(handler, "/")]), port=PORT)
