"""Writes the flow that a user would draw: an agent between chat input and output, with an API Request as tool."""

import json
import sys
from pathlib import Path

from lfx.components.data_source import APIRequestComponent
from lfx.components.input_output import ChatInput, ChatOutput
from lfx.components.models_and_agents import AgentComponent
from lfx.graph import Graph

flow_id, target = sys.argv[1:]
chat_input, shop, agent, chat_output = ChatInput(), APIRequestComponent(), AgentComponent(), ChatOutput()
shop.set(method="POST")
shop._append_tool_to_outputs_map()  # the editor's switch "Tool Mode"
model = [{"name": "gpt-4o", "provider": "OpenAI", "metadata": {}}]
agent.set(model=model, input_value=chat_input.message_response, tools=[shop.to_toolkit])
chat_output.set(input_value=agent.message_response)
flow = Graph(chat_input, chat_output).dump(name="Clerk", description="Processes orders.")
Path(target).write_text(json.dumps({**flow, "id": flow_id, "flow_type": "agent", "a2a_enabled": True}))
