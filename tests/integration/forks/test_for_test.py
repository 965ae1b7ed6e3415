"""``export --for-test`` writes all that ``test --kill`` needs without the store, and nothing of other callers."""

import asyncio
import json
import re
import shutil
import subprocess
import sys
from contextlib import AsyncExitStack, closing
from functools import partial
from hashlib import sha256
from pathlib import Path

import pytest

from bridge.journal import NO_FENCE, Entry, Kind
from sidecar.ops.readonly import open_journals
from sidecar.tools.export.for_test import with_values
from tests.frameworks.environments import python_of
from tests.integration.forks.project import AGENT, Project
from tests.integration.redis.conftest import Server
from tests.integration.support.puppet import Upstream
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import message, wait_for
from tests.overlay import python_path

matrix = pytest.mark.matrix
NODE_AGENT = ["node", "agent.mjs"]
TALK = {"contextId": "talk"}
UUID, COUNTS = (
    "2b26fb76-b918-4f6a-8544-00b8ec0c52c5",
    '{"input_tokens": 7, "time_to_first_token": 0.0321270370004}',
)
UNGUARDED = """if True:
    import sys
    from sidecar import cli
    from sidecar.tools.regression import barrier, namespace
    namespace.is_available = barrier.has_landlock = lambda: False
    sys.exit(cli.main())
"""


@pytest.fixture
async def start(stage):
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(RawAgent(upstream := Upstream()))

        async def started(command=AGENT, **env):
            project = Project(stage, upstream, server.url, command, env)
            stack.enter_context(closing(project.forks))
            if base := env.get("CARD_BELOW"):
                await wait_for(partial(has_card, stage, project.sidecar.url + base))
            await stage.ready()
            return project

        yield started


async def has_card(stage, url):
    return (await stage.web.get(f"{url}/.well-known/agent-card.json", timeout=30)).is_success


async def killed(project, export, *options):
    done = await project.run("test", "--kill", export, *options, "--", *project.command)
    assert project.sent() == []
    return done.status, done.out


def tasks_in(export):
    return [*dict.fromkeys(json.loads(line)["task"] for line in export.read_bytes().splitlines())]


async def test_a_second_task_is_replayed_with_its_dice_and_its_wait_but_draws_its_own_secret(start):
    project = await start()
    tasks = [await project.task(each, TALK, brief=1, remembers=1, dice=1) for each in ("One.", "Two.")]
    secret = (await project.stage.task(project.sidecar, tasks[1]))["artifacts"][0]["parts"][0]["text"][-32:]
    export = await project.export(tasks[1], "--for-test")
    drawn = [json.loads(line)["body"].get("drawn") for line in export.read_text().splitlines()]
    assert (tasks_in(export), any(drawn), secret in str(drawn)) == (tasks, True, False)
    status, out = await killed(project, export, "--kills", "3")
    assert (status, "the pause before task" in out) == (0, True), out


async def test_a_card_that_only_clients_may_read_is_found_by_the_sidecar_and_the_test(start, stage):
    stage.web.headers["x-api-key"] = "of-the-client"
    project = await start(CARD_BELOW="/flows/7", CLIENT_KEY="of-the-client", PRIVATE_CARD="1")
    export = await project.export(await project.task("One.", brief=1), "--for-test")
    card = f"{project.sidecar.url}/flows/7/.well-known/agent-card.json"
    assert (await stage.web.get(card, headers={"x-api-key": "wrong"})).status_code == 401
    key = stage.store_url.removeprefix("sqlite:///") + "-key"
    status, out = await killed(project, export, "--kills", "1", "--secret-key-file", key)
    assert (status, "none cost anything" in out) == (0, True), out


async def test_a_stored_tasks_card_is_found_and_its_message_gets_no_context_that_it_lacked(start, stage):
    project = await start(CARD_BELOW="/flows/7", OWN_CONTEXTS="1")
    project.edit(brief=1, replies=1)
    await stage.rpc(project.sidecar, "SendMessage", message("One."), 60)
    project.sent()

    def only_task():
        with open_journals(stage.store_url) as reader:
            return reader.find("")[0]

    task = await asyncio.to_thread(only_task)
    status, out = await killed(project, task, "--kills", "1", "--timeout", "30", "--store", stage.store_url)
    assert (status, "none cost anything" in out) == (0, True), out


async def test_a_platforms_agent_is_found_and_its_refusal_names_the_key_that_it_needs(start):
    project = await start(CARD_BELOW="/flows/7", CLIENT_KEY="of-the-client")
    project.stage.web.headers["x-api-key"] = "of-the-client"
    export = await project.export(await project.task("One.", brief=1), "--for-test")
    status, out = await killed(project, export, "--kills", "1")
    assert (status, "fix:   an export keeps the client's credentials encrypted" in out) == (2, True), out
    key = project.stage.store_url.removeprefix("sqlite:///") + "-key"
    status, out = await killed(project, export, "--kills", "1", "--secret-key-file", key)
    assert (status, "none cost anything" in out) == (0, True), out


@matrix
async def test_a_frameworks_stored_session_is_a_new_one_in_each_trial(start):
    [packages] = python_of("openai_agents").parents[1].glob("lib/*/site-packages")
    project = await start(SESSIONS="sessions.db", PYTHONPATH=str(packages))
    tasks = [await project.task(each, TALK, brief=1) for each in ("One.", "Two.")]
    status, out = await killed(project, await project.export(tasks[1], "--for-test"), "--kills", "1")
    assert (status, "none cost anything" in out) == (0, True), out


async def test_an_earlier_task_with_a_new_query_is_replayed_in_a_copied_directory(start):
    project, behaviour = await start(), {"brief": 1, "remembers": 1, "probes": "shop.db", "databases": ["shop.db"]}
    tasks = [await project.task(each, TALK, **behaviour) for each in ("One.", "Two.")]
    export = await project.export(tasks[1], "--for-test")
    status, out = await killed(project, export, "--kills", "1", "--uncontained")
    assert (status, "none cost anything" in out) == (0, True), out


async def test_the_handshake_and_the_list_of_an_older_mcp_server_are_answered_and_not_sent(start):
    project = await start()
    export = await project.export(await project.task("One.", brief=1, mcp=1), "--for-test")
    done = await project.run("test", export, "--", *project.command)
    assert (done.status, project.sent()) == (0, []), done.out


async def test_a_set_has_its_recorded_order_and_else_one_order_in_all_trials(start):
    project = await start()
    task = await project.task("One.", brief=1, tools=1000)
    done = await project.run("test", await project.export(task, "--for-test"), "--", *project.command)
    assert done.status == 0, done.out

    export = await project.export(task, "--for-test", "--redact")
    status, out = await killed(project, export, "--kills", "1")
    assert (status, "none cost anything" in out, '"seed":""' in export.read_text()) == (0, True, True), out


async def test_a_starting_agent_finds_its_own_port_closed_until_it_listens_there(start):
    project = await start([*AGENT, "--own-server"])
    task = await project.task("One.", brief=1)
    done = await project.run("test", await project.export(task, "--for-test"), "--", *project.command)
    assert done.status == 0, done.out


@matrix
@pytest.mark.parametrize(
    ("path", "context", "status"), [("/optional", "other", 0), ("/needed", "talk", 0), ("/needed", "other", 2)]
)
async def test_a_download_of_the_processs_first_task_is_no_cost(start, path, context, status):
    project = await start()
    await project.task("One.", {"contextId": context}, brief=1, downloads=path)
    task = await project.task("Two.", TALK, brief=1, downloads=path)
    found, out = await killed(project, await project.export(task, "--for-test"), "--kills", "1")
    assert (found, "/version: it has no recording" in out) == (status, bool(status)), out


@pytest.mark.skipif(not shutil.which("node"), reason="needs Node.js")
@pytest.mark.parametrize(("options", "kills"), [([], 2), pytest.param(["--redact"], 7, marks=matrix)])
async def test_the_time_in_a_node_agents_prompts_costs_nothing(start, options, kills):
    project = await start(NODE_AGENT)
    tasks = [await project.task(each, TALK) for each in ("One.", "Two.")]
    status, out = await killed(project, await project.export(tasks[1], "--for-test", *options), "--kills", kills)
    assert (status, "none cost anything" in out) == (0, True), out


@matrix
async def test_redis_replies_are_replayed_beside_an_empty_server(start, tmp_path):
    server = Server("redis", tmp_path)
    try:
        packages = python_path(Path(__file__).parents[2] / "generator" / "redis_py.txt")
        project = await start(REDIS_URL=server.url, PYTHONPATH=packages)
        tasks = [await project.task(each, TALK, brief=1, remembers=1, redis=1) for each in ("One.", "Two.")]
        export, address = await project.export(tasks[1], "--for-test"), f"127.0.0.1:{server.port}"
        server("FLUSHALL")
        status, out = await killed(project, export, "--kills", "3", "--allow", address)
        assert (status, server("DBSIZE")) == (0, "0"), out
    finally:
        server.stop()


async def test_a_call_to_the_agents_own_port_is_protected_unless_its_handler_does_something_unrecorded(start):
    project = await start()

    async def protection(task):
        done = await project.run("show", task, "--json", "--store", project.stage.store_url)
        return json.dumps(json.loads(done.out)["protection"])

    tasks = [await project.task(each, TALK, brief=1, remembers=1, calls_itself="/asks") for each in ("1", "2")]
    assert '"verdict": "protected"' in await protection(tasks[0])
    status, out = await killed(project, await project.export(tasks[1], "--for-test"), "--kills", "2")
    assert (status, "the pause before task" in out) == (0, True), out

    assert "ledger.txt" in await protection(await project.task("3", brief=1, calls_itself="/writes"))
    on_new_port = await project.task("4", brief=1, calls_itself="/asks", on_new_port=1)
    assert "forgets the conversation" in await protection(on_new_port)
    lingering = await project.task("5", brief=1, calls_itself="/lingers")
    (project.directory / "ended").touch()
    await wait_for(lambda: "/late" in project.sent())
    assert "an effect after the end of a task" in await protection(lingering)


async def test_earlier_tasks_are_redacted_and_none_is_erased_or_another_callers(start, tmp_path):
    keys = {name: name * 12 for name in ("ann", "bob")}
    (tokens := tmp_path / "tokens").write_text(
        "".join(f"{name} sha256:{sha256(key.encode()).hexdigest()}\n" for name, key in keys.items())
    )
    project = await start(DHP_SIDECAR_AUTH__MODE="token", DHP_SIDECAR_AUTH__TOKEN_FILE=str(tokens))
    project.edit(brief=1)

    async def say(caller, text):
        rpc = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": message(text, **TALK)}
        headers = {"authorization": f"Bearer {keys[caller]}", "a2a-version": "1.0"}
        url = project.sidecar.url + project.sidecar.rpc_path
        return (await project.stage.web.post(url, json=rpc, headers=headers, timeout=60)).json()["result"]["task"][
            "id"
        ]

    erased, first = await say("ann", "Forget me."), await say("ann", "Remember hunter2222.")
    await say("bob", "I am Bob.")
    last = await say("ann", "It is my password=hunter2222")
    done = await project.run(
        "erase", erased, "--yes", "--control-port", project.control_port, "--store", project.stage.store_url
    )
    assert done.status == 0, done
    assert tasks_in(await project.export(last, "--include-secrets")) == [last]
    assert "hunter2222" in (await project.export(last, "--for-test", "--include-secrets")).read_text()
    export = await project.export(last, "--for-test", "--redact")
    assert (tasks_in(export), re.findall("hunter2222|Bob|Forget", export.read_text())) == ([first, last], [])


@pytest.mark.parametrize(
    ("private", "more", "redact", "opened"),
    [
        (
            {"drawn": {"a": UUID, "b": 0.5, "redis:c": {}}},
            {},
            False,
            {"drawn": {"a": UUID, "b": 0.5, "redis:c": {}}},
        ),
        ({"drawn": {"a": UUID, "b": 0.5, "redis:c": {}}}, {}, True, {"drawn": {"b": 0.5}, "sealed": "x"}),
        (
            {
                "drawn": {
                    "b": 0.5,
                    "redis:c": {"of": [["HGET", "user:7", "password"]], "replies": ["hunter2-correct-horse"]},
                }
            },
            {},
            False,
            {"drawn": {"b": 0.5}, "sealed": "x", "hides_reply": True},
        ),
        ({"drawn": {"a": "00ff"}}, {"secret": True}, False, {"sealed": "x"}),
        ({"ids": {"a": UUID}, "session": "s", "text": "t"}, {}, False, {"ids": {"a": UUID}, "sealed": "x"}),
        ({"secret_rows": [COUNTS]}, {}, False, {"rows": [COUNTS]}),
        ({"secret_rows": [COUNTS]}, {}, True, {"sealed": "x"}),
        ({"secret_rows": [COUNTS, "access_token"]}, {}, False, {"sealed": "x"}),
        ({"secret_rows": [COUNTS, "ghp_" + "A1b2" * 9]}, {}, False, {"sealed": "x"}),
        ({"secret_rows": ["the detector has known this value"]}, {}, False, {"sealed": "x"}),
    ],
)
def test_only_what_is_no_secret_is_decrypted(private, more, redact, opened):
    entry = Entry(1, NO_FENCE, Kind.CALL, 0, "", "", "", json.dumps({"sealed": "x", **more}).encode())
    [found] = with_values("task", [entry], lambda _: {**private}, redact=redact)
    assert json.loads(found.body) == opened | more


async def test_without_landlock_and_namespaces_only_a_protected_task_runs(start, tmp_path):
    project = await start()

    async def tested(**behaviour):
        export = await project.export(await project.task("Note.", brief=1, **behaviour))
        command = [sys.executable, "-c", UNGUARDED, "test", "--kill", "--kills=1", export, "--", *AGENT]
        done = await asyncio.to_thread(
            subprocess.run, command, cwd=project.directory, env=project.env, capture_output=True, text=True
        )
        return done.returncode, done.stdout + done.stderr

    status, out = await tested()
    assert (status, "warning: this system has neither overlay mounts nor Landlock" in out) == (0, True), out
    status, out = await tested(writes="state")
    assert (status, "give --allow /" in out) == (2, True), out
    status, out = await tested(writes=str(far := tmp_path / "far"))
    assert (status, f"give --allow {far}" in out) == (2, True), out


@pytest.mark.parametrize("option", ["--lists", "--version-check"])
async def test_an_agent_starts_with_what_servers_told_it_before_its_first_task(start, stage, option):
    project = await start([*AGENT, option])
    task = await project.task("One.", brief=1)
    status, out = await killed(project, await project.export(task, "--for-test"), "--kills", "1")
    assert status == 0, out
    done = await project.run("test", task, "--store", stage.store_url, "--", *project.command)
    assert (done.status, project.sent()) == (0, []), done.out
