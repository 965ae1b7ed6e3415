"""Tencent's tRPC-Agent and its A2A service."""

import os

import uvicorn
from a2a.server.apps import A2AStarletteApplication
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.tasks import InMemoryTaskStore
from shop import PORT, pay
from trpc_agent_sdk.agents import LlmAgent
from trpc_agent_sdk.models import OpenAIModel
from trpc_agent_sdk.server.a2a import TrpcA2aAgentService
from trpc_agent_sdk.tools import FunctionTool

model = OpenAIModel("gpt-4o", api_key=os.environ["OPENAI_API_KEY"], base_url=os.environ["OPENAI_BASE_URL"])
agent = LlmAgent(name="clerk", description="Pays invoices.", model=model, tools=[FunctionTool(pay)])
service = TrpcA2aAgentService(service_name="clerk", agent=agent)
service.initialize()
handler = DefaultRequestHandler(service, InMemoryTaskStore())
uvicorn.run(A2AStarletteApplication(service.agent_card, handler).build(), port=PORT)
