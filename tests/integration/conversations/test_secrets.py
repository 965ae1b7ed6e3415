"""A restored turn gets its secrets again, and no replayed nonce meets other content."""

import sqlite3
from contextlib import closing

import pytest

from tests.integration.conversations.conftest import notices, said
from tests.matrix import matrix


async def test_a_token_in_a_row_is_restored(talk, tmp_path):
    with closing(sqlite3.connect(tmp_path / "orders.db", isolation_level=None)) as database:
        database.execute("CREATE TABLE orders (token)")
        await talk.begin()
        await talk.say("one row")
        await talk.kill()
        answer = await talk.say(f"two {talk.url}/v1/chat/completions")
        [(token,)] = database.execute("SELECT * FROM orders")
        assert (said(answer), notices(answer)[1]) == (f"{token} two", None)


@pytest.mark.parametrize(
    ("agent", "store", "choice"),
    matrix([("python", "memory", "--not-done"), ("node", "memory", "--not-done"), ("python", "server", "--done")]),
)
async def test_a_nonce_is_not_replayed_if_its_ciphertext_may_be_unrecorded(talk, tmp_path, agent, store, choice):
    await talk.begin("--unrecorded=rerun", agent=agent, store=store)
    await talk.kill_agent(seen := talk.stage.send(talk.sidecar, f"one seal:{talk.url}/index hold", contextId="c"))
    assert ((await talk.review(seen))["reason"], len(talk.noted("message"))) == ("secret_reused", 1)
    await talk.resolve(seen, choice, "secret_reused")
    await talk.result(seen)
    if choice == "--done":
        assert (talk.mails, len(talk.calls)) == (2, 1)
    else:
        first, second = (tmp_path / "sealed").read_text().split()[::2]
        assert first != second


@pytest.mark.matrix
@pytest.mark.parametrize("agent", ["python", "node"])
async def test_a_declared_file_gets_a_new_nonce_after_the_review(talk, tmp_path, agent):
    await talk.begin("--record-repeatable", str(tmp_path / "sealed"), agent=agent)
    await talk.kill_agent(seen := talk.stage.send(talk.sidecar, f"one seal:{talk.url}/index hold", contextId="c"))
    assert (await talk.review(seen))["reason"] == "secret_reused"
    await talk.resolve(seen, "--not-done", "secret_reused")
    await talk.result(seen)
    first, second = (tmp_path / "sealed").read_text().split()[::2]
    assert first != second


@pytest.mark.matrix
@pytest.mark.parametrize("agent", ["python", "node"])
async def test_a_restored_turn_encrypts_no_other_text(talk, tmp_path, agent):
    await talk.begin("--record-repeatable", str(tmp_path / "sealed"), agent=agent)
    await talk.say(f"one seal:{talk.url}/index")
    await talk.kill()
    assert "encrypted other data" in str(notices(await talk.say("two")))
    assert len((tmp_path / "sealed").read_text().splitlines()) == 1
