"""Uses SQLAlchemy's sessions on each of a database's drivers, and returns all that it sees."""

import asyncio

from sqlalchemy import create_engine, func, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    item: Mapped[str]
    amount: Mapped[int]


def work(session, name):
    Base.metadata.create_all(session.connection())
    seen = [session.scalar(select(func.count(Order.id)))]
    session.add_all(orders := [Order(item=f"{name} {each}", amount=each) for each in range(3)])
    session.commit()
    orders[0].amount += 10
    try:
        with session.begin_nested():
            session.add(Order(item=f"{name} 1", amount=0))
    except IntegrityError as error:
        seen.append(type(error.orig).__name__)
    session.delete(orders[1])
    session.commit()
    return [
        *seen,
        [(each.id, each.item, each.amount) for each in session.scalars(select(Order).order_by(Order.id))],
    ]


def blocking(url):
    with Session(engine := create_engine(url, pool_pre_ping=True)) as session:
        seen = work(session, url.partition(":")[0])
    engine.dispose()
    return seen


async def asynchronous(url):
    async with AsyncSession(engine := create_async_engine(url, pool_pre_ping=True)) as session:
        seen = await session.run_sync(work, f"async {url.partition(':')[0]}")
    await engine.dispose()
    return seen


def main(address):
    if "://" not in address:
        return [blocking(f"sqlite:///{address}"), asyncio.run(asynchronous(f"sqlite+aiosqlite:///{address}"))]
    urls = [address.replace("://", f"+{each}://") for each in ("psycopg2", "psycopg", "asyncpg")]
    return [*map(blocking, urls[:2]), *(asyncio.run(asynchronous(each)) for each in urls[1:])]
