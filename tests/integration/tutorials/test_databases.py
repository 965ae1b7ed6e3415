"""Agents in the style of their database library's tutorial recover without a person. ``-s`` prints the counts."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from sidecar.testing.postgres import PostgresServer, query
from tests import runtimes
from tests.frameworks.environments import node_modules
from tests.integration.tutorials.sweep import Tutorial, sweep
from tests.overlay import python_path

HERE = Path(__file__).parent
ROWS = "SELECT customer, item, receipt FROM orders UNION ALL SELECT customer, text, 'note' FROM notes"
PRISMA_TABLES = """
    CREATE TABLE orders (id text PRIMARY KEY, customer text, item text, receipt text, created timestamp(3),
        updated timestamp(3), UNIQUE (customer, item));
    CREATE TABLE notes (id text PRIMARY KEY, slug text, key text, customer text, text text, "orderId" text)
"""
pytestmark = pytest.mark.timeout(1800)


def shop(command, url, pays_by="id", **env):
    orders = f"SELECT {pays_by}::text, customer || ' ' || item FROM orders"
    return Tutorial(
        command, env | {"PAYS_BY": pays_by}, url, lambda: query(url, ROWS), lambda: dict(query(url, orders))
    )


def python_shop(name, url, pays_by="id"):
    command = [sys.executable, HERE / "agents" / f"with_{name}.py"]
    return shop(command, url, pays_by, PYTHONPATH=python_path(HERE / "tutorials.txt"))


@pytest.mark.parametrize("shares", [[0.8], pytest.param(None, marks=pytest.mark.matrix)], ids=["once", "all"])
async def test_sqlalchemy(stage, postgres_url, shares):
    assert await sweep(stage, python_shop("sqlalchemy", postgres_url, "reference"), shares) == []


@pytest.mark.matrix
async def test_a_payment_for_an_uncommitted_serial_id_needs_a_review_that_says_so(stage, postgres_url):
    reviews = await sweep(stage, python_shop("sqlalchemy", postgres_url), [0.1, 0.2, 0.25, 0.4, 0.75])
    assert {"another serial id" in str(each) for each in reviews} == {True}


@pytest.mark.matrix
async def test_django(stage, postgres_url):
    assert await sweep(stage, python_shop("django", postgres_url)) == []


@pytest.mark.matrix
async def test_pgvector(stage, monkeypatch):
    monkeypatch.setenv("PATH", str(runtimes.pgvector()), prepend=os.pathsep)
    with PostgresServer() as server:
        assert await sweep(stage, python_shop("pgvector", server.create_database())) == []


@pytest.mark.matrix
async def test_prisma(stage, postgres_url):
    project = stage.directory / "project"
    shutil.copytree(node_modules(HERE / "prisma_client"), project / "node_modules", symlinks=True)
    for name in ("schema.prisma", "with_prisma.mjs"):
        shutil.copy(HERE / "agents" / name, project)
    offline = os.environ | {"PRISMA_SCHEMA_ENGINE_BINARY": "/bin/true", "CHECKPOINT_DISABLE": "1"}
    subprocess.run(["node_modules/.bin/prisma", "generate", "--no-hints"], cwd=project, env=offline, check=True)
    query(postgres_url, PRISMA_TABLES)
    assert await sweep(stage, shop([runtimes.node(24), project / "with_prisma.mjs"], postgres_url)) == []
