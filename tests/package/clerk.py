"""An ordinary agent, for ``uvicorn clerk:app``: it asks a model, books an order, pays, and stores the receipt."""

import asyncio
import os
import uuid

import httpx
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCapabilities, AgentCard, AgentInterface, AgentSkill, Part
from openai import AsyncOpenAI
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column
from starlette.applications import Starlette

model, shop = AsyncOpenAI(), httpx.AsyncClient(base_url=os.environ["SHOP_URL"], timeout=300)
sessions = async_sessionmaker(create_async_engine(os.environ["DATABASE_URL"]), expire_on_commit=False)


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    item: Mapped[str]
    reference: Mapped[str] = mapped_column(default=lambda: str(uuid.uuid4()))
    receipts: Mapped[str] = mapped_column(default="")


async def ask(text):
    answer = await model.chat.completions.create(model="gpt-4o", messages=[{"role": "user", "content": text}])
    return answer.choices[0].message.content


async def buy(item):
    plan = await ask(f"plan {item}")
    async with sessions() as session:
        session.add(order := Order(item=item))
        await session.commit()
        paid = await shop.post("/pay", json={"item": item, "order": order.id, "reference": order.reference})
        order.receipts = Order.receipts + paid.raise_for_status().text
        await session.commit()
        await session.refresh(order)
    delivery = (await shop.get(f"/track/{item}")).raise_for_status().text
    loop = type(asyncio.get_running_loop()).__module__
    return f"{plan}, {order.receipts}, {delivery}, {await ask(f'report {item}')}, on {loop}"


class Clerk(AgentExecutor):
    async def execute(self, context, event_queue):
        await event_queue.enqueue_event(new_task_from_user_message(context.message))
        task = TaskUpdater(event_queue, context.task_id, context.context_id)
        await task.start_work()
        await task.add_artifact([Part(text=await buy(context.get_user_input()))])
        await task.complete()

    async def cancel(self, context, event_queue):
        await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()


url = f"http://127.0.0.1:{os.environ['UVICORN_PORT']}/"
card = AgentCard(
    name="clerk",
    description="Buys things.",
    version="1",
    supported_interfaces=[AgentInterface(url=url, protocol_binding="JSONRPC", protocol_version="1.0")],
    capabilities=AgentCapabilities(streaming=True),
    default_input_modes=["text/plain"],
    default_output_modes=["text/plain"],
    skills=[AgentSkill(id="buy", name="buy", description="Buys an item.", tags=["shop"])],
)
handler = DefaultRequestHandler(agent_executor=Clerk(), task_store=InMemoryTaskStore(), agent_card=card)
app = Starlette(routes=[*create_jsonrpc_routes(handler, "/"), *create_agent_card_routes(card)])
