"""SQLAlchemy's asyncio ORM: ``sessions.begin()``, and one session that stays open over two calls."""

import os
import uuid
from datetime import datetime

from serving import ask, pay, serve
from sqlalchemy import func, select
from sqlalchemy.ext.asyncio import AsyncAttrs, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column


class Base(AsyncAttrs, DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    reference: Mapped[uuid.UUID] = mapped_column(default=uuid.uuid4)
    customer: Mapped[str]
    item: Mapped[str]
    receipt: Mapped[str | None]
    created: Mapped[datetime] = mapped_column(server_default=func.now())


class Note(Base):
    __tablename__ = "notes"
    id: Mapped[int] = mapped_column(primary_key=True)
    customer: Mapped[str]
    text: Mapped[str]


engine = create_async_engine(os.environ["DATABASE_URL"].replace("postgresql", "postgresql+asyncpg"))
sessions = async_sessionmaker(engine, expire_on_commit=False)


async def set_up():
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)


async def answer(customer, item, history):
    async with sessions() as session:
        earlier = await session.scalars(select(Order).where(Order.customer == customer).order_by(Order.id))
        advice = await ask(history, f"{item} after {[each.item for each in earlier]}?")
        session.add(order := Order(customer=customer, item=item))
        await session.flush()
        order.receipt = await pay(customer, len(item), getattr(order, os.environ["PAYS_BY"]))
        await session.commit()
    async with sessions.begin() as session:
        session.add(Note(customer=customer, text=advice))
    return await ask(history, order.receipt)


serve(answer, set_up)
