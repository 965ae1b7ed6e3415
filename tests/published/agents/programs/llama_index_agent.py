"""A LlamaIndex agent with a context for each conversation, behind a third party's server."""

from collections import defaultdict

from a2a_adapter import CallableAdapter, serve_agent
from llama_index.core.agent.workflow import FunctionAgent
from llama_index.core.workflow import Context
from llama_index.llms.openai import OpenAI
from shop import PORT, pay

agent = FunctionAgent(tools=[pay], llm=OpenAI(model="gpt-4o"))
contexts = defaultdict(lambda: Context(agent))


async def answer(inputs):
    return str(await agent.run(inputs["message"], ctx=contexts[inputs["context_id"]]))


serve_agent(CallableAdapter(func=answer), host="127.0.0.1", port=PORT)
