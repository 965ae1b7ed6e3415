"""Backups of one host, by the manual's steps: complete, verified, and with fences that never go back."""

from __future__ import annotations

import json
import shutil
import sqlite3
import zipfile
from contextlib import closing
from pathlib import Path

import pytest

from bridge.consensus.quorum import Refusal, Refused
from bridge.journal import Fence, Kind, tip_of
from bridge.lifecycle.work import task_of_work
from sidecar import worker as dhp
from sidecar.base.records import TaskOrder
from sidecar.cli import main
from sidecar.worker.handoffs.admin import carry_out
from tests.contract.support.journals import at, events
from tests.integration.support.commands import follow, steps
from tests.integration.support.stage import Stage, message, wait_for
from tests.integration.support.webhook import receiving
from tests.integration.takeover.test_agent_crash import whole

PAGE = "reference/backup.md"


@pytest.mark.matrix
async def test_running_tasks_and_their_webhooks_go_on_after_a_restore(stage: Stage, tmp_path: Path) -> None:
    async with receiving() as hook:
        agent = stage.agent("steady", "--push")
        sidecar = stage.sidecar(agent, push__allow="127.0.0.1")
        await stage.ready()
        finished = (await stage.rpc(sidecar, "SendMessage", message("steps=2 pace=0")))["task"]
        seen = stage.send(sidecar, "steps=8 pace=0 hold=5")
        await wait_for(lambda: seen.text == whole(4))
        config = {"taskId": seen.task_id, "url": hook.url, "token": "a-webhooks-secret"}
        assert "error" not in await stage.rpc(sidecar, "CreateTaskPushNotificationConfig", config)
        done = await follow(steps(PAGE, "Back up"), tmp_path, DHP_SIDECAR_STORE=stage.store_url)
        assert f"from {stage.store}-key (4 encrypted values)" in done.out  # a webhook, and the clients' requests

        sidecar.kill()
        await stage.restart(sidecar)  # an owner from after the backup

        async def later_fence() -> Fence | None:
            fence = (await stage.journal(seen.task_id))[-1].fence
            return fence if fence.n > 1 else None

        later = await wait_for(later_fence)
        sidecar.kill()
        agent.kill()
        lost, stage.store = stage.store, tmp_path / "new" / "journal.db"
        restore, verify = steps(PAGE, "Restore one host")
        done = await follow([restore, verify], tmp_path, DHP_SIDECAR_STORE=stage.store_url)
        assert f"from {lost}-key" in done.out
        shutil.copy(f"{lost}-key", f"{stage.store}-key")

        stage.go()
        agent.start()
        restored = stage.sidecar(agent, "restored", push__allow="127.0.0.1")
        await wait_for(lambda: "completed" in [post.says for post in hook.posts])
        assert hook.posts[-1].headers["X-A2A-Notification-Token"] == "a-webhooks-secret"
    await stage.ready(restored)
    assert await stage.task(restored, finished["id"]) == finished
    (artifact,) = (await stage.task(restored, seen.task_id))["artifacts"]
    assert "".join(part["text"] for part in artifact["parts"]) == whole(8)
    claims = [entry.fence for entry in await stage.journal(seen.task_id) if entry.kind is Kind.CLAIMED]
    assert claims[0] < later < claims[1]
    await stage.verify()


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    """The backup of a store with two running handoffs, whose ids are in ``ids.json``."""
    with dhp.Store(tmp_path / "old") as store:
        ids = [dhp.dispatch(store, task_kind="count", inputs={"n": n}, output_schema={}) for n in range(2)]
        for each in ids:
            dhp.claim(store, each, worker_id="w1").checkpoint({"at": 7})
        (tmp_path / "ids.json").write_text(json.dumps(ids))
        assert run("backup", tmp_path / "a.backup", tmp_path / "old" / "handoffs.db") == 0
    return tmp_path / "a.backup"


def run(command: str, file: Path, store: Path | str, *more: str) -> int:
    url = store if isinstance(store, str) else f"sqlite:///{store}"
    return main([command, str(file), "--store", url, *more])


def check_workers_go_on(url: str, directory: Path) -> None:
    first, second = json.loads((directory / "ids.json").read_text())
    with dhp.Store(url) as store:
        task = task_of_work(first)
        last = store.voter.read(task)[-1]
        for fence in (last.fence, Fence(last.fence.n + 500, "later")):
            answer = store.voter.append(at(task, tip_of(task, [last]), fence, events(1)))
            assert isinstance(answer, Refused)
            assert answer.reason is Refusal.FENCED
        with dhp.recover(store, first, worker_id="w2") as work:
            assert work.last_checkpoint == {"at": 7}
            work.complete({})
        assert carry_out(store, TaskOrder("fail", task_of_work(second), "ann", why="no"))["state"] == "failed"
    assert main(["verify", "--store", url]) == 0


def test_workers_and_operators_go_on_and_no_former_owner_can_write(backup: Path, tmp_path: Path) -> None:
    store = tmp_path / "old" / "handoffs.db"
    assert run("restore", backup, store) == 2  # it exists
    with dhp.Store(store):
        assert run("restore", backup, store, "--force") == 3  # it is in use
    assert run("restore", backup, store, "--force") == 0
    check_workers_go_on(f"sqlite:///{store}", tmp_path)


def test_a_damaged_file_is_refused_before_anything_changes(backup: Path, tmp_path: Path) -> None:
    store, good = tmp_path / "old" / "handoffs.db", backup.read_bytes()
    middle, before = len(good) // 2, store.read_bytes()
    database = zipfile.ZipFile(backup).extract("journal.db", tmp_path / "altered")
    with closing(sqlite3.connect(database)) as connection, connection:
        connection.execute("UPDATE entries SET body = CAST('{}' AS BLOB) WHERE kind = 'step'")
    altered = Path(database).read_bytes()
    flipped = good[:middle] + bytes([good[middle] ^ 1]) + good[middle + 1 :]
    for content in (b"", b"hello", good[:middle], good[:-1], flipped, altered, altered[:10_000], altered[:20]):
        backup.write_bytes(content)
        assert run("restore", backup, store, "--force") == 3
        assert run("restore", backup, store, "--check") == 3
        assert store.read_bytes() == before
    assert not list(store.parent.glob(".*"))
