"""Agents with DSPy's caches and mem0's stores recover without a person. ``-s`` prints the counts."""

import json
import re
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

from sidecar.base.net.certs import write_files
from tests.integration.local.conftest import AGENT, Local
from tests.integration.support.origin import Handler, origin
from tests.integration.tutorials.sweep import Tutorial, sweep
from tests.overlay import overlay, python_path

HERE = Path(__file__).parent
pytestmark = [pytest.mark.matrix, pytest.mark.timeout(1800)]


class Prices(Handler):
    """Stands for the list of models that DSPy downloads in a process's first task."""

    def answer(self):
        self.respond(b"{}", content_type="application/json")


def agent(name, home, **variables):
    home.mkdir()
    variables |= {"HOME": str(home), "OPENAI_API_KEY": "key", "PYTHONPATH": python_path(HERE / "memories.txt")}
    return [sys.executable, HERE / "agents" / f"with_{name}.py"], variables


async def test_dspy(stage):
    def reply(_request, word):
        return f"<answer>\n{word}\n</answer>"

    write_files(files := stage.directory / "ca", ["localhost"])
    with origin(Prices) as prices:
        program = agent(
            "dspy",
            stage.directory / "home",
            LITELLM_MODEL_COST_MAP_URL=f"{prices.url}/prices.json",
            SSL_CERT_FILE=str(files / "ca.pem"),
        )
        assert await sweep(stage, Tutorial(*program, reply=reply, certificates=files)) == []


async def test_mem0(stage):
    def reply(request, word):
        fact = f"{re.search(r'[a-z]+-r[0-9]{3}', str(request))[0]} likes {word}"
        return json.dumps({"memory": [{"text": fact}]}) if "response_format" in request else word

    def rows():
        with closing(sqlite3.connect(stage.directory / "home/.mem0/history.db")) as database:
            return database.execute("SELECT new_memory, event FROM history").fetchall()

    program = agent("mem0", stage.directory / "home", MEM0_TELEMETRY="False")
    assert await sweep(stage, Tutorial(*program, rows=rows, reply=reply)) == []


async def test_a_replayed_write_brings_no_deleted_point_back(stage):
    opening = f"""if True:
        import runpy, sys
        sys.path.insert(0, {str(overlay(HERE / "memories.txt"))!r})
        from qdrant_client import AsyncQdrantClient, models
        store = AsyncQdrantClient(path=sys.argv[1] + "/qdrant")
        runpy.run_path({str(AGENT[1])!r}, dict(store=store, models=models), "__main__")
    """
    await (local := Local(stage)).start([sys.executable, "-c", opening])
    count = "result = (await store.count('c')).count"
    await local.result(
        local.send("await store.create_collection('c', models.VectorParams(size=1, distance='Dot'))")
    )
    seen = local.send("await store.upsert('c', [models.PointStruct(id=1, vector=[1])])", count, "hold()")
    await local.holding(seen)
    assert await local.result(local.send("await store.delete('c', [1])", count)) == "0"
    await local.kill_agent(seen)
    assert (await local.result(seen), await local.result(local.send(count))) == ("1", "0")
