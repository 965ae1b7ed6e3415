"""A restore never undoes a person's work: with ``run --``, real git and SIGKILL."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psutil
import pytest

from bridge.a2a.protocol.extension import DISPLACED_FILES
from bridge.workspace.history import TICK_MS
from tests.integration.launch.conftest import Launched, running
from tests.integration.support.puppet import command
from tests.integration.support.stage import wait_for
from tests.integration.workspace.conftest import resolve, review_of
from tests.matrix import matrix

pytestmark = pytest.mark.skipif(shutil.which("git") is None, reason="needs git")

INIT = "git init -q -b main; git config user.name A; git config user.email a@example.com"
REPOSITORY = f"{INIT}; mkdir app; for f in notes readme old app/main; do echo first > $f; done; git add -A; git commit -qm Begin"  # noqa: E501
WORK = "echo agent >> notes; git commit -qam One"
TASK = f"{WORK}\nhold\necho more >> notes; git commit -qam Two"


def sh(directory: Path, script: str) -> str:
    done = subprocess.run(["sh", "-ec", script], cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def state(directory: Path) -> dict:
    """Every path with its inode and its status time, so that any move shows."""
    return {
        each: (each.lstat().st_ino, each.is_dir() or each.lstat().st_ctime_ns) for each in directory.rglob("*")
    }


class Model(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.calls.append(self.path)
        if "slow" in self.path:
            self.server.go.wait()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")


@pytest.fixture
def model():
    with ThreadingHTTPServer(("127.0.0.1", 0), Model) as server:
        server.calls, server.go = [], threading.Event()
        server.url = lambda name: f"http://127.0.0.1:{server.server_port}/{name}/chat/completions"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.go.set()
        server.shutdown()


class Desk:
    """A repository, and a launching sidecar whose workspace is in it or beside it."""

    def __init__(self, stage) -> None:
        self.stage, self.files = stage, stage.directory / "repo"
        stage.store_url = f"sqlite:///{stage.directory}/dhp-sidecar/journal.db"
        self.files.mkdir()
        sh(self.files, REPOSITORY)

    async def begin(self, task=TASK, workspace=None, *options, **fields) -> None:
        workspace, directory = workspace or self.files, self.stage.directory
        agent = [sys.executable, "-S", Path(__file__).with_name("shell_agent.py"), "--notes", directory]
        self.sidecar = Launched(
            directory, "run", [*agent, "--directory", workspace], ["--workspace", workspace, *options]
        )
        self.sidecar.control = f"http://127.0.0.1:{self.sidecar.control_port}"
        self.stage.processes.append(self.sidecar)
        await self.stage.ready(self.sidecar)
        self.seen = self.stage.send(self.sidecar, task, **fields)
        self.task = await wait_for(lambda: self.seen.task_id)
        if "hold" in task.split():
            await self.sidecar.noted("hold")

    def kill_agent(self) -> None:
        os.kill(self.sidecar.notes("start")[-1]["pid"], signal.SIGKILL)

    async def kill_sidecar(self, *, with_keeper=False) -> None:
        family = self.sidecar.family()
        await self.seen.close()
        for each in [psutil.Process(self.sidecar.pid), *family] * with_keeper:
            each.suspend()
        self.sidecar.kill()
        for each in family * with_keeper:
            each.kill()
        await wait_for(lambda: not running(family))
        await self.next_tick()

    async def next_tick(self) -> None:
        """Waits until the clock of the files has advanced."""
        (clock := self.stage.directory / "clock").touch()
        before = clock.stat().st_mtime_ns
        await wait_for(lambda: clock.touch() or clock.stat().st_mtime_ns > before)

    async def completed(self) -> dict | None:
        """Lets the task end, and returns its notice."""

        async def ended():
            task = await self.stage.task(self.sidecar, self.task)
            assert "review" not in (await self.stage.kinds(self.task))[-1:], await review_of(self.stage, self.task)
            return task if task["status"]["state"] not in ("TASK_STATE_WORKING", "TASK_STATE_SUBMITTED") else None

        self.stage.go()
        task = await wait_for(ended)
        assert task["status"]["state"] == "TASK_STATE_COMPLETED"
        return task.get("metadata", {}).get(DISPLACED_FILES)

    async def rerun(self) -> dict | None:
        self.kill_agent()
        await self.sidecar.noted("hold", len(self.sidecar.notes("hold")) + 1)
        return await self.completed()

    def log(self, directory=None) -> list[str]:
        return sh(directory or self.files, "git log --format=%s").splitlines()


@pytest.fixture
def desk(stage):
    return Desk(stage)


def copies(notice: dict, *paths: str) -> dict[str, str | None]:
    found = (each for each in notice["paths"] if each["path"] in paths or not paths)
    return {each["path"]: Path(each["copy"]).read_text() if "copy" in each else None for each in found}


LATE = {
    "edit": ("echo person >> notes", "notes"),
    "edit with an old time": ("echo person >> readme; touch -d 2001-01-01 readme", "readme"),
    "new file": ("echo person > app/new", "app/new"),
    "delete": ("rm old", "old"),
    "rename": ("mv app web", "app"),
    "mode": ("chmod +x old", "old"),
    "commit": ("git commit -q --allow-empty -m Mine", ".git/logs/HEAD"),
    "branch": ("git switch -qc mine", ".git/HEAD"),
    "tag": ("git tag mine", ".git/refs/tags/mine"),
    "stash": ("echo person >> old; git stash -q", ".git/logs/refs/stash"),
    "staging": ("git rm -q --cached old", ".git/index"),
}


async def test_each_change_while_the_sidecar_is_down_causes_a_review_before_any_file_moves(desk, stage):
    await desk.begin()
    await desk.kill_sidecar()
    sh(desk.files, "echo person >> readme; git commit -qam Mine; rm old; git status")
    before, mine = state(desk.files), sh(desk.files, "git rev-parse HEAD")
    await stage.restart(desk.sidecar)
    assert "after the run had died: old, readme, .git/" in await review_of(stage, desk.task)
    assert state(desk.files) == before

    await resolve(stage, desk.sidecar, desk.task, "--not-done")
    notice = await desk.completed()
    assert desk.log() == ["Two", "One", "Begin"]
    assert {"readme": "first\nperson\n", "old": None}.items() <= copies(notice).items()
    [ref] = [each["ref"] for each in notice["commits"] if each["commit"] == mine]
    assert sh(desk.files, f"git gc -q --prune=now; git fsck --strict; git show {ref}:readme") == "first\nperson"


@pytest.mark.parametrize(
    "change", matrix(LATE, ci=["delete", "commit", "staging", "edit with an old time", "new file"])
)
@pytest.mark.sampled
async def test_a_change_after_every_process_was_killed_is_not_undone(desk, stage, change):
    await desk.begin("echo agent >> notes; git commit -qam One\nhold" if change != "staging" else "hold")
    await desk.kill_sidecar(with_keeper=True)
    sh(desk.files, LATE[change][0])
    before = state(desk.files)
    await stage.restart(desk.sidecar)
    assert "after the run had died" in await review_of(stage, desk.task)
    assert state(desk.files) == before


async def test_the_runs_own_work_is_restored_without_a_review_or_a_notice(desk, stage, model):
    await desk.begin(
        f"{model.url('a')}\n{WORK}\n{model.url('b')}\nrm old; date > $(mktemp -up . tmpXXXXXXXX)\nhold"
    )
    first = sh(desk.files, "git rev-parse HEAD")
    await desk.kill_sidecar()
    sh(desk.files, "touch readme; git status")  # as an editor does
    await stage.restart(desk.sidecar)
    await desk.sidecar.noted("hold", 2)
    notice = await desk.rerun()
    assert [each for each in (notice or {}).get("paths", ()) if not each["path"].startswith("tmp")] == []
    assert (sh(desk.files, "git rev-parse HEAD"), len(model.calls)) == (first, 2)
    assert sh(desk.files, "git fsck --strict --no-dangling; git log --all --format=%s").split() == ["One", "Begin"]


async def test_changes_during_the_run_are_named_with_their_copies_and_commits_stay_reachable(desk):
    sh(desk.files, f"mkdir lib; cd lib; {REPOSITORY}; cd ..; git submodule -q add ./lib lib")
    sh(desk.files, "git submodule -q absorbgitdirs; git commit -qm Library")
    sh(desk.files, f"mkdir nested; cd nested; {REPOSITORY}; echo nested >> ../.git/info/exclude")
    await desk.begin()
    made = {
        where: sh(desk.files / where, "echo person >> readme; git commit -qm Mine readme; git rev-parse HEAD")
        for where in (".", "lib", "nested")
    }
    stashed = sh(desk.files, "echo stashed >> old; git stash -q; git rev-parse stash")
    tag = sh(desk.files, "git tag -am Tag v1; git rev-parse v1")
    detached = sh(desk.files, "git switch -q --detach; git commit -qm Loose --allow-empty; git rev-parse HEAD")
    sh(desk.files, "git switch -qc mine main; git gc -q; echo person >> notes; echo new > new; mv old older")

    notice = await desk.rerun()
    assert desk.log() == ["Two", "One", "Library", "Begin"]
    assert {
        "readme": "first\nperson\n", "lib/readme": "first\nperson\n", "nested/readme": "first\nperson\n",
        "notes": "first\nagent\nperson\n", "new": "new\n", "older": "first\n", "old": None,
        ".git/HEAD": "ref: refs/heads/mine\n",
    }.items() <= copies(notice).items()  # fmt: skip
    assert {*made.values(), stashed, tag, detached} <= {each["commit"] for each in notice["commits"]}
    for where, commit in [*made.items(), (".", stashed), (".", tag), (".", detached)]:
        sh(desk.files / where, f"git gc -q --prune=now; git fsck --strict; git cat-file -e {commit}")


async def test_a_change_while_the_run_only_waits_for_its_model_causes_a_review(desk, stage, model):
    await desk.begin(f"{WORK}\n{model.url('slow')}")
    await wait_for(lambda: model.calls)
    sh(desk.files, "echo person >> readme; git commit -qam Mine")
    before = state(desk.files)
    await desk.kill_sidecar()
    await stage.restart(desk.sidecar)
    assert "while the run waited for a model: readme" in await review_of(stage, desk.task)
    assert state(desk.files) == before


@pytest.mark.parametrize("then", matrix(["", "model", "conflict"], ci=[""]))
async def test_an_edit_during_a_model_call_comes_back_if_the_rerun_leaves_that_file_alone(desk, model, then):
    async def edit():
        await wait_for(lambda: model.calls)
        sh(desk.files, "echo person >> readme; echo new > app/new")
        await asyncio.sleep(2 * TICK_MS / 1000)  # a later change may be the agent's reaction to the answer
        model.go.set()

    rest = {"": "hold", "model": f"{model.url('b')}\nhold", "conflict": "hold\necho agent >> readme"}[then]
    await asyncio.gather(desk.begin(f"{WORK}\n{model.url('slow')}\n{rest}"), edit())

    notice = await desk.rerun()

    author, displaced = ("agent", {"readme": "first\nperson\n"}) if then == "conflict" else ("person", None)
    assert (sh(desk.files, "cat readme app/new").split(), notice and copies(notice)) == (
        ["first", author, "new"],
        displaced,
    )


PLUGIN = """
import sqlite3
log = open(directory / "agent.log", "a", buffering=1)
log.write("started\\n")
database = sqlite3.connect(directory / "agent.db", isolation_level=None, check_same_thread=False)
database.execute("PRAGMA journal_mode=WAL")
database.execute("CREATE TABLE IF NOT EXISTS steps (line)")
def after_step(line):
    log.write("step\\n")
    database.execute("INSERT INTO steps VALUES (?)", [line])
"""


async def test_the_agent_is_restarted_for_a_restore_that_an_operator_asks_for(desk, stage):
    (desk.files / "plugin.py").write_text(PLUGIN)
    await desk.begin()
    await desk.kill_sidecar()
    sh(desk.files, "echo person >> readme")
    await stage.restart(desk.sidecar)
    assert "readme" in await review_of(stage, desk.task)
    await resolve(stage, desk.sidecar, desk.task, "--not-done")
    await desk.sidecar.noted("hold", 2)
    assert copies(await desk.completed(), "readme") == {"readme": "first\nperson\n"}
    assert (desk.log(), sh(desk.files, "xargs < agent.log")) == (
        ["Two", "One", "Begin"],
        "started started step step step",
    )
    assert "changes undone and not made again" in await command(stage, "show", desk.task)


def checkout(desk, kind: str) -> Path:
    """Returns a directory whose git directory is outside it."""
    if kind == "subdirectory":
        sh(desk.files, "echo first > app/notes; git add -A; git commit -q --amend -m Begin")
        return desk.files / "app"
    if kind == "worktree":
        sh(desk.files, "git worktree add -q ../tree")
        return desk.files.with_name("tree")
    sh(desk.files, f"mkdir lib; cd lib; {REPOSITORY}; cd ..; git submodule -q add ./lib lib")
    sh(desk.files, "git submodule -q absorbgitdirs")
    return desk.files / "lib"


@pytest.mark.parametrize("kind", ["worktree", "subdirectory", "submodule"])
@pytest.mark.sampled
async def test_commits_to_a_repository_outside_the_workspace_happen_once(desk, kind):
    files = checkout(desk, kind)
    await desk.begin(f"{WORK}\ngit mv notes moved; git commit -qm Two\ngit mv moved staged\nhold", files)
    lost = sh(files, "git rev-parse HEAD")
    desk.kill_agent()
    await desk.sidecar.noted("hold", 2)
    mine = sh(files, "git commit -qm Mine; git rev-parse HEAD")
    notice = await desk.rerun()
    assert (desk.log(files), sh(files, "cat staged")) == (["Two", "One", "Begin"], "first\nagent")
    assert [each["commit"] for each in notice["commits"]] == [mine]
    sh(
        files,
        f"git reflog expire --expire=now --all; git gc -q --prune=now; git cat-file -e {lost}; git show {mine}",
    )


@pytest.mark.parametrize(
    ("kind", "change", "reason"),
    [
        ("worktree", "git commit -q --allow-empty -m Mine", "cannot have changed it"),
        ("worktree", "git switch -qc mine", "another branch"),
        ("subdirectory", "echo person >> ../readme; git commit -qam Mine", "outside the workspace"),
    ],
)
async def test_an_outer_repository_with_a_persons_work_is_not_set_back(desk, stage, kind, change, reason):
    files = checkout(desk, kind)
    await desk.begin(workspace=files)
    await desk.kill_sidecar()
    sh(files, change)
    before = state(files), desk.log(files)
    await stage.restart(desk.sidecar)
    assert reason in (await review_of(stage, desk.task)).partition("because")[2]
    assert (state(files), desk.log(files)) == before


async def test_work_in_another_worktree_of_the_repository_causes_a_review(desk, stage):
    other = checkout(desk, "worktree")
    await desk.begin()
    sh(other, "git commit -q --allow-empty -m Mine")
    desk.kill_agent()
    assert "another git worktree" in await review_of(stage, desk.task)
    assert desk.log(other) == ["Mine", "Begin"]


async def test_a_run_that_writes_until_its_sidecar_stops_it_runs_again_without_a_review(desk, stage):
    (settings := stage.directory / "settings.toml").write_text("drain_s = 0")
    await desk.begin("until [ -e ../go ]; do echo agent >> notes; done", None, "--config", settings)
    await wait_for(lambda: "agent" in (desk.files / "notes").read_text())
    await desk.seen.close()
    desk.sidecar.signal(signal.SIGTERM)
    await desk.sidecar.exited()
    stage.go()
    await stage.restart(desk.sidecar)
    await desk.completed()
    assert (desk.files / "notes").read_text() == "first\n"


@pytest.mark.parametrize("victim", ["agent", "sidecar"])
async def test_a_program_that_writes_until_it_is_killed_is_the_runs_own(desk, stage, victim):
    await desk.begin("until [ -e ../go ]; do echo agent >> notes; done", None, "--conversation-restore", "replay")
    await wait_for(lambda: "agent" in (desk.files / "notes").read_text())
    (stage.directory / "importing").touch()
    if victim == "agent":
        desk.kill_agent()
    else:
        await desk.kill_sidecar()
        desk.sidecar.start()
    await desk.sidecar.noted("start", 2)
    stage.go()
    (stage.directory / "importing").unlink()
    await stage.ready(desk.sidecar)
    await desk.completed()
    assert (desk.files / "notes").read_text() == "first\n"
