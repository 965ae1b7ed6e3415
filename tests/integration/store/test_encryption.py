"""``--encrypt-content`` leaves no content in a store, a dump, a backup or a log, and loses none."""

import re
import sqlite3
import subprocess
import zipfile
import zlib
from base64 import b64decode
from contextlib import closing, suppress

import pytest

from sidecar import worker
from sidecar.base.config import content_keys
from sidecar.testing.postgres import find_binaries, query
from sidecar.testing.processes import wait_for
from tests.hosts.support.cluster import cluster
from tests.hosts.support.release import checked_out, server_of
from tests.integration.local.conftest import AGENT, Local
from tests.integration.support import commands
from tests.integration.support.mail_server import mail_server
from tests.integration.support.raw_agent import RawAgent
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

NEW_KEY = "the-second-key-which-has-more-than-32-characters\n"
KINDS = {"message", "prompt", "answer", "request", "row", "command", "output", "file", "mail", "artifact"}
TASK = """
    import smtplib, sqlite3, subprocess
    mark = lambda kind: "zq" + kind + "qz"  # zqmessageqz
    (DIRECTORY / "work" / "notes").write_text(mark("file") + os.urandom(2000).hex())
    post(URL + "/v1/chat/completions", {"model": "m", "messages": [{"role": "user", "content": mark("prompt")}]})
    post(URL + "/orders", {"item": mark("request")})
    with sqlite3.connect(DIRECTORY / "shop.db") as shop:
        shop.execute("INSERT INTO notes VALUES (?) RETURNING note", (mark("row"),)).fetchall()
    subprocess.run(f"printf zq%sqz output # {mark('command')}", shell=True, capture_output=True)
    with smtplib.SMTP("127.0.0.1", MAIL) as smtp:
        smtp.sendmail("a@example.com", "b@example.com", f"Subject: {mark('mail')}\\r\\n\\r\\n{mark('mail')}")
    result = mark("artifact")
"""


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.matrix)])
def url(request, stage):
    is_postgres = request.param == "postgres"
    stage.store_url = (
        request.getfixturevalue("postgres_url")
        if is_postgres
        else f"sqlite:///{stage.directory}/dhp-sidecar/journal.db"
    )
    return stage.store_url


@pytest.fixture(scope="module")
def release_0_4(tmp_path_factory):
    return checked_out("0.4.0", tmp_path_factory)


async def upstream(exchange):
    await exchange.answer(b'{"choices":[{"message":{"content":"zqanswerqz"},"finish_reason":"stop"}]}')


def marks(data):
    """Returns the kinds whose markers are in some bytes, also in hex, in base64 and compressed."""
    data += b"".join(bytes.fromhex(each.decode()) for each in re.findall(rb"\\\\x((?:[0-9a-f]{2})+)", data))
    for each in re.findall(rb"[A-Za-z0-9+/]{24,}", data):
        data += (plain := b64decode(each[: len(each) // 4 * 4]))
        with suppress(zlib.error):
            data += zlib.decompressobj().decompress(plain)
    return {each for each in KINDS if f"zq{each}qz".encode() in data}


def stored(stage):
    """Returns a dump of the store, or its files and the sidecar's others."""
    if not stage.store_url.startswith("sqlite"):
        dump = subprocess.run(
            [find_binaries() / "pg_dump", stage.store_url], check=True, capture_output=True
        ).stdout
        return re.sub(rb"\\(un)?restrict .*", b"", dump)
    files = sorted((stage.directory / "dhp-sidecar").rglob("*"))
    return b"".join(each.read_bytes() for each in files if each.is_file() and not each.name.endswith("-shm"))


async def succeeds(*words, **variables):
    done = await commands.command(*words, **variables)
    assert done.status == 0, done
    return done


async def marked_task(stage, url, *options):
    (work := stage.directory / "work").mkdir()
    with closing(sqlite3.connect(stage.directory / "shop.db")) as shop:
        shop.execute("CREATE TABLE notes (note)")
    local = Local(stage)
    stage.store_url = url
    async with RawAgent(upstream) as server:
        with mail_server(stage.directory) as mail:
            await local.start(AGENT, "--store", url, "--workspace", work, *options)
            seen = local.send(f"URL, MAIL = {server.url!r}, {mail.ports['plain']}", TASK)
            assert "zqartifactqz" in await local.result(seen)
    return local.sidecar, seen.task_id


async def stop(process):
    process.signal(15)
    await wait_for(lambda: not process.alive)


async def test_no_content_is_left_in_clear(stage, url, key_file):
    store = "--store", url, "--secret-key-file", key_file
    sidecar, task = await marked_task(stage, url, "--encrypt-content", "--secret-key-file", key_file)
    assert marks(stored(stage) + sidecar.log.read_bytes()) == set()
    assert sidecar.logged("if it is lost, so are all tasks")
    assert marks((await succeeds("export", task, *store)).out.encode()) == KINDS
    await succeeds("verify", *store)
    if url.startswith("sqlite"):
        file = stage.directory / "backup"
        assert str(key_file) in (await succeeds("backup", file, *store)).out
        with zipfile.ZipFile(file) as backup:
            assert marks(b"".join(map(backup.read, backup.namelist()))) == set()
        assert "encrypted with key" in (await commands.command("restore", "--check", file, "--store", url)).err
        await succeeds("restore", file, "--store", stage.directory / "new.db", "--secret-key-file", key_file)


@pytest.mark.matrix
async def test_migrate_seals_a_store_and_survives_a_kill(stage, url, key_file):
    store, backup = ("--store", url, "--secret-key-file", key_file), stage.directory / "backup"
    sidecar, task = await marked_task(stage, url)
    assert marks(stored(stage)) == KINDS
    assert "stop its sidecars" in (await commands.command("migrate", "--encrypt-content", *store)).err
    await stop(sidecar)
    before = (await succeeds("export", task, "--store", url)).out
    await commands.command("backup", backup, "--store", url)

    kill = {"DHP_FAILPOINTS": "encryption.after_batch=kill", "DHP_FAILPOINTS_OK": 1}
    assert (await commands.command("migrate", "--encrypt-content", *store, **kill)).status == -9
    assert "file" in marks(stored(stage))
    assert (await succeeds("export", task, *store)).out == before

    assert "clear copies may remain" in (await succeeds("migrate", "--encrypt-content", *store)).err
    assert marks(stored(stage)) == set()
    assert (await succeeds("export", task, *store)).out == before
    await succeeds("verify", *store)
    if url.startswith("sqlite"):  # an earlier backup does not undo the encryption
        await succeeds("restore", "--force", backup, *store)
        assert marks(stored(stage)) == set()


@pytest.mark.matrix
async def test_a_process_without_the_key_and_an_older_release_change_nothing(stage, url, key_file, release_0_4):
    await succeeds("migrate", "--encrypt-content", "--store", url, "--secret-key-file", key_file)
    (other := stage.directory / "other").write_text(NEW_KEY)
    agent, before = stage.agent("long"), stored(stage)
    for file, cause in (("", "no key file"), (other, "has only")):
        sidecar = stage.sidecar(agent, secret_key_file=file, encrypt_content=bool(file))
        await wait_for(lambda sidecar=sidecar: not sidecar.alive)
        assert cause in sidecar.log.read_text()
    for words in (["tasks"], ["migrate"]):
        done = await commands.run(server_of(release_0_4).popen, [*words, "--store", url], {})
        assert "_encrypted', which this release does not know" in done.err
    assert stored(stage) == before


@pytest.mark.matrix
async def test_a_worker_that_was_idle_cannot_write_in_clear(postgres_url, key_file):
    with worker.Store(postgres_url) as store:
        query(postgres_url, "DELETE FROM dhp.sessions")  # as after an hour without a handoff
        await succeeds("migrate", "--encrypt-content", "--store", postgres_url, "--secret-key-file", key_file)
        with pytest.raises(Exception, match="has been encrypted"):
            worker.dispatch(store, "job")
    assert query(postgres_url, "SELECT count(*) FROM dhp.entries") == [(0,)]


@pytest.mark.matrix
async def test_an_old_key_is_needed_until_its_finished_tasks_are_gone(stage, url, key_file):
    """A conversation would otherwise go on without its earlier turns."""
    agent, tasks = stage.agent("long"), []
    for keys in (key_file.read_text(), NEW_KEY + key_file.read_text()):
        key_file.write_text(keys)
        content_keys.use_file(str(key_file))
        sidecar = stage.sidecar(agent, encrypt_content=True, secret_key_file=key_file)
        await stage.ready(sidecar)
        await (sent := stage.send(sidecar, "steps=1")).ended()
        tasks.append(sent.task_id)
        await stop(sidecar)
    (new := stage.directory / "new").write_text(NEW_KEY)
    early = stage.sidecar(agent, secret_key_file=new)
    await wait_for(lambda: not early.alive)
    assert "encrypted with key" in early.log.read_text()

    await stage.restart(sidecar)
    options = "--store", url, "--secret-key-file", key_file, "--control-port", sidecar.control.rpartition(":")[2]
    await succeeds("erase", tasks[0], "--yes", *options)
    await stage.ready(stage.sidecar(agent, secret_key_file=new))


@pytest.mark.matrix
async def test_a_kill_during_a_rotation_costs_nothing(stage, url, key_file):
    old = key_file.read_text()
    files = {"before": old + NEW_KEY, "after": NEW_KEY + old, "early": NEW_KEY}
    for name, text in files.items():
        (stage.directory / name).write_text(text)
    content_keys.use_file(str(stage.directory / "after"))
    agents = [stage.agent("long") for _ in range(2)]
    a, _ = (
        stage.sidecar(agent, encrypt_content=True, secret_key_file=stage.directory / name)
        for agent, name in zip(agents, files, strict=False)
    )
    await stage.ready()
    sent = stage.send(a, "steps=12 pace=0.01 hold=6")
    await sent.at_least(5)
    early = stage.sidecar(agents[1], secret_key_file=stage.directory / "early")
    await wait_for(lambda: not early.alive)
    assert "encrypted with key" in early.log.read_text()
    agents[0].kill()
    stage.go()
    await sent.ended()
    as_if_nothing_had_happened(sent, steps(12), whole(12))
    await stage.verify()


@pytest.mark.matrix
async def test_a_peer_that_writes_in_clear_is_refused(stage, key_file):
    a, b, c = cluster(stage, [stage.agent("long")] * 3, secret_key_file=key_file)
    await stage.ready()
    await stop(a)
    a._env["DHP_SIDECAR_ENCRYPT_CONTENT"] = "true"
    a.start()
    await wait_for(lambda: not a.alive)
    assert "cannot be encrypted while the peer" in a.log.read_text()
    await succeeds("tasks", "--store", stage.directory / "a.db")

    b.kill()
    c.kill()
    a.start()
    await wait_for(lambda: "encrypted from now on" in a.log.read_text())
    b.start()
    await wait_for(lambda: "only one of the two sidecars encrypts" in b.log.read_text())
