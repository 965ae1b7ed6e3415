"""An agent on VeADK's A2A server, with its short-term memory in SQLite."""

import os

import httpx
from veadk import Agent
from veadk.a2a.ve_a2a_server import init_app
from veadk.memory.short_term_memory import ShortTermMemory


async def place_order(item: str, note: str) -> str:
    """Makes one step of an order, and returns its receipt."""
    async with httpx.AsyncClient(timeout=120) as client:
        response = await client.post(f"{os.environ['SHOP']}/orders/{item}", content=note)
    return response.text


app = init_app(
    server_url=os.environ["PUBLIC_URL"],
    app_name="clerk",
    agent=Agent(name="clerk", description="Processes orders.", tools=[place_order]),
    short_term_memory=ShortTermMemory(backend="sqlite", local_database_path="sessions.db"),
)
