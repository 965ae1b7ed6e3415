"""BeeAI's A2A server."""

from beeai_framework.adapters.a2a import A2AServer, A2AServerConfig
from beeai_framework.agents.requirement import RequirementAgent
from beeai_framework.backend import ChatModel
from beeai_framework.memory import UnconstrainedMemory
from beeai_framework.serve.utils import LRUMemoryManager
from beeai_framework.tools import tool
from shop import PORT, pay

agent = RequirementAgent(llm=ChatModel.from_name("openai:gpt-4o"), tools=[tool(pay)], memory=UnconstrainedMemory())
config = A2AServerConfig(host="127.0.0.1", port=PORT)
A2AServer(config=config, memory_manager=LRUMemoryManager(maxsize=100)).register(agent).serve()
