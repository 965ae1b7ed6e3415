"""Alembic's entry point. Migrations run inside the transaction that ``database`` has already begun."""

from __future__ import annotations

from alembic import context

from sidecar.store.sqlite.schema import metadata

connection = context.config.attributes["connection"]
context.configure(connection=connection, target_metadata=metadata, transactional_ddl=False, render_as_batch=True)
context.run_migrations()
