"""An agent as in Bindu's README."""

import os

import httpx
from agno.agent import Agent
from agno.models.openai import OpenAIChat
from bindu.penguin.bindufy import bindufy


def place_order(item: str, note: str) -> str:
    """Makes one step of an order, and returns its receipt."""
    return httpx.post(f"{os.environ['SHOP']}/orders/{item}", content=note, timeout=120).text


def handler(messages):
    return agent.run(input=messages)


agent = Agent(instructions="You process orders.", model=OpenAIChat(id="gpt-4o"), tools=[place_order])
config = {
    "author": "ada@example.com",
    "name": "clerk",
    "description": "Processes orders.",
    "deployment": {"url": f"http://127.0.0.1:{os.environ['PORT']}", "expose": False},
    "skills": [],
}
bindufy(config, handler)
