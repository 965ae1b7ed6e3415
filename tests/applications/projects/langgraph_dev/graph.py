"""The graph that ``langgraph dev`` serves."""

import os

import httpx
from langchain.agents import create_agent


def place_order(item: str, note: str) -> str:
    """Makes one step of an order, and returns its receipt."""
    return httpx.post(f"{os.environ['SHOP']}/orders/{item}", content=note, timeout=120).text


graph = create_agent("openai:gpt-4o", [place_order])
