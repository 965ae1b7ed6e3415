"""An AgentScope agent for each conversation, behind a third party's server."""

import os
from collections import defaultdict

from a2a_adapter import CallableAdapter, serve_agent
from agentscope.agent import Agent
from agentscope.credential import OpenAICredential
from agentscope.message import UserMsg
from agentscope.model import OpenAIChatModel
from agentscope.permission import PermissionBehavior, PermissionDecision
from agentscope.tool import FunctionTool, Toolkit
from shop import PORT, pay

model = OpenAIChatModel(OpenAICredential(api_key=os.environ["OPENAI_API_KEY"]), "gpt-4o")
tool = FunctionTool(pay, permission=PermissionDecision(behavior=PermissionBehavior.ALLOW, message="Allowed."))
agents = defaultdict(lambda: Agent("clerk", "You pay invoices.", model, Toolkit([tool])))


async def answer(inputs):
    return (await agents[inputs["context_id"]].reply(UserMsg("user", inputs["message"]))).get_text_content()


serve_agent(CallableAdapter(func=answer), host="127.0.0.1", port=PORT)
