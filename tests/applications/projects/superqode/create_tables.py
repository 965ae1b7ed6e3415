"""Creates the table for tasks with the A2A SDK, as the server does at its first request."""

import asyncio
from pathlib import Path

from a2a.server.tasks import DatabaseTaskStore
from sqlalchemy.ext.asyncio import create_async_engine

DATABASE = Path(".superqode/a2a/tasks.sqlite3")


async def create_tables():
    engine = create_async_engine(f"sqlite+aiosqlite:///{DATABASE}")
    await DatabaseTaskStore(engine).initialize()
    await engine.dispose()


DATABASE.parent.mkdir(parents=True)
asyncio.run(create_tables())
