"""An agent whose handler blocks, as in Bindu's README."""

from agno.agent import Agent
from agno.models.openai import OpenAIChat
from bindu.penguin.bindufy import bindufy
from clerk import CONFIG, as_chat, place_order

agent = Agent(instructions="You process orders.", model=OpenAIChat(id="gpt-4o"), tools=[place_order])


def handler(messages):
    return agent.run(input=as_chat(messages))


bindufy(CONFIG, handler)
