"""Agno's AgentOS, with its sessions in SQLite."""

from agno.agent import Agent
from agno.db.sqlite import SqliteDb
from agno.models.openai import OpenAIChat
from agno.os import AgentOS
from shop import PORT, pay

agent = Agent(
    id="clerk", name="Clerk", model=OpenAIChat(id="gpt-4o"), tools=[pay], db=SqliteDb(db_file="agno.db"),
    add_history_to_context=True, telemetry=False,
)  # fmt: skip
system = AgentOS(agents=[agent], a2a_interface=True, telemetry=False)
system.serve(app=system.get_app(), host="127.0.0.1", port=PORT)
