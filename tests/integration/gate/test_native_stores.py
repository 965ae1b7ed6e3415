"""Published stores and clients with a native core, which no list of ours names, try to fool the verdict."""

from pathlib import Path

import pytest

from bridge.a2a.protocol.extension import FORGOTTEN
from sidecar.testing.processes import Process, free_port
from tests.integration.local.conftest import SLOW_S
from tests.overlay import overlay

pytestmark = pytest.mark.matrix
ADBC = """
    from adbc_driver_postgresql.dbapi import connect
    def ask(connection, text):
        with connection.cursor() as cursor:
            cursor.execute(text)
            return cursor.fetchone()[0] if text.startswith("select") else None
    ask(kept := connect("URL", autocommit=True), "create table if not exists t (a int)")
"""
STORES = {  # the code at the start, an insert, and the number of rows
    "chromadb": (
        "import chromadb; t = chromadb.PersistentClient().get_or_create_collection('notes')",
        "t.add(ids=[str(t.count())], embeddings=[[1.0]])", "t.count()",
    ),
    "lancedb": (
        ("import lancedb, pyarrow as pa; schema = pa.schema([('a', pa.int64())])\n"
         "t = lancedb.connect('data').create_table('t', schema=schema, exist_ok=True)"),
        "t.add([{'a': 1}])", "t.count_rows()",
    ),
    "tantivy": (
        ("import tantivy; os.makedirs('index', exist_ok=True)\n"
         "t = tantivy.Index(tantivy.SchemaBuilder().add_text_field('a').build(), 'index'); writer = t.writer()"),
        "writer.add_document(tantivy.Document(a='x')); writer.commit()", "t.searcher().num_docs",
    ),
    "deltalake": (
        "import deltalake, pyarrow as pa",
        "deltalake.write_deltalake('lake', pa.table({'a': [1]}), mode='append')",
        "deltalake.DeltaTable('lake').to_pyarrow_table().num_rows",
    ),
    "usearch": (
        "import numpy; from usearch.index import Index; t = Index(ndim=2, path='a.usearch')",
        "t.add(len(t), numpy.ones(2)); t.save()", "len(t)",
    ),
    "adbc": (ADBC, "ask(kept, 'insert into t values (1)')", "ask(kept, 'select count(*) from t')"),
}  # fmt: skip


@pytest.fixture(params=STORES)
def native(gated, request, monkeypatch):
    """The command of an agent with a store, the code of an insert, and that of the number of rows."""
    monkeypatch.setenv("ANONYMIZED_TELEMETRY", "False")
    at_start, insert, count = STORES[name := request.param]
    at_start = at_start.replace("URL", request.getfixturevalue("postgres_url")) if name == "adbc" else at_start
    (libraries := gated.home / "site-packages").symlink_to(overlay(Path(__file__).with_name("native_stores.txt")))
    agent = gated.agent(at_start=at_start)
    agent[-1].write_text(f"import sys; sys.path.insert(0, '{libraries}')\n{agent[-1].read_text()}")
    return agent, insert, count


async def test_the_control_without_a_sidecar_has_two_rows_after_an_idle_kill(gated, native):
    (agent, insert, count), stage, port = native, gated.stage, free_port()
    url, words = f"http://127.0.0.1:{port}", map(str, [*agent, stage.directory])
    stage.processes.append(alone := Process("alone", words, {"LOCAL_AGENT_PORT": str(port)}, stage.directory, url))
    alone.url, stage.ready_s = url, SLOW_S
    await stage.ready()

    for _ in range(2):
        assert await gated.result(stage.send(alone, insert)) == "None"
    alone.kill()
    await stage.restart(alone)

    assert await gated.result(stage.send(alone, f"result = {count}")) == "2"


async def test_an_insert_is_named_and_an_idle_kill_does_not_repeat_it(gated, native):
    agent, insert, count = native
    await gated.start(agent)

    assert (await gated.judged("1"))[0] == "protected"
    first = gated.stage.send(gated.sidecar, insert, contextId="c")
    assert await gated.result(first) == "None"
    assert (await gated.protection(first)).uses
    assert "unrecorded" in (await gated.judged(insert))[1]
    await gated.restart_agent()

    seen = gated.stage.send(gated.sidecar, f"result = {count}", contextId="c")
    assert await gated.result(seen) == "2"
    assert FORGOTTEN in (await gated.stage.task(gated.sidecar, seen.task_id))["metadata"]
