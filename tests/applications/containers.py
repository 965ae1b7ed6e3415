"""Serves an application with the README's compose lines, in a Docker engine that has no route out.

Its image is Debian's base. The container mounts this machine's programs and the application's installation.
"""

import shutil
import subprocess
import time
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import httpx

from sidecar.testing.processes import CARD_PATH, free_port
from tests.applications.application import INSTALLATIONS
from tests.container import engine
from tests.container.daemon import Docker
from tests.container.recipe import Project, compose_lines, with_settings
from tests.frameworks.catalog import NO_TELEMETRY
from tests.published.harness import TIMEOUT_S, Served

USER = "65534:65534"
POLL_S = 0.5
PROGRAMS = ("/usr", "/etc/alternatives")
PRIVILEGED = ("sudo", "doas", "newuidmap")
"""The base image lacks these, and the sidecar observes no command beside them. So they are hidden."""


@contextmanager
def docker_host():
    """Yields a running engine that has the base image and the sidecar's, which must have been built."""
    builder = engine.find()
    with closing(Docker()) as host:
        host.start()
        host.load(builder, engine.IMAGES["sidecar"], builder.base())
        host.run("tag", builder.base(), "my-agent")
        host.run("tag", engine.IMAGES["sidecar"], "dhp-sidecar")
        yield host


class Composed(Served):
    """An application and its sidecar in two containers. The directory gets the store and the log at the end."""

    def __init__(self, host, launch, directory, card):
        for name in ("home", "tmp"):
            (directory / name).mkdir(exist_ok=True)
        engine.run_command("chown", "-R", USER, str(directory))
        self.agent_port, self.home, self.log_file = free_port(), directory / "home", directory / "log"
        own = {"HOME": self.home, "TMPDIR": directory / "tmp", "LANG": "C.UTF-8"}
        variables = (NO_TELEMETRY | own | launch.env).items()
        (directory / "agent.env").write_text("".join(f"{name}='{self._text(text)}'\n" for name, text in variables))
        mounts = [*(f"{path}:{path}:ro" for path in (*PROGRAMS, INSTALLATIONS)), f"{directory}:{directory}"]
        mounts += [f"/dev/null:{path}:ro" for path in filter(None, map(shutil.which, PRIVILEGED))]
        lines = compose_lines().replace(
            '"dhp:/dhp:ro"', ", ".join(f'"{path}"' for path in ["dhp:/dhp:ro", *mounts])
        )
        command = [self._text(word).replace("$", "$$") for word in launch.command]
        settings = {
            "command": command,
            "working_dir": f"{directory}/project",
            "env_file": "agent.env",
            "user": USER,
        }
        (directory / "compose.yml").write_text(with_settings(lines, "agent", **settings))

        self._directory, self._stack = directory, ExitStack()
        self._project = Project(host, directory / "compose.yml", port := free_port())
        self._stack.enter_context(host.relaying(port, 8470))
        self._stack.callback(self._project.compose, "down", "-v", "-t", "0")
        self._project.compose("up", "-d")
        self._volume = Path(host.run("volume", "inspect", "--format={{.Mountpoint}}", "shop_journal").strip())
        self.store = self._store = f"sqlite:///{self._volume}/journal.db"
        self.url, self._card = self._project.url, card or CARD_PATH
        self.web = httpx.Client(trust_env=False, timeout=TIMEOUT_S, headers={"Host": "127.0.0.1:8470"})

    def _text(self, value):
        return str(value).replace("{port}", str(self.agent_port))

    def __exit__(self, *_):
        with self._stack:
            self.web.close()
            self.log_file.write_text(self.log())
            self._project.compose("kill")
            for file in filter(Path.is_file, self._volume.glob("journal.db*")):
                shutil.copy(file, self._directory)

    def family(self):
        return []

    def log(self):
        return "\n".join(sorted((self._project.logs("sidecar") + self._project.logs("agent")).splitlines()))

    def _succeeds(self, service, *command):
        words = ["docker", "exec", self._project.container(service), *command]
        return not subprocess.run(words, env=self._project.host.env, capture_output=True, check=False).returncode

    def has_card(self):
        """Returns whether the application itself serves its card."""
        headers = [f"{name}: {text}" for name, text in self.web.headers.items() if name != "host"]
        options = [word for header in headers for word in ("-H", header)]
        return self._succeeds("agent", "curl", "-sf", *options, f"http://127.0.0.1:{self.agent_port}{self._card}")

    def ready(self):
        """Waits until the application serves, and the sidecar has found it."""
        while not (self.web.is_closed or (self.has_card() and self._succeeds("sidecar", *engine.PROBE))):
            time.sleep(POLL_S)

    def kill_agent(self):
        self._project.compose("kill", "agent")

    def start(self):
        self._project.compose("start", "agent")
