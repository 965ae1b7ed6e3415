"""Release 0.5.0 took a key file's comment for its key. These tests upgrade from it."""

import pytest

from sidecar.base.config.keys import KeyRing
from sidecar.base.ports.agent import INQUIRY_PATH
from sidecar.relay.front.auth.gateways import GatewayTokens
from sidecar.relay.push.vault import Vault
from tests.hosts.support.release import release_0_5, run_from  # noqa: F401 - a fixture
from tests.integration.security.test_agent_decides import ALICE, RENEWED, Client, tokens
from tests.integration.security.test_scoping import BY_HEADER, named
from tests.integration.support import commands
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED
from tests.integration.support.stage import wait_for
from tests.integration.support.users_agent import Users

KEY, COMMENT = "k" * 44, "# content key, made in January 2026"
AS_KEY = f'"{COMMENT}"'


@pytest.fixture
def old(release_0_5, monkeypatch):  # noqa: F811
    """Sidecars with the names o and p run 0.5.0."""
    run_from(release_0_5, "op", monkeypatch)


def key_file(stage, *lines):
    (file := stage.directory / f"key-{len(lines)}-{lines[0][0].isalpha()}").write_text("\n".join(lines))
    return file


async def stop(process):
    process.signal(15)
    await wait_for(lambda: not process.alive)


async def answers(client, task):
    return (await client.send("this one", taskId=task["id"]))["status"]["state"] == COMPLETED


@pytest.mark.matrix
@pytest.mark.usefixtures("old")
@pytest.mark.parametrize("store", ["sqlite", "postgres"])
async def test_an_encrypted_store_is_upgraded_and_moves_to_the_real_key(stage, request, store):
    stage.store_url = request.getfixturevalue("postgres_url") if store == "postgres" else stage.store_url
    options = {"secret_key_file": key_file(stage, COMMENT, KEY), "encrypt_content": True}

    async def exported(task, *lines):
        given = "--store", stage.store_url, "--secret-key-file", key_file(stage, *lines)
        return await commands.command("export", task["id"], *given)

    async with RawAgent(Users(None)) as agent:
        before = stage.sidecar(agent.url, "o", **options)
        await stage.ready()
        first = await Client(stage, before).send("ask")
        after = stage.sidecar(agent.url, "n", **options)
        await stage.ready()
        assert await answers(Client(stage, after), first)
        await stop(before)
        third = await Client(stage, after).send("hello")
        await stop(after)
    assert ("it is no key" in after.log.read_text(), "January" in after.log.read_text()) == (True, False)
    assert [(await exported(each, KEY)).status for each in (first, third)] == [3, 0]
    assert (await exported(third, AS_KEY)).status == 3

    whole = (await exported(first, COMMENT, KEY)).out
    given = "--store", stage.store_url, "--secret-key-file", options["secret_key_file"]
    assert (await commands.command("migrate", "--encrypt-content", *given)).status == 0
    assert ((await exported(first, KEY)).out, (await exported(first, AS_KEY)).status) == (whole, 3)
    async with RawAgent(Users(None)) as agent:
        last = stage.sidecar(agent.url, "m", secret_key_file=key_file(stage, KEY))
        await stage.ready(last)
        assert (await Client(stage, last).get(third))["status"]["state"] == COMPLETED


@pytest.mark.matrix
@pytest.mark.usefixtures("old")
async def test_gateways_are_upgraded_first_and_then_their_sidecars(stage):
    options = {"secret_key_file": key_file(stage, COMMENT, KEY), **BY_HEADER}
    async with RawAgent(Users(None)) as agent:
        sidecar, gateway = stage.sidecar(agent.url, "o", **options), stage.gateway("p", **options)
        await stage.ready()
        waiting = await named(stage, gateway, "alice").send("ask")
        await stop(gateway)
        gateway = stage.gateway("g", **options)
        await stage.ready(gateway)
        alice = named(stage, gateway, "alice")
        assert await answers(alice, await alice.send("ask"))
        await stop(sidecar)
        await stage.ready(stage.sidecar(agent.url, "n", **options))
        assert await answers(alice, waiting)
        assert await answers(alice, await alice.send("ask"))
        assert "key differs" not in gateway.log.read_text()


@pytest.mark.matrix
@pytest.mark.usefixtures("old")
async def test_a_gateway_asks_a_sidecar_of_an_older_release_about_a_caller(stage):
    options = {"secret_key_file": key_file(stage, COMMENT, KEY)}
    async with RawAgent(Users(tokens())) as agent:
        stage.sidecar(agent.url, "o", **options)
        front = stage.gateway("g", **options)
        await stage.ready()
        task = await Client(stage, front, ALICE).send("ask")
        assert await answers(Client(stage, front, RENEWED), task)
        assert "key differs" not in front.log.read_text()


async def test_a_comment_authenticates_no_sidecar(stage):
    async with RawAgent(Users(None)) as agent:
        sidecar = stage.sidecar(agent.url, secret_key_file=key_file(stage, COMMENT, KEY))
        await stage.ready()
        for secret, status in ((KEY, 200), (COMMENT, 403)):
            question = Vault(KeyRing([secret])).seal({"inquiry": ["nonce", "GetTask", {"id": "t"}, {}, 1]})
            assert (await stage.web.post(sidecar.url + INQUIRY_PATH, content=question)).status_code == status


async def test_a_comment_vouches_for_no_caller_and_admits_no_gateway(stage):
    async with RawAgent(Users(None)) as agent:
        sidecar = stage.sidecar(agent.url, secret_key_file=key_file(stage, COMMENT, KEY), **BY_HEADER)
        await stage.ready()
        for secret, is_refused in ((KEY, False), (COMMENT, True)):
            keys = KeyRing([secret]).derive("gateway tokens")
            answer = await stage.web.get(
                f"{sidecar.url}/other", headers=GatewayTokens(lambda k=keys: k).vouch("header:a")
            )
            assert (answer.status_code == 401) == is_refused
        gateway = stage.gateway(secret_key_file=key_file(stage, AS_KEY), **BY_HEADER)
        await gateway.exited()
        assert "secret_key_file" in gateway.log.read_text()
