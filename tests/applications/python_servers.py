"""Agent servers in Python, each with the configuration that its manual asks of a user."""

import socket
import subprocess
import time
from contextlib import contextmanager
from urllib.parse import urlsplit

from sidecar.testing.processes import free_port
from tests.applications.application import TOKEN, Application, Launch, variables, write_json

ADDRESS = ("--host", "127.0.0.1", "--port", "{port}")


class VeAdk(Application):
    """Volcengine's agent kit, which builds on Google's ADK. Keeps sessions in SQLite, and tasks in memory."""

    name = "veadk"
    package = "veadk-python"
    protocol = "0.3"
    streams = False
    start_timeout_s = 120

    def configure(self, programs, directory, world):
        env = {
            "MODEL_AGENT_PROVIDER": "openai",
            "MODEL_AGENT_NAME": "gpt-4o",
            "MODEL_AGENT_API_BASE": f"{world.provider.url}/v1",
            "MODEL_AGENT_API_KEY": "fake",
            "PUBLIC_URL": "http://127.0.0.1:{port}",
            "SHOP": world.shop.url,
        }
        return Launch([programs / "uvicorn", "clerk:app", *ADDRESS], env)


class AgentScopeRuntime(Application):
    """Loads a session from Redis before each turn, and saves it afterwards. It answers with a message."""

    name = "agentscope_runtime"
    package = "agentscope-runtime"
    rpc = "/a2a"
    protocol = "0.3"
    streams = False

    def configure(self, programs, directory, world):
        redis = world.add(_redis(urlsplit(world.shop.url).hostname, directory))
        env = {"PORT": "{port}", "REDIS_URL": redis, "SHOP": world.shop.url}
        return Launch([programs / "python", "clerk.py"], env | variables(world, "OPENAI"))


class AWorld(Application):
    """Runs model calls and tools as messages on an event bus. A task does not get the earlier turns."""

    name = package = "aworld"
    protocol = "0.3"
    streams = False

    def configure(self, programs, directory, world):
        env = {"PORT": "{port}", "SHOP": world.shop.url}
        return Launch([programs / "python", "clerk.py"], env | variables(world, "OPENAI"))


class Gentleman(Application):
    """Serves Pydantic AI agents that are declared in YAML. It keeps no history."""

    name = "gentleman"
    package = "gentleman-agents"
    python = "3.14"
    rpc = "/a2a/clerk"
    card = "/a2a/clerk/.well-known/agent-card.json"

    def configure(self, programs, directory, world):
        agent = {
            "model": "anthropic:claude-sonnet-4-5",
            "description": "Processes orders.",
            "instructions": "You process orders.",
            "routing": {"visibility": "public"},
        }
        clerk = directory / "project" / "agents" / "clerk"
        write_json(clerk / "agent.yaml", agent)
        write_json(clerk / "mcp_config.json", {"mcpServers": {"shop": {"url": f"{world.shop.url}/mcp"}}})
        env = {"GENTLEMAN_APP_ORIGIN": "http://127.0.0.1:{port}", **variables(world, "ANTHROPIC")}
        return Launch([programs / "uvicorn", "gentleman:app", *ADDRESS], env)  # its image's command


@contextmanager
def _redis(host, directory):
    """Yields the URL of a new server, which outlives a kill of the application."""
    port = free_port()
    command = ["redis-server", "--bind", host, "--port", str(port), "--requirepass", TOKEN, "--save", ""]
    with subprocess.Popen([*command, "--logfile", "redis.log"], cwd=directory) as server:
        try:
            while not _is_listening(host, port):
                assert server.poll() is None, f"Redis did not start; see {directory}/redis.log"
                time.sleep(0.05)
            yield f"redis://:{TOKEN}@{host}:{port}"
        finally:
            server.kill()


def _is_listening(host, port):
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


ALL = (VeAdk, AgentScopeRuntime, AWorld, Gentleman)
