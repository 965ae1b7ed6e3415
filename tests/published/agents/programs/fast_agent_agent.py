"""fast-agent and its A2A server."""

import asyncio
import sys

from fast_agent import FastAgent
from shop import PORT, pay

sys.argv[1:] = ["--transport", "a2a", "--host", "127.0.0.1", "--port", str(PORT)]
fast = FastAgent("Clerk")
fast.tool(pay)


@fast.agent(name="clerk", instruction="You pay invoices.", model="openai.gpt-4o")
async def main():
    async with fast.run():
        pass


asyncio.run(main())
