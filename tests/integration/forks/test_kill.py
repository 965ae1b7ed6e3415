"""``test --kill``, as a user meets it: a task is recorded under ``run --``, tested, and mended as advised."""

import asyncio
import json
import re
import shutil
import subprocess
import sys
from contextlib import closing
from functools import partial

import pytest
import pytest_asyncio

from sidecar.ops.readonly import open_journals
from sidecar.tools.regression import barrier, namespace
from sidecar.tools.regression.refusals import name_servers
from tests.integration.forks.project import AGENT, Project
from tests.integration.support.puppet import Upstream
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import message, staged

pytestmark = pytest.mark.asyncio(loop_scope="module")
matrix = pytest.mark.matrix


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def project(tmp_path_factory):
    async with staged(tmp_path_factory.mktemp("kill")) as stage, RawAgent(upstream := Upstream()) as server:
        project = Project(stage, upstream, server.url)
        with closing(project.forks):
            await stage.ready()
            yield project


@pytest_asyncio.fixture(loop_scope="module")
async def counter():
    """Stands for Redis. Yields its port and the commands that it has got."""
    got = []

    async def serve(reader, writer):
        with closing(writer):
            got.append(await reader.readline())
            writer.write(b":1\r\n")

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1], got


@pytest.fixture
def contained():
    if not namespace.is_available():
        pytest.skip("the system allows no network namespace")


@pytest.fixture
def overlays():
    if not namespace.has_overlays():
        pytest.skip("the system allows no overlay mounts")


async def killed(project, task, *options, arguments=()):
    """Returns the exit status, the rows without their first cell, and the output."""
    done = await project.run(
        "test", "--kill", task[:8], "--store", project.stage.store_url, *options, "--", *AGENT, *arguments
    )
    assert project.sent() == []
    rows = re.findall(r"^(?:call-|the pause).*?  (\d+) +(\d+) +(\d+) +(\w.*)$", done.out, re.MULTILINE)
    return done.status, [" ".join(each) for each in rows], done.out + done.err


async def test_a_process_id_in_an_effect_fails_and_is_named(project):
    task = await project.task("Pay.", brief=1, posts_pid=1, tells_pid=1)
    status, rows, out = await killed(project, task, "--kills", "2", "--seed", "3")
    assert (status, rows) == (1, ["1 0 0 same", "0 0 1 waits for a review"]), out
    assert re.search(
        r"cause: .*/pay\) differs in the re-run: .*worker.*\d+.*\nfix: .*@recorded.*--record-repeatable", out
    )
    assert "a sample of 2 kills out of 3, with --seed 3: 2 cost something" in out


@pytest.mark.usefixtures("contained")
async def test_an_unrecorded_counter_fails_is_not_reached_and_passes_as_advised(project, counter):
    port, got = counter
    task = await project.task("Count.", brief=1, counter=port)
    status, _, out = await killed(project, task)
    assert (status, len(got), f"cause: the agent used 127.0.0.1:{port}, which is not" in out) == (1, 1, True), out
    flags = re.search(r"--record-repeatable [^\s,]+", out)[0], re.search(r"declaration and (--allow \S+)", out)[1]
    assert (await killed(project, task, "--kills", "1", *" ".join(flags).split()))[:2] == (0, ["0 0 0 same"])
    assert len(got) == 4


@matrix
async def test_files_ids_and_functions_cost_nothing_and_the_real_files_stay(project):
    export = await project.export(await project.task("Pay."))
    project.notes.write_text("mine\n")
    done = await project.run("test", "--kill", export, "--", *AGENT)
    assert (done.status, project.sent(), project.notes.read_text()) == (0, [], "mine\n"), done
    assert "5 kills: none cost anything" in done.out


@matrix
async def test_a_stored_task_is_tested_with_the_earlier_tasks_of_its_conversation(tmp_path):
    async with staged(tmp_path) as stage, RawAgent(upstream := Upstream()) as server:
        with closing((project := Project(stage, upstream, server.url)).forks):
            await stage.ready()
            for text in ("One.", "Two."):
                task = await project.task(text, {"contextId": "talk"}, brief=1, remembers=1)
            status, rows, out = await killed(project, task)
    assert (status, rows) == (0, ["0 0 0 same"] * 7), out


@matrix
async def test_so_is_a_turn_of_an_agent_that_answers_with_messages(tmp_path):
    async with staged(tmp_path) as stage, RawAgent(upstream := Upstream()) as server:
        with closing((project := Project(stage, upstream, server.url)).forks):
            await stage.ready()
            project.edit(brief=1, remembers=1, replies=1)
            for text in ("One.", "Two."):
                await stage.rpc(project.sidecar, "SendMessage", message(text, contextId="talk"), 60)
            project.sent()

            def last():
                with open_journals(stage.store_url) as reader:
                    return max(reader.find(""), key=lambda each: reader.first_entry(each).at)

            status, rows, out = await killed(project, await asyncio.to_thread(last))
    assert (status, rows) == (0, ["0 0 0 same"] * 7), out
    assert "the result is not the recorded one" not in out


@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
@pytest.mark.usefixtures("contained")
async def test_a_program_with_its_own_environment_reaches_nothing(project, counter, monkeypatch):
    port, got = counter
    export = await project.export(await project.task("Pay.", brief=1))
    monkeypatch.setitem(project.env, "CURL", f"http://127.0.0.1:{port}")
    assert ((await project.run("test", export, "--", *AGENT)).status, got) == (0, [])


async def test_an_ordinary_user_gets_the_namespaces_with_packages_that_cannot_be_changed(contained):
    script = """if True:
        import os, pathlib, socket, tempfile
        from sidecar.tools.regression.namespace import Address, Mount, is_available, run_inside
        import encodings.idna, concurrent.futures.thread
        if not os.geteuid():
            os.setgid(65534), os.setuid(65534)
            __import__("ctypes").CDLL(None).prctl(4, 1)  # dumpable again, as after an exec
        with tempfile.TemporaryDirectory(dir="/tmp") as name, socket.create_server(("127.0.0.1", 0)) as server:
            real, copy = (pathlib.Path(name, each) for each in ("real", "copy"))
            (real / "packages").mkdir(parents=True), (copy / "packages").mkdir(parents=True)
            mounts = [Mount(real / "packages", copy / "packages", True), Mount(copy, real)]
            def work():
                (real / "new").touch()
                is_reached = not socket.socket().connect_ex(server.getsockname())
                return os.access(real / "packages", os.W_OK), is_reached, socket.gethostbyname("db.test")
            if is_available():
                found = run_inside(work, pathlib.Path(name), mounts, [Address("db.test", server.getsockname()[1])])
                assert (found, (real / "new").exists()) == ((False, False, "127.77.0.1"), False), found
    """
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", script, stderr=asyncio.subprocess.PIPE)
    assert ((await process.communicate())[1], process.returncode) == (b"", 0)


@pytest.mark.usefixtures("contained")
@pytest.mark.parametrize("when", ["start", pytest.param("task", marks=matrix)])
async def test_a_server_that_the_export_does_not_know_is_named_with_its_option(project, counter, when):
    port, got = counter
    export = await project.export(await project.task("Count.", brief=1))
    project.edit(brief=1, counter=port * (when == "task"))
    agent = [*AGENT, *["--connect", "localhost", str(port)] * (when == "start")]
    done = await project.run("test", export, "--", *agent)
    named = re.findall(r"only with --allow (\S+)", done.out)
    assert (done.status, named, got) == (1, [f"127.0.0.1:{port}"], []), done
    assert (await project.run("test", export, "--allow", *named, "--", *agent)).status == 0


@matrix
@pytest.mark.usefixtures("contained")
@pytest.mark.skipif(not name_servers(), reason="the machine has no name server")
async def test_so_is_a_name_that_the_tests_network_cannot_resolve(project):
    export = await project.export(await project.task("Count.", brief=1))
    done = await project.run("test", export, "--", *AGENT, "--connect", "cache.invalid", "6379")
    assert re.findall(r"only with --allow (\S+)", done.out) == ["cache.invalid:PORT"], done


@pytest.mark.parametrize(
    "options", ["", *(pytest.param(each, marks=matrix) for each in ("--uncontained", "--kill --kills 1"))]
)
async def test_an_export_with_sqlite_writes_passes_in_another_checkout(
    project, dhp_replay, monkeypatch, tmp_path, options
):
    files = ["shop.db", "data/shop.db"]
    (project.directory / "data").mkdir(exist_ok=True)
    await project.task("Book.", brief=1, databases=files[:1])
    export = await project.export(await project.task("Book.", brief=1, databases=files))
    (project.copy(tmp_path) / "shop.db").unlink()
    for name, value in project.env.items():
        monkeypatch.setenv(name, value)
    replay = partial(dhp_replay, export, command=AGENT, cwd=tmp_path, options=options.split())
    away = project.directory.rename(project.directory.with_name("away"))
    try:
        await asyncio.to_thread(replay)
    finally:
        away.rename(project.directory)
    if not options:
        (tmp_path / "behaviour.json").write_text(json.dumps({"brief": 1, "databases": files, "item": "cake"}))
        with pytest.raises(pytest.fail.Exception, match="FAIL"):
            await asyncio.to_thread(replay)


def contents(directory):
    return {each: each.read_bytes() for each in directory.rglob("*") if each.is_file()}


@pytest.mark.usefixtures("overlays")
async def test_writes_that_the_recorder_missed_are_found_and_the_users_files_stay(project, tmp_path, monkeypatch):
    """By default, such a write would need a review instead."""
    monkeypatch.setitem(project.env, "DHP_SIDECAR_UNRECORDED", "rerun")
    task = await project.task("Note.", brief=1, no_loop=1)
    (project.directory / "link").symlink_to(tmp_path)
    (tmp_path / "linked.txt").write_text("mine\n")
    files = [f"{tmp_path}/far.db", "link/linked.txt", f"{project.directory}/near.db"]
    project.edit(brief=1, native=files, no_loop=1)
    before = contents(tmp_path), contents(project.directory)
    writes = ["--writes", f"{tmp_path}/starts.txt"]
    status, _, out = await killed(project, task, "--kills", "1", arguments=writes)
    assert (status, (contents(tmp_path), contents(project.directory))) == (1, before), out
    places = {f"the table notes of {files[0]}", f"{tmp_path}/linked.txt", f"the table notes of {files[2]}"}
    assert {*re.findall("after a kill, (.*) is not as without one", out)} == places, out
    assert f"Not compared: the state of {project.env['UPSTREAM'].removeprefix('http://')}." in out
    assert "paid again at 2 steps, and may need a review at 1 step." in out


@pytest.mark.skipif(not barrier.has_landlock(), reason="the system has no Landlock")
@pytest.mark.parametrize("missing", ["is_available", pytest.param("has_overlays", marks=matrix)])
async def test_without_overlays_a_write_elsewhere_is_denied_and_named(project, tmp_path, missing):
    export = await project.export(await project.task("Note.", brief=1))
    project.edit(brief=1, native=[f"{tmp_path}/native.txt"], writes=f"{tmp_path}/state")
    script = f"""if True:
        from sidecar import cli
        from sidecar.tools.regression import namespace
        namespace.{missing} = lambda: False
        cli.main()
    """
    command = [sys.executable, "-c", script, "test", "--kill", "--kills=1", export, "--", *AGENT]
    run = partial(subprocess.run, command, cwd=project.directory, env=project.env, capture_output=True, text=True)
    done = await asyncio.to_thread(run)
    assert re.search(f"fix: +the test has denied a write.*{tmp_path}/state", done.stdout), done
    assert contents(tmp_path) == {}
    project.edit(brief=1)
    assert (done := await asyncio.to_thread(run)).returncode == 0, done


async def test_an_ordinary_user_gets_copies_of_all_files_and_no_unix_socket(overlays):
    script = """if True:
        import os, pathlib, shutil, socket, tempfile
        from sidecar.tools.regression import containment, namespace
        import concurrent.futures.thread
        if not os.geteuid():
            os.setgid(65534), os.setuid(65534)
            __import__("ctypes").CDLL(None).prctl(4, 1)  # dumpable again, as after an exec
        with tempfile.TemporaryDirectory(dir="/tmp") as root, tempfile.TemporaryDirectory(dir="/var/tmp") as name:
            (file := pathlib.Path(name, "file")).write_text("mine")
            server = socket.create_server(f"{name}/socket", family=socket.AF_UNIX)
            def work():
                is_reached = not socket.socket(socket.AF_UNIX).connect_ex(f"{name}/socket")
                file.write_text("changed"), shutil.rmtree(name), os.mkdir(name)
                return is_reached, os.listdir(name)
            if namespace.is_available():
                files = containment.Containment().barrier(pathlib.Path(root), [])
                found = namespace.run_inside(work, pathlib.Path(root), [], [], files)
                assert (found, file.read_text()) == ((False, []), "mine"), found
    """
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", script, stderr=asyncio.subprocess.PIPE)
    assert ((await process.communicate())[1].decode(), process.returncode) == ("", 0)


async def test_a_kill_between_turns_gives_the_model_a_conversation_that_cannot_be_replayed(project):
    await project.task("One.", {"contextId": "lost"}, brief=1)
    task = await project.task("Two.", {"contextId": "lost"}, brief=1, remembers=1)
    project.edit(brief=1, remembers=1, writes="state")
    status, rows, out = await killed(project, task, "--kills", "2")
    assert (status, rows[0], "which is not recorded" in out) == (1, "0 0 0 same", True), out


async def test_a_task_with_an_effect_of_unknown_origin_fails(tmp_path):
    async with staged(tmp_path) as stage, RawAgent(upstream := Upstream()) as server:
        project = Project(stage, upstream, server.url, [*AGENT, "--payer"], has_workspace=False)
        with closing(project.forks):
            await stage.ready()
            project.edit(brief=1, meets=2)
            sends = (stage.rpc(project.sidecar, "SendMessage", message(each), 60) for each in ("One.", "Two."))
            first, _ = await asyncio.gather(*sends)
            project.sent()
            project.edit(brief=1)
            status, rows, out = await killed(project, first["task"]["id"])
    assert (status, rows) == (1, []), out
    assert re.search(r"cause: POST .*/pay was sent beside other tasks.*\nfix: .*--max-running 1", out)


async def test_the_work_for_a_probe_of_the_card_is_no_tasks_and_sends_nothing(project):
    task = await project.task("Pay.", brief=1, awaits_probe=1)
    status, rows, out = await killed(project, task, "--kills", "1")
    assert (status, rows) == (0, ["0 0 0 same"]), out
