"""The process classes of ``sidecar.testing``, set to use the fork server and run in the repository root."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path

from sidecar.testing import processes
from sidecar.testing.processes import Process, SidecarProcess, wait_for
from sidecar.testing.recording import Json
from tests.integration.support.forking import start

__all__ = ["DEADLINE_S", "ROOT", "AgentProcess", "Json", "Process", "SidecarProcess", "wait_for"]

ROOT = Path(__file__).resolve().parents[3]
DEADLINE_S = processes.DEADLINE_S
Process.popen = staticmethod(start)
Process.cwd = ROOT


class AgentProcess(processes.AgentProcess):
    """An agent of these tests, which writes down what it does."""

    def __init__(
        self, name: str, port: int, command: Sequence[str], directory: Path, rpc_path: str = "",
        env: Mapping[str, str] | None = None,
    ) -> None:  # fmt: skip
        self._journal = directory / f"{name}.jsonl"
        self._lines: dict[str, list[Json]] = {}
        self._read_to = 0
        super().__init__(name, port, command, directory, rpc_path, env)

    def skip_journal(self) -> None:
        """Makes ``journal`` leave out the lines written so far."""
        self.journal()
        self._lines.clear()

    def journal(self, event: str = "exec") -> list[Json]:
        """Its ``--exec-log`` over all its lives: ``arrived``, ``exec``, ``done`` or ``cancel`` lines.

        Reads only new lines, so that polling does not take a core from the processes under test.
        """
        if self._journal.exists():
            with self._journal.open("rb") as file:
                file.seek(self._read_to)
                new = file.read()
            whole = new[: new.rfind(b"\n") + 1]  # it may be writing a line just now
            self._read_to += len(whole)
            for line in map(json.loads, whole.splitlines()):
                self._lines.setdefault(line["event"], []).append(line)
        return [*self._lines.get(event, ())]
