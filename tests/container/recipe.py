"""The README's compose lines in an engine of the tests' own, and a client for them."""

import asyncio
import json
import re
import signal
import subprocess
import time
from contextlib import contextmanager, suppress

import httpx

from bridge.a2a.protocol.extension import REVIEW, URI
from sidecar.testing.processes import free_port, wait_for
from tests.container.engine import IMAGES, ROOT, run_command

HEADERS = {"A2A-Version": "1.0", "A2A-Extensions": URI}  # so that a message may be repeated
TURN_S, STEP_S = 240, 2.0


def compose_lines(page="README.md"):
    return re.search(r"```yaml\n(services:\n.*?)```", (ROOT / page).read_text(), re.DOTALL)[1]


def with_settings(text, service, **settings):
    """Adds settings to a service, which may be a new one."""
    head = f"\n  {service}:\n"
    text = text if head in text else text.replace("services:\n", f"services:{head}")
    return text.replace(
        head, head + "".join(f"    {name}: {json.dumps(value)}\n" for name, value in settings.items())
    )


def report(*texts):
    print(*texts, sep="\n", flush=True)  # noqa: T201 - shown with -s, or after a failure


class Project:
    """The lines' services.

    Attributes:
        url: the published port. It is on the engine's loopback, and a relay there joins it to this machine.
    """

    def __init__(self, host, file, port):
        self.host, self._file, self.url = host, file, f"http://{host.address}:{port}"

    def compose(self, *words):
        return run_command(
            *self.host.compose, "-p", "shop", "-f", str(self._file), *words, timeout_s=180, **self.host.env
        )

    def container(self, service):
        label = f"--filter=label=com.docker.compose.service={service}"
        return self.host.run("ps", "--all", "--quiet", "--no-trunc", label).strip()

    def inspect(self, service):
        return json.loads(self.host.run("inspect", self.container(service)))[0]

    def run_in(self, service, *command):
        return self.host.run("exec", self.container(service), *command)

    def sidecar(self, *words):
        return self.run_in("sidecar", "dhp-sidecar", *words)

    def logs(self, service):
        command = [self.host.cli, "logs", "--timestamps", self.container(service)]
        done = subprocess.run(command, env=self.host.env, capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    def strike(self, fault, order=()):
        """Restarts a service, all of them, or the engine, which then starts two services in ``order``."""
        host, containers = self.host, [*map(self.container, order)]
        if fault == "power cut":
            host.cut_power()
        elif fault == "daemon killed":
            host.stop(signal.SIGKILL)
            time.sleep(2 * STEP_S)  # the containers work on without its name server
        elif fault == "daemon":
            host.stop()
        else:
            self.compose("restart", *fault.split())
            return
        host.start(containers)
        started = [self.inspect(service)["State"]["StartedAt"] for service in order]
        assert started == sorted(started)

    async def call(self, method, **params):
        """Repeats a request until it is answered, as a client does whose connection breaks."""
        request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}

        async def answer():
            async with self.client() as web:
                with suppress(httpx.TransportError, ValueError):
                    if result := (await web.post("/a2a", json=request)).json().get("result"):
                        return result
            await asyncio.sleep(1)
            return None

        return await wait_for(answer, TURN_S, f"{method} {params}")

    def client(self):
        headers = HEADERS | {"Host": "127.0.0.1:8470"}
        return httpx.AsyncClient(base_url=self.url, trust_env=False, timeout=20, headers=headers)

    async def send(self, text, context):
        message = {"messageId": text, "contextId": context, "role": "ROLE_USER", "parts": [{"text": text}]}
        return (await self.call("SendMessage", message=message, configuration={"returnImmediately": True}))["task"]

    async def outcome(self, task):
        """Returns the task when it has ended or waits for a review."""
        async with asyncio.timeout(TURN_S):
            while is_working(found := await self.call("GetTask", id=task["id"])):
                await asyncio.sleep(0.5)
        return found


def is_working(task):
    is_open = task["status"]["state"] in ("TASK_STATE_SUBMITTED", "TASK_STATE_WORKING")
    return is_open and not task.get("metadata", {}).get(REVIEW, {}).get("waiting")


def text_of(task):
    return "".join(part["text"] for each in task.get("artifacts", ()) for part in each["parts"])


@contextmanager
def project_of(host, directory, image, env, lines, first=()):
    """Yields the ``Project`` of some lines. The services in ``first`` start before the others."""
    text = lines.replace("image: dhp-sidecar", f"image: {IMAGES['sidecar']}")
    (directory / "agent.env").write_text("".join(f"{name}='{value}'\n" for name, value in env.items()))
    (directory / "compose.yml").write_text(text.replace("my-agent", f"{image}\n    env_file: agent.env"))
    project = Project(host, directory / "compose.yml", port := free_port())
    try:
        with host.relaying(port, 8470):
            for service in first:
                project.compose("up", "-d", service)
            project.compose("up", "-d")
            yield project
    finally:
        for service in ("sidecar", "agent"):
            (directory / f"{service}.log").write_text(logs := project.logs(service))
            report(f"== {service}", logs[-5000:])
        report(host.run("ps", "--all"), host.log.read_text()[-1000:])
        project.compose("down", "-v", "-t", "0")
