"""PraisonAI's A2A server."""

from praisonaiagents import Agent
from praisonaiagents.ui.a2a import A2A
from shop import PORT, pay

agent = Agent(name="Clerk", instructions="You pay invoices.", tools=[pay])
A2A(agent=agent, url=f"http://127.0.0.1:{PORT}/a2a").serve(host="127.0.0.1", port=PORT)
