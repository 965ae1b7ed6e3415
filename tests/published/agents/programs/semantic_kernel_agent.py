"""A Semantic Kernel agent with a thread for each conversation, behind a third party's server."""

from collections import defaultdict

from a2a_adapter import CallableAdapter, serve_agent
from semantic_kernel.agents import ChatCompletionAgent, ChatHistoryAgentThread
from semantic_kernel.connectors.ai.open_ai import OpenAIChatCompletion
from semantic_kernel.functions import KernelPlugin, kernel_function
from shop import PORT, pay

shop = KernelPlugin(name="shop", functions=[kernel_function(pay)])
agent = ChatCompletionAgent(service=OpenAIChatCompletion(ai_model_id="gpt-4o"), name="clerk", plugins=[shop])
threads = defaultdict(ChatHistoryAgentThread)


async def answer(inputs):
    return str(await agent.get_response(messages=inputs["message"], thread=threads[inputs["context_id"]]))


serve_agent(CallableAdapter(func=answer), host="127.0.0.1", port=PORT)
