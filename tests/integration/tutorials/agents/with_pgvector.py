"""pgvector with NumPy: it searches through a psycopg connection that never commits, and stores through asyncpg."""

import os
from types import SimpleNamespace

import asyncpg
import numpy as np
import pgvector.asyncpg
import pgvector.psycopg
import psycopg
from serving import ask, pay, post, serve

URL, shared = os.environ["DATABASE_URL"], SimpleNamespace()
SCHEMA = """
    CREATE EXTENSION IF NOT EXISTS vector;
    CREATE TABLE IF NOT EXISTS orders (id bigserial PRIMARY KEY, customer text, item text, receipt text);
    CREATE TABLE IF NOT EXISTS notes (id bigserial PRIMARY KEY, customer text, text text, embedding vector(1536))
"""
NEAREST = "SELECT text FROM notes WHERE customer = %s ORDER BY embedding <=> %s LIMIT 5"

reader = psycopg.connect(URL)
reader.execute(SCHEMA)
reader.commit()
pgvector.psycopg.register_vector(reader)


async def set_up():
    shared.pool = await asyncpg.create_pool(URL, init=pgvector.asyncpg.register_vector)


async def answer(customer, item, history):
    embedding = np.array((await post("/v1/embeddings", model="m", input=item))["data"][0]["embedding"])
    advice = await ask(history, f"{item}, given {reader.execute(NEAREST, (customer, embedding)).fetchall()}?")
    async with shared.pool.acquire() as connection:
        insert = "INSERT INTO notes (customer, text, embedding) VALUES ($1, $2, $3) RETURNING *"
        note = await connection.fetchrow(insert, customer, advice, embedding)
        insert = "INSERT INTO orders (customer, item) VALUES ($1, $2) RETURNING id"
        order = await connection.fetchval(insert, customer, item)
    return await ask(history, f"{await pay(customer, len(item), order)} {str(note['embedding'])[:40]}")


serve(answer, set_up)
