"""A LangGraph in memory that asks before it pays, behind a ``DatabaseTaskStore``: ``DIRECTORY SHOP PORT``."""

import sys
from pathlib import Path

import httpx
import uvicorn
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import DatabaseTaskStore, TaskUpdater
from a2a.types import AgentCard, Part
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from sqlalchemy.ext.asyncio import create_async_engine
from starlette.applications import Starlette

DIRECTORY, SHOP, PORT = Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])
QUESTION = "Shall I pay?"


def clerk(state, config):
    texts, order = [each.content for each in state["messages"]], {"order": config["configurable"]["order"]}
    if texts[-2:] == [QUESTION, "yes"]:
        httpx.post(f"{SHOP}/pay", json=order).raise_for_status()
        return {"messages": [("ai", "Paid.")]}
    if texts[-1] == "tea":
        httpx.post(f"{SHOP}/reserve", json=order).raise_for_status()
        return {"messages": [("ai", QUESTION)]}
    return {"messages": [("ai", "What would you like me to do?")]}


graph = StateGraph(MessagesState).add_node(clerk).add_edge(START, "clerk").compile(checkpointer=InMemorySaver())


class Clerk(AgentExecutor):
    async def execute(self, context, event_queue):
        if context.current_task is None:
            await event_queue.enqueue_event(new_task_from_user_message(context.message))
        config = {"configurable": {"thread_id": context.context_id, "order": context.task_id}}
        text = (await graph.ainvoke({"messages": [context.get_user_input()]}, config))["messages"][-1].content
        updater = TaskUpdater(event_queue, context.task_id, context.context_id)
        end = updater.requires_input if text == QUESTION else updater.complete
        await end(updater.new_agent_message([Part(text=text)]))

    async def cancel(self, context, event_queue):
        await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()


interface = {"url": f"http://127.0.0.1:{PORT}/rpc", "protocol_binding": "JSONRPC", "protocol_version": "1.0"}
card = AgentCard(
    name="clerk", description="Pays.", version="1", supported_interfaces=[interface],
    capabilities={"streaming": True}, default_input_modes=["text/plain"], default_output_modes=["text/plain"],
)  # fmt: skip
store = DatabaseTaskStore(create_async_engine(f"sqlite+aiosqlite:///{DIRECTORY}/tasks.db"))
handler = DefaultRequestHandler(agent_executor=Clerk(), task_store=store, agent_card=card)
routes = [*create_jsonrpc_routes(handler, "/rpc"), *create_agent_card_routes(card)]
uvicorn.run(Starlette(routes=routes), port=PORT, log_level="warning")
