"""An agent whose tasks are programs, with a directory, a home and an installed library of its own."""

import sys
from textwrap import dedent

import pytest

from bridge.protection import Protection
from tests.integration.commands.conftest import bench  # noqa: F401
from tests.integration.local.conftest import AGENT, Local
from tests.integration.local.test_protection import NODE, counter  # noqa: F401

TRACER = """
import os, subprocess
def traced(process, *args, begin=subprocess.Popen.__init__, **options):
    ids = dict.fromkeys(("_DD_ROOT_PY_SESSION_ID", "SUBPROCESS_SENTRY_TRACE"), str(os.getpid()))
    begin(process, *args, **options | {"env": os.environ | ids})
subprocess.Popen.__init__ = traced
"""
"""What ddtrace and Sentry do to ``subprocess``."""
LIBRARIES = {
    "site-packages/tracer.py": TRACER,
    "site-packages/namer.py": "import uuid\ndef new(): return uuid.uuid4().hex",
    "site-packages/acme.py": "def save(path, mode='w'):\n    with open(path, mode) as file: file.write('x')",
    "node_modules/acme/index.js": "exports.save = (to, flag) => require('fs').writeFileSync(to, 'x', { flag })\n"
    "exports.name = () => require('crypto').randomUUID()",
}
NATIVE = """
    import ctypes, socket, struct
    libc = ctypes.CDLL(None)
    def native_append(path, data=b"row\\n"):
        file = libc.open(path.encode(), os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        libc.write(file, data, len(data))
        libc.close(file)
    def native_connect(port):
        address = struct.pack("=H", socket.AF_INET) + struct.pack("!H4B8x", port, 127, 0, 0, 1)
        assert libc.connect(connection := libc.socket(socket.AF_INET, socket.SOCK_STREAM, 0), address, 16) == 0
        return connection
"""


class Gated(Local):
    def __init__(self, stage):
        super().__init__(stage)
        self.files, self.home = stage.directory / "app", stage.directory / "home"
        for each in (".cache/acme", ".acme", ".notes"):
            (self.home / each).mkdir(parents=True)
        for name, text in LIBRARIES.items():
            (self.files / name).parent.mkdir(parents=True, exist_ok=True)
            (self.files / name).write_text(text)

    def agent(self, language="python", at_start="", name=""):
        """Returns the command of an agent that runs some code before it serves."""
        if language == "node":
            program, text = "node", f"{dedent(at_start)}\n{NODE[1].read_text()}"
        else:
            start = f"import os, sys; sys.path.append('site-packages'); import acme\n{dedent(NATIVE)}"
            program, text = sys.executable, f"{start}\n{dedent(at_start)}\n{AGENT[1].read_text()}"
        (script := self.files / (name or "agent")).write_text(text)
        return ["env", "-C", self.files, f"HOME={self.home}", program, script]

    async def protection(self, seen):
        return Protection.of(await self.stage.handoff(seen.task_id))

    async def judged(self, code):
        """Runs a task, and returns its verdict with the rules of its uses."""
        seen = self.send(code)
        assert await self.result(seen) == "None"
        found = await self.protection(seen)
        rules = {rule.name for _, rule in found.exemptions} - {"bytecode", "cleanup"}
        return found.verdict, rules | {"unrecorded"} if found.uses else rules

    async def restart_agent(self):
        await self.kill_agent()
        await self.sidecar.noted("start", 2)
        await self.stage.ready()


@pytest.fixture
def gated(stage, monkeypatch):
    monkeypatch.setenv("HOME", str((found := Gated(stage)).home))
    return found
