"""The store's Alembic migrations.

``database`` runs them when it opens a new or older store. There are no downgrades.
"""
