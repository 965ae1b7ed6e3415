"""An Agno agent that Bindu serves."""

import os

import httpx
from agno.agent import Agent
from agno.models.openai import OpenAIChat
from bindu.penguin.bindufy import bindufy


def place_order(item: str, note: str) -> str:
    """Makes one step of an order, and returns its receipt."""
    return httpx.post(f"{os.environ['SHOP']}/orders/{item}", content=note, timeout=120).text


def handler(messages):
    roles = {"user": "user", "agent": "assistant"}
    chat = [
        {"role": roles[message["role"]], "content": "".join(part.get("text", "") for part in message["parts"])}
        for message in messages
        if message["role"] in roles
    ]
    return agent.run(input=chat)


agent = Agent(instructions="You process orders.", model=OpenAIChat(id="gpt-4o"), tools=[place_order])
config = {
    "author": "ada@example.com",
    "name": "clerk",
    "description": "Processes orders.",
    "deployment": {"url": f"http://127.0.0.1:{os.environ['PORT']}", "expose": False},
    "skills": [],
}
bindufy(config, handler)
