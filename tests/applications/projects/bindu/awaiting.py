"""An agent whose handler awaits its model, on the Responses API."""

from agno.agent import Agent
from agno.models.openai import OpenAIResponses
from bindu.penguin.bindufy import bindufy
from clerk import CONFIG, as_chat, place_order

agent = Agent(instructions="You process orders.", model=OpenAIResponses(id="gpt-5"), tools=[place_order])


async def handler(messages):
    return await agent.arun(input=as_chat(messages))


bindufy(CONFIG, handler)
