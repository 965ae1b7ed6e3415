"""An unmodified coding agent is killed at random points. ``WORKSPACE_KILLS=20`` makes 20 tasks of each test."""

from __future__ import annotations

import asyncio
import os
import random
import shutil
import signal
import subprocess
import sys
import threading
from pathlib import Path

import psutil
import pytest

from examples.demo.coding_model import STEPS, CodingModel, create_repository, git
from sidecar.testing.processes import SidecarProcess, free_port, wait_for

KILLS = int(os.environ.get("WORKSPACE_KILLS", "1"))
CALL_S = 0.1

pytestmark = [
    pytest.mark.skipif(shutil.which("git") is None, reason="the agent needs git"),
    pytest.mark.timeout(120 + 60 * KILLS),
]


@pytest.fixture
def model():
    with CodingModel(("127.0.0.1", 0), CALL_S) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


def working_tree(directory: Path) -> dict:
    paths = (each for each in directory.rglob("*") if ".git" not in each.parts)
    return {
        each.relative_to(directory): (each.stat().st_mode, each.is_file() and each.read_text()) for each in paths
    }


@pytest.fixture
def clean_run(tmp_path) -> dict:
    """The working tree after the model's steps, without agent or sidecar."""
    create_repository(directory := tmp_path / "clean")
    for _, tool, arguments in STEPS:
        if tool == "append":
            with (directory / arguments["path"]).open("a") as file:
                file.write(arguments["text"])
        elif tool:
            subprocess.run(arguments["command"], shell=True, cwd=directory, check=True, capture_output=True)
    return working_tree(directory)


class Host(SidecarProcess):
    """``dhp-sidecar run --workspace DIR/{context} -- coder``, with a directory and a state of its own."""

    def __init__(self, stage, model, name, **options):
        self.files = stage.directory / name / "files"
        template, port = f"{self.files}/{{context}}", free_port()
        settings = {
            "name": name, "port": free_port(), "control_port": free_port(), "grpc_port": 0, "record_port": 0,
            "store": stage.store_url, "workspace": template, "agent": f"http://127.0.0.1:{port}", **options,
        }  # fmt: skip
        env = {
            "XDG_STATE_HOME": str(stage.directory / name / "state"),
            "OPENAI_BASE_URL": f"http://127.0.0.1:{model.server_port}/v1",
        }
        agent = [sys.executable, "-m", "examples.coder", "--port", str(port), "--directory", template]
        settings = {key: str(value) for key, value in settings.items()}
        super().__init__(name, settings, stage.directory, "/a2a", env=env, command=agent)
        stage.processes.append(self)
        stage.ready_s = 120  # two interpreters start cold

    def kill_agent(self) -> None:
        for each in psutil.Process(self.pid).children(recursive=True):
            if (
                each.ppid() != self.pid
                and each.status() != psutil.STATUS_ZOMBIE
                and "--directory" in each.cmdline()
            ):
                each.send_signal(signal.SIGKILL)
                return


async def interrupt_task(stage, model, owner: Host, number: int):
    """Begins a task, and returns its context and stream at a random point of its run."""
    seed = int(os.environ.get("WORKSPACE_SEED", "1")) + number
    step, delay_s = random.Random(seed).randrange(1, len(STEPS) - 1), random.Random(-seed).uniform(0, 1.5 * CALL_S)
    sys.stderr.write(f"seed {seed}: kill {delay_s:.3f} s after model call {step + 1} has begun\n")
    model.calls.clear()
    create_repository(owner.files / (context := f"task-{number}"))
    seen = stage.send(owner, "Add two functions.", contextId=context)
    await wait_for(lambda: model.calls[step] and seen.task_id, 120)
    await asyncio.sleep(delay_s)
    return context, seen


def check(directory: Path, model, clean_run: dict, *, paid_twice: int) -> None:
    assert working_tree(directory) == clean_run
    assert git(directory, "log", "--format=%s").splitlines() == ["Add add and mul", "Begin"]
    assert git(directory, "status", "--short") == ""
    git(directory, "fsck", "--strict")
    assert len(STEPS) <= model.calls.total() <= len(STEPS) + paid_twice, model.calls


@pytest.mark.matrix
async def test_an_agent_that_is_killed_on_one_host_finishes_with_the_clean_runs_files(stage, model, clean_run):
    host = Host(stage, model, "a")
    for number in range(KILLS):
        await stage.ready(host)
        context, seen = await interrupt_task(stage, model, host, number)
        host.kill_agent()
        await seen.ended(120)
        assert seen.completed
        check(host.files / context, model, clean_run, paid_twice=0)  # the sidecar finishes the call in flight
    await stage.verify()


async def lose_hosts(stage, model, clean_run: dict, hosts: list[Host]) -> None:
    """Kills a task's host and deletes its files, as often as ``KILLS`` says. The host then returns empty."""
    for number in range(KILLS):
        await stage.ready(*hosts)
        lost, *others = hosts = [*hosts[1:], hosts[0]]
        context, seen = await interrupt_task(stage, model, lost, number)
        processes = psutil.Process(lost.pid).children(recursive=True)
        lost.kill()
        await asyncio.to_thread(psutil.wait_procs, processes, 1)
        shutil.rmtree(lost.files.parent, ignore_errors=True)

        async def has_completed(at=others[0], task=seen.task_id):
            return (await stage.task(at, task)).get("status", {}).get("state") == "TASK_STATE_COMPLETED"

        await wait_for(has_completed, 120)
        if seen.state != "TASK_STATE_COMPLETED":
            [directory] = [each.files / context for each in others if (each.files / context / ".git").exists()]
            check(directory, model, clean_run, paid_twice=1)
        if number + 1 < KILLS:
            lost.start()


@pytest.mark.matrix
async def test_a_standby_on_postgres_finishes_in_an_empty_directory(stage, model, clean_run, postgres_url):
    stage.store_url = postgres_url
    (key := stage.directory / "key").write_text("k" * 48)
    hosts = [Host(stage, model, name, secret_key_file=key) for name in "ab"]
    await lose_hosts(stage, model, clean_run, hosts)
    await stage.verify()


async def test_a_peer_in_a_cluster_finishes_in_an_empty_directory(stage, model, clean_run):
    ports = {name: free_port() for name in "abc"}
    shared = {"peers": ",".join(f"http://127.0.0.1:{port}" for port in ports.values()), "cluster_secret": "s" * 48}
    hosts = [
        Host(stage, model, name, store=stage.directory / f"{name}.db", peer_port=port, **shared)
        for name, port in ports.items()
    ]
    await lose_hosts(stage, model, clean_run, hosts)
