"""Assistants and workbenches in Python, each with the configuration that its manual asks of a user."""

import subprocess

from tests.applications.application import BEARER, TOKEN, Application, Launch, shell, write_json
from tests.frameworks.catalog import NO_TELEMETRY


class MsAgent(Application):
    """ModelScope's agent for research and coding. Each task gets a new agent, without the earlier turns."""

    name = "ms_agent"
    package = "ms-agent"
    protocol = "0.3"

    def configure(self, programs, directory, world):
        model = {
            "service": "openai",
            "model": "gpt-4o",
            "openai_api_key": "fake",
            "openai_base_url": f"{world.provider.url}/v1",
        }
        agent = {
            "llm": model,
            "prompt": {"system": "You process orders."},
            "tools": {"shop": {"type": "streamable_http", "url": f"{world.shop.url}/mcp"}},
        }
        write_json(directory / "project" / "agent.yaml", agent)
        address = ["--host", "127.0.0.1", "--port", "{port}"]
        return Launch([programs / "ms-agent", "a2a", "--config", "agent.yaml", *address], {})


class DataAgent(Application):
    """DataGallery's agent for data analysis. Keeps each session's messages and trajectory in files."""

    name = "dataagent"
    package = "datagallery-dataagent"
    tool = shell("bash")
    rpc = "/a2a/jsonrpc"
    headers = BEARER

    def configure(self, programs, directory, world):
        model = {"model": "gpt-4o", "base_url": f"{world.provider.url}/v1", "api_key": "fake"}
        agent = {
            "AGENT_CONFIG": {
                "name": "clerk",
                "version": "1.0",
                "description": "Processes orders.",
                "backend": "langgraph",
                "type": "react",
            },
            "MODEL": {"chat_model": {"provider": "openai", "model_type": "chat", "params": model}},
        }
        write_json(directory / "project" / "clerk.yaml", agent)
        command = [programs / "python", "-m", "dataagent", "serve-a2a", "--config", "clerk.yaml"]
        return Launch([*command, "--host", "127.0.0.1", "--port", "{port}", "--auth-token", TOKEN], {})


class Chimera(Application):
    """An assistant that checks each attempt. A task does not get the earlier turns.

    It never closes a stream, so its client does not ask for one.
    """

    name = "chimera"
    package = "chimera-agent"
    tool = shell("run_shell")
    card = "/.well-known/agent.json"
    rpc = "/a2a"
    protocol = "0.3"
    streams = False
    headers = BEARER

    def configure(self, programs, directory, world):
        env = {
            "CHIMERA_DEFAULT_MODEL": "openai/gpt-4o",
            "CHIMERA_API_BASE": f"{world.provider.url}/v1",
            "CHIMERA_SERVER_TOKEN": TOKEN,
            "CHIMERA_HOST_EXEC": "allow",  # or it refuses commands without a terminal
            "OPENAI_API_KEY": "fake",
        }
        return Launch([programs / "chimera", "serve", "--a2a", "--port", "{port}"], env)


class SuperQode(Application):
    """A coding agent. Keeps its tasks, sessions, runs and events in SQLite.

    Two first messages race to create the table for tasks, and one fails, so the table is created beforehand.
    """

    name = package = "superqode"
    tool = shell("bash")
    headers = BEARER

    def configure(self, programs, directory, world):
        subprocess.run(
            [programs / "python", "create_tables.py"], cwd=directory / "project", env=NO_TELEMETRY, check=True
        )
        env = {"OPENAI_API_BASE": f"{world.provider.url}/v1", "OPENAI_API_KEY": "fake"}
        command = [programs / "superqode", "serve", "a2a", "--model", "gpt-4o"]
        return Launch([*command, "--port", "{port}", "--token", TOKEN], env)


class QdEvolve(Application):
    """An assistant that can add to its own tools. It keeps one history for all conversations, in memory.

    A stream often ends 30 seconds after its turn, so its client does not ask for one.
    """

    name = "qd_evolve"
    package = "qd-evolve"
    python = "3.13"
    tool = shell("run_shell")
    card = "/.well-known/agent.json"
    protocol = "0.3"
    streams = False
    at_once = 1

    def configure(self, programs, directory, world):
        project = directory / "project"
        own = {**NO_TELEMETRY, "HOME": directory / "home"}
        subprocess.run([programs / "qd-evolve", "init"], cwd=project, env=own, capture_output=True, check=True)
        for server in (project / "tools" / "mcp").glob("*.json"):  # these examples need the internet
            server.unlink()
        provider = {
            "name": "openai",
            "api_key": "fake",
            "base_url": f"{world.provider.url}/v1",
            "models": [{"name": "gpt-4o", "context_window": 128000, "max_tokens": 4096}],
        }
        clerk = {
            "name": "clerk",
            "server": {"host": "127.0.0.1", "port": "PORT"},
            "toolbox": {"tools": {"run_shell": "preload"}},
        }
        settings = {
            "default_provider": "openai",
            "default_model": "gpt-4o",
            "providers": [provider],
            "agents_config": {"agents": [clerk, {"name": "owner", "provider": "human"}]},  # A2A needs two agents
        }
        write_json(project / "template.json", settings)
        script = 'sed s/PORT/{port}/ template.json > config.json && exec "$@"'  # only the file can set the port
        return Launch(
            ["sh", "-c", script, "sh", programs / "qd-evolve", "a2a-http", "serve", "--agent", "clerk"], {}
        )


ALL = (MsAgent, DataAgent, Chimera, SuperQode, QdEvolve)
