"""An agent's task is forked, and is then a test. Its prompt has the time, its invoice a new reference."""

import asyncio
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from sidecar.testing.processes import free_port, wait_for
from sidecar.testing.stage import Stage
from tests.frameworks import wire
from tests.frameworks.catalog import LAUNCHED, ON_DEMAND, frameworks
from tests.frameworks.fake_model import REPORT, TOOLS
from tests.frameworks.launched import Launched, command_of, variables_of


@pytest.mark.matrix
@frameworks(*(() if ON_DEMAND else ("node",)), among=[each for each in LAUNCHED if not each.base_path])
async def test_a_fork_and_a_test_pay_nothing(framework, model, tmp_path):
    env, directory = variables_of(model.url, tmp_path), tmp_path / "ci"

    async def command(*arguments):
        program = Path(sys.executable).with_name("dhp-sidecar")
        done = await asyncio.to_thread(
            subprocess.run, [program, *arguments], env=env, cwd=directory, capture_output=True, text=True
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    directory.mkdir()
    del env["OPENAI_API_KEY"]
    async with Stage(tmp_path) as stage:
        with closing(Launched(framework, model, stage)) as launched:
            await launched.ready()
            model.reset()
            await wire.converse(launched.url, framework.version, "stream", f"my name is Ada, {REPORT}")
            [task] = await stage.task_ids()
            fork = (await command("fork", task, "--control-port", launched.control.rpartition(":")[2])).strip()

            async def has_ended():
                return {*await stage.kinds(fork)} & {"completed", "failed", "review"}

            assert await wait_for(has_ended, wire.TIMEOUT_S) == {"completed"}
            (directory / "task.jsonl").write_text(await command("export", task))
    agent = command_of(framework, free_port(), directory)
    assert f"{len(TOOLS) + 1} calls, the same result" in await command("test", "task.jsonl", "--", *agent)
    assert (len(model.calls), len(model.invoices)) == (len(TOOLS), 1)
