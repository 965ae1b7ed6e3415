"""An agent with its sidecar in each shape: under ``run --``, under ``exec --attach``, and as a pod."""

import os
import secrets
import signal
import subprocess
import sys
from contextlib import suppress

import httpx
import psutil

from sidecar.testing.processes import free_port
from tests.container.engine import COMMAND_S, IMAGES, run_command
from tests.container.walk import until
from tests.integration.support.processes import Process, wait_for

CLI = [sys.executable, "-m", "sidecar.cli"]
# Beside sudo, an ordinary user's commands are observed only if they cannot gain privileges.
NO_NEW_PRIVILEGES = ["setpriv", "--no-new-privs"] if os.geteuid() else []
RESTRICTED = ("--cap-drop", "ALL")
READY_S = 90


async def get(url):
    async with httpx.AsyncClient(trust_env=False) as web:
        return await web.get(url)


async def until_ready(*processes):
    """Waits for the first process's probe, while all of them live."""

    async def is_ready():
        for each in processes:
            assert each.alive, f"{each.name} has ended: {each.lines()[-5:]}"
        return (await get(processes[0].probe)).is_success

    await wait_for(is_ready, READY_S, f"{processes[0].name} is ready")


class Container(Process):
    """A container with a read-only root, by default in this machine's network, where the ``World`` listens."""

    def __init__(self, engine, name, arguments, env, directory, probe=""):
        self._cli = engine.cli
        self.cwd = directory  # podman leaves a file there after an OOM kill
        options = ["--read-only", "--security-opt", "no-new-privileges", "--no-healthcheck"]
        options += [] if "--network=bridge" in arguments else ["--network=host"]
        options += ["--read-only-tmpfs=false"] if engine.cli == "podman" else []
        options += [f"--env={key}={value}" for key, value in env.items()]
        run_command(self._cli, "create", "--name", name, *options, *arguments)
        super().__init__(name, [self._cli, "start", "--attach", name], {}, directory, probe)

    def signal(self, number):
        if self.alive:
            self._try("kill", "--signal", str(int(number)), self.name)

    def run(self, *command):
        """``docker exec``. Returns the exit status and the output."""
        return self._try("exec", self.name, *command)

    def remove(self):
        until(
            lambda: self.signal(signal.SIGKILL) or not self.alive, COMMAND_S, "it has ended"
        )  # it may be starting
        run_command(self._cli, "rm", "--force", "--volumes", self.name)

    def _try(self, *words):
        done = subprocess.run([self._cli, *words], capture_output=True, text=True, timeout=COMMAND_S, check=False)
        return done.returncode, done.stdout + done.stderr


class Pair:
    """A sidecar and its agent, with a name, ports and files of their own.

    Attributes:
        parts: the sidecar's process or container, and then the agent's if it runs apart.
    """

    def __init__(self, agent, world, directory, options=()):
        self.name, self.parts = f"dhp-pair-{secrets.token_hex(4)}", []
        self._agent, self._directory = agent, directory
        port, self.control_port, agent_port = free_port(), free_port(), free_port()
        self.url, self.agent_url = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{agent_port}"
        self.control = f"http://127.0.0.1:{self.control_port}"
        self._probe, self._env = f"{self.control}/readyz", world.env | {"PORT": str(agent_port)}
        self._state = {"XDG_STATE_HOME": str(directory / self.name), "XDG_RUNTIME_DIR": str(directory)}
        self._state["HOME"] = str(directory)  # a bash that Node starts would run the developer's .bashrc
        self.options = [
            f"--name={self.name}", "--host=127.0.0.1", f"--port={port}", f"--control-port={self.control_port}",
            f"--record-port={free_port()}", "--grpc-port=0", *options,
        ]  # fmt: skip

    async def start(self):
        """Starts the parts that do not run, and waits until the agent is served."""
        for each in self.parts:
            if not each.alive:
                each.start()
        if not self.parts:
            await self._create()
        await until_ready(*self.parts)
        await wait_for(self.about, READY_S)  # the sidecar may not have seen a kill yet

    async def about(self):
        return (await get(f"{self.agent_url}/about")).json()

    async def kill_agent(self):
        os.kill((await self.about())["pid"], signal.SIGKILL)

    def kill(self, parts):
        """Kills some parts with all of their processes, as a service manager does."""
        for part in (each for each in parts if each.alive):
            family = psutil.Process(part.pid).children(recursive=True)
            part.kill()
            for each in family:
                with suppress(psutil.NoSuchProcess):
                    each.kill()

    def close(self):
        self.kill(self.parts)

    def _spawn(self, role, words, env):
        command, name = [*NO_NEW_PRIVILEGES, *CLI, *words], f"{self.name}-{role}"
        self.parts.append(Process(name, command, self._state | env, self._directory, self._probe))


class RunPair(Pair):
    async def _create(self):
        self._spawn("sidecar", ["run", *self.options, "--", *self._agent.command], self._env | self._agent.env)


class ExecPair(Pair):
    async def _create(self):
        attach = f"--attach={self._directory / self.name / 'attach'}"
        self._spawn("sidecar", ["run", attach, *self.options], {})
        self._spawn("agent", ["exec", attach, "--", *self._agent.command], self._env | self._agent.env)


class ContainerPair(Pair):
    def __init__(self, engine, *arguments):
        super().__init__(*arguments)
        self._engine, self.image = engine, self._agent.image(engine)
        self.agent_env = self._env | {"LD_PRELOAD": "/dhp/attach.so"}

    async def _create(self):
        await self.create_sidecar()
        self.create_agent([*RESTRICTED, "--memory=400m", "--memory-swap=400m"])

    async def create_sidecar(self, options=()):
        mounts = [*options, "--tmpfs", "/tmp:mode=1777", "-v", f"{self.name}:/dhp"]
        for name, _, file in (option.partition("=") for option in self.options):
            mounts += ["-v", f"{file}:{file}:ro"] if name == "--secret-key-file" else []
        self._add("sidecar", [*RESTRICTED, *mounts, IMAGES["sidecar"], "run", "--attach=/dhp", *self.options], {})
        await wait_for(lambda: get(self._probe), READY_S, "the sidecar has started")

    def create_agent(self, options, command=()):
        """Starts the agent's container, in place of an earlier one, and returns it."""
        if self.parts[1:]:
            self.parts.pop().remove()
        arguments = [*options, "-v", f"{self.name}:/dhp:ro", self.image, *command]
        self._add("agent", arguments, self.agent_env)
        return self.parts[-1]

    async def kill_agent(self):
        about = await self.about()
        command = [f"--user={about['uid']}", self.parts[-1].name, "bash", "-c", f"kill -9 {about['pid']}"]
        run_command(self._engine.cli, "exec", *command)

    def kill(self, parts):
        for each in parts:
            each.kill()

    def close(self):
        if self.parts:
            while self.parts:
                self.parts.pop().remove()
            run_command(self._engine.cli, "volume", "rm", self.name)

    def _add(self, role, arguments, env):
        name = f"{self.name}-{role}"
        self.parts.append(Container(self._engine, name, arguments, env, self._directory, self._probe))
