"""Runs ``dhp-sidecar`` as an operator would: in a process of its own, without the developer's settings."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import signal
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from subprocess import DEVNULL
from tempfile import NamedTemporaryFile
from typing import NamedTuple

from sidecar.testing.processes import POLL_S, Running
from tests.integration.support import forking
from tests.integration.support.processes import ROOT


class Done(NamedTuple):
    status: int
    out: str
    err: str


def steps(page: str, heading: str) -> list[str]:
    """Returns the commands in the console blocks of one section of a page."""
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    section = re.split(r"^#+ ", text.partition(f"# {heading}\n")[2], flags=re.MULTILINE)[0]
    found = re.findall(r"^\$ (.+)$", section, re.MULTILINE)
    assert found, f"{page} has no commands under {heading}"
    return found


async def follow(lines: Iterable[str], cwd: Path, **variables: object) -> Done:
    """Runs a page's commands in a shell, and asserts that each succeeds."""
    program = f"{shlex.quote(sys.executable)} -m sidecar.cli"
    script = "\n".join(line.replace("dhp-sidecar", program, 1) for line in lines)
    process = await asyncio.create_subprocess_exec(
        "bash", "-ec", script, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE, cwd=cwd,
        env=_environment(**variables),
    )  # fmt: skip
    out, err = await process.communicate()
    done = Done(await process.wait(), out.decode(), err.decode())
    assert done.status == 0, done
    return done


async def command(*arguments: object, **variables: object) -> Done:
    """Runs one command, forked like a sidecar: a new interpreter would spend most of a second on imports."""
    return await run(forking.start, arguments, _environment(**variables))


async def run(start: Callable[..., Running], arguments: Iterable[object], env: dict[str, str]) -> Done:
    """Runs one command in a process that ``start`` makes, such as the ``popen`` of a fork server."""
    line = [sys.executable, "-m", "sidecar.cli", *map(str, arguments)]
    with NamedTemporaryFile("a+b") as out, NamedTemporaryFile("a+b") as err:
        process = start(line, stdin=DEVNULL, stdout=out, stderr=err, cwd=ROOT, env=env)
        try:
            while process.poll() is None:
                await asyncio.sleep(POLL_S)
        finally:
            if process.poll() is None:
                os.kill(process.pid, signal.SIGKILL)
                process.wait()
        return Done(process.returncode, *(Path(each.name).read_bytes().decode() for each in (out, err)))


def _environment(**variables: object) -> dict[str, str]:
    env = {name: value for name, value in os.environ.items() if not name.startswith("DHP_")}
    return env | {name: str(value) for name, value in variables.items()} | {"PYTHONPATH": str(ROOT)}
