"""The graph that ``langgraph dev`` serves (see ``langgraph.json``). The server supplies the A2A endpoint."""

from langchain.agents import create_agent
from langchain_openai import ChatOpenAI
from tools import lookup, send_invoice

graph = create_agent(ChatOpenAI(model="gpt-4o"), [lookup, send_invoice], system_prompt="You write reports.")
