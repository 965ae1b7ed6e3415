"""A Postgres database does not hold the key to the credentials that are stored in it."""

from sidecar.store.backends import postgres_backend
from sidecar.store.postgres.maintenance import KEYS
from sidecar.testing.postgres import query
from tests.integration.security.test_agent_decides import ALICE, Client, tokens
from tests.integration.security.test_key_comments import stop
from tests.integration.support import commands
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import wait_for
from tests.integration.support.users_agent import Users

STORED = "s" * 43
KEYLESS = {"secret_key_file": ""}


async def test_a_new_store_takes_a_key_file(stage, postgres_url):
    stage.store_url = postgres_url
    assert await (gateway := stage.gateway(**KEYLESS)).exited() == 2
    assert "--secret-key-file" in gateway.log.read_text()
    assert postgres_backend().stored_keys(postgres_url) == []


async def test_migrate_removes_an_old_key_only_when_every_sidecar_has_the_file(stage, postgres_url):
    stage.store_url, file = postgres_url, stage.directory / "data.key"
    postgres_backend().upgrade(postgres_url)
    postgres_backend().put_value(postgres_url, KEYS, STORED)  # as releases up to 0.6.0 did

    async def migrate():
        """Returns whether the key has left the database, and the command's output."""
        done = await commands.command("migrate", "--store", postgres_url, "--secret-key-file", file)
        assert (done.status, STORED in done.out + done.err) == (0, False)
        return STORED not in str(query(postgres_url, "SELECT * FROM dhp.kept")), done.out

    async def has_left():
        return (await migrate())[0]

    assert not await has_left(), "no sidecar has shown that it has the file"
    assert (file.read_text(), file.stat().st_mode & 0o777) == (f"{STORED}\n", 0o600)
    (other := stage.directory / "other.key").write_text("o" * 43)
    async with RawAgent(Users(tokens())) as agent:
        keyless, wrong = stage.sidecar(agent.url, "a", **KEYLESS), stage.gateway("b", secret_key_file=other)
        moved = stage.sidecar(agent.url, "c", secret_key_file=file)
        await stage.ready()
        task = await Client(stage, keyless, ALICE).send("hello")
        is_gone, said = await migrate()
        assert (is_gone, "start a, b with that file" in said) == (False, True)
        for process in (keyless, wrong):
            await stop(process)
        await wait_for(has_left)
        await stop(moved)
    async with RawAgent(Users(tokens())) as agent:  # it has forgotten the task, so the stored credentials decide
        await stage.ready(last := stage.sidecar(agent.url, "d", secret_key_file=file))
        assert await Client(stage, last, ALICE).reads(task) == "ok"
    assert await stage.gateway(**KEYLESS).exited() == 2
