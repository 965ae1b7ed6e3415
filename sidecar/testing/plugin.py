"""The pytest plugin ``dhp_sidecar``, which provides two fixtures.

It adds no options, markers or hooks and imports only pytest, so installing the package cannot break or slow down
an unrelated test suite.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from sidecar.testing.stage import Stage

# Give the assertions in these modules pytest's detailed failure messages.
pytest.register_assert_rewrite(*(f"sidecar.testing.{each}" for each in ("processes", "recording", "stage")))


@pytest.fixture
def dhp_stage(tmp_path: Path) -> Iterator[Stage]:
    """Provides a ``sidecar.testing.Stage``: agents and sidecars on one store. Enter it with ``async with``.

    Every process started on it is killed when the test ends, whatever the outcome.
    """
    from sidecar.testing.stage import Stage  # noqa: PLC0415 - only for tests that use the fixture

    directory = tmp_path / "dhp-stage"
    directory.mkdir()
    stage = Stage(directory)
    try:
        yield stage
    finally:
        stage.end()


@pytest.fixture
def dhp_replay() -> Callable[..., None]:
    """Provides ``dhp_replay(FILE..., command=[...])``, which runs ``dhp-sidecar test`` and fails with its diff.

    ``options`` are further arguments of that command, and ``cwd`` is the directory that the agent gets a copy of.
    With ``kill=True``, it runs ``test --kill`` and fails if a kill costs something.
    Local tools that are not recorded do run.
    """

    def replay(
        *files: str | Path, command: Sequence[str | Path], options: Sequence[str] = (), cwd: Path | None = None,
        kill: bool = False,
    ) -> None:  # fmt: skip
        if isinstance(command, str):
            raise TypeError("command must be a list, such as ['python', 'agent.py']")
        arguments = [*["--kill"] * kill, *options, *(Path(each).absolute() for each in files), "--", *command]
        done = subprocess.run(  # noqa: S603 - the test's own command
            [sys.executable, "-P", "-m", "sidecar.cli", "test", *map(str, arguments)], cwd=cwd,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace", check=False,
        )  # fmt: skip
        if done.returncode:
            pytest.fail(done.stdout, pytrace=False)
        sys.stdout.write(done.stdout)

    return replay
