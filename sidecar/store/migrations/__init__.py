"""The store's Alembic migrations.

``engine`` runs them when it opens a new or older store. There are no downgrades.
"""
