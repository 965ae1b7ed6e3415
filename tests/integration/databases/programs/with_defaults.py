"""Writes rows whose times and ids SQLAlchemy, or the program, makes."""

import asyncio
import time
import uuid
from datetime import UTC, date, datetime

from sqlalchemy import JSON, DateTime, create_engine, select
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column


class Base(DeclarativeBase):
    pass


class Event(Base):
    __tablename__ = "events"
    id: Mapped[uuid.UUID] = mapped_column(primary_key=True, default=uuid.uuid4)
    code: Mapped[str] = mapped_column(default=lambda: uuid.uuid4().hex[:8])
    created: Mapped[datetime] = mapped_column(default=datetime.utcnow)
    changed: Mapped[datetime] = mapped_column(default=datetime.now, onupdate=datetime.now)
    zoned: Mapped[datetime] = mapped_column(DateTime(timezone=True), default=lambda: datetime.now(UTC))
    day: Mapped[date] = mapped_column(default=date.today)
    seconds: Mapped[float] = mapped_column(default=time.time)
    data: Mapped[dict] = mapped_column(JSON)


def work(session):
    Base.metadata.create_all(session.connection())
    session.add_all(events := [Event(data={"at": str(datetime.now(UTC))}) for _ in range(2)])
    session.commit()
    events[0].data = {}
    session.commit()
    recent = select(Event).where(Event.created < datetime.now(UTC).replace(tzinfo=None)).order_by(Event.id)
    return [(each.id, each.code, each.created, each.changed, each.seconds) for each in session.scalars(recent)]


async def asynchronous(url):
    async with AsyncSession(engine := create_async_engine(url)) as session:
        seen = await session.run_sync(work)
    await engine.dispose()
    return seen


def main(address):
    urls = [f"sqlite+{each}:///{address}" for each in ("pysqlite", "aiosqlite")]
    if "://" in address:
        urls = [address.replace("://", f"+{each}://") for each in ("psycopg2", "psycopg", "asyncpg")]
    seen = []
    for url in urls[:-1]:
        with Session(create_engine(url)) as session:
            seen += work(session)
    return seen + asyncio.run(asynchronous(urls[-1]))
