"""A CrewAI crew, behind a third party's server. It remembers no earlier turn."""

from a2a_adapter import CallableAdapter, serve_agent
from crewai import Agent, Crew, Task
from crewai.tools import tool
from shop import PORT, pay


async def answer(inputs):
    clerk = Agent(role="Clerk", goal="Pay invoices.", backstory="A clerk.", llm="gpt-4o", tools=[tool(pay)])
    task = Task(description=inputs["message"], expected_output="An answer.", agent=clerk)
    return (await Crew(agents=[clerk], tasks=[task]).kickoff_async()).raw


serve_agent(CallableAdapter(func=answer), host="127.0.0.1", port=PORT)
