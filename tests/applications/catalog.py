"""The applications, each with the configuration that its manual asks of a user."""

import os
import subprocess
import uuid
from urllib.parse import quote

from tests.applications import (
    node_applications,
    python_assistants,
    python_platforms,
    python_servers,
    python_workbenches,
)
from tests.applications.application import (
    BEARER,
    PROJECTS,
    TOKEN,
    Application,
    Launch,
    NodeApplication,
    Tool,
    shell,
    variables,
    write_json,
)
from tests.frameworks.catalog import ASSISTANT_ID, NO_TELEMETRY
from tests.frameworks.environments import cached
from tests.published.pythons import PINS as PUBLISHED_PINS


class Agentlings(Application):
    """Keeps each conversation in a JSONL journal, and repairs it at start-up."""

    name = package = "agentlings"
    tool = shell("bash")
    rpc = "/a2a"
    streams = False
    headers = (("X-API-Key", TOKEN),)

    def configure(self, programs, directory, world):
        agent = {"name": "clerk", "description": "Processes orders.", "tools": ["bash"]}
        write_json(directory / "project" / "agent.yaml", agent)
        env = {"AGENT_HOST": "127.0.0.1", "AGENT_PORT": "{port}", "AGENT_API_KEY": TOKEN}
        return Launch([programs / "agentling", "run", "--dir", "."], env | variables(world, "ANTHROPIC"))


class Gptme(Application):
    """Over A2A it runs no tools, and a conversation's next task does not get the earlier turns."""

    name = package = "gptme"
    tool = None
    rpc = "/api/a2a"
    streams = False
    headers = BEARER

    def configure(self, programs, directory, world):
        command = [programs / "gptme-server", "serve", "--port", "{port}", "--model", "local/gpt-4o"]
        return Launch(command, {"GPTME_SERVER_TOKEN": TOKEN, **variables(world, "OPENAI")})


class LangGraphDev(Application):
    """LangGraph's own server, with a queue of runs and checkpoints that it saves in the background."""

    name = "langgraph_dev"
    package = "langgraph-api"
    rpc = f"/a2a/{ASSISTANT_ID}"
    card = f"{rpc}/.well-known/agent-card.json"
    at_once = 1

    def configure(self, programs, directory, world):
        command = [programs / "langgraph", "dev", "--port", "{port}", "--no-browser"]
        return Launch(command, {"SHOP": world.shop.url, **variables(world, "OPENAI")})


class Bindu(Application):
    """Passes each task through its own queue to one worker. Its clients choose the task's id.

    Its handler blocks the server, as the one in its README does.
    """

    name = package = source = "bindu"
    program = "blocking.py"
    blocks = True
    card = "/.well-known/agent.json"
    protocol = "0.3"
    streams = False
    at_once = 1

    def configure(self, programs, directory, world):
        env = {"PORT": "{port}", "SHOP": world.shop.url, "TELEMETRY_ENABLED": "false", "AGNO_TELEMETRY": "false"}
        return Launch([programs / "python", self.program], env | variables(world, "OPENAI"))

    def params(self, message):
        configuration = {"acceptedOutputModes": ["text/plain"]}
        return {"message": {**message, "taskId": str(uuid.uuid4())}, "configuration": configuration}

    def task_params(self, task):
        return {"taskId": task}


class BinduAsync(Bindu):
    """Bindu with a handler that awaits the model, so that its queue takes messages meanwhile."""

    name = "bindu_async"
    program = "awaiting.py"
    blocks = False
    reasoning = True


class PocketPaw(Application):
    """Runs Claude's CLI as a child, and keeps sessions and memories in files."""

    name = package = "pocketpaw"
    tool = shell("Bash")
    reasoning = True
    rpc = "/a2a"
    protocol = "0.3"

    def configure(self, programs, directory, world):
        (cli,) = programs.parent.glob("lib/*/site-packages/claude_agent_sdk/_bundled")
        env = {
            "PATH": f"{cli}{os.pathsep}{os.environ['PATH']}",
            "POCKETPAW_A2A_ENABLED": "true",
            "POCKETPAW_ANTHROPIC_API_KEY": "fake",
            # By default its background calls share the CLI of a running turn, and it often garbles that turn.
            "POCKETPAW_SOUL_COGNITIVE_MODEL": "claude-haiku-4-5",
            "POCKETPAW_NO_UPDATE_CHECK": "1",
            "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
        }
        command = [programs / "pocketpaw", "--host", "127.0.0.1", "--port", "{port}"]
        return Launch(command, env | variables(world, "ANTHROPIC"))

    def params(self, message):
        return {"message": {**message, "parts": [{**part, "type": "text"} for part in message["parts"]]}}


class OpenClaw(NodeApplication):
    """Keeps sessions, queues and locks in SQLite, and continues an interrupted session at start-up."""

    name = package = "openclaw"
    tool = shell("exec")
    rpc = "/a2a/v1"
    start_timeout_s = 180
    turn_timeout_s = 180
    streams = False
    headers = BEARER

    def configure(self, programs, directory, world):
        provider = {
            "baseUrl": f"{world.provider.url}/v1",
            "apiKey": "fake",
            "api": "openai-completions",
            "models": [{"id": "gpt-4o", "name": "gpt-4o"}],
        }
        settings = {
            "gateway": {"mode": "local", "auth": {"mode": "token", "token": f"{TOKEN}-of-the-operator"}},
            "models": {"providers": {"fake": provider}},
            "agents": {"defaults": {"model": {"primary": "fake/gpt-4o"}}},
            "channels": {"a2a": {"enabled": True, "peers": {"shop": {"token": TOKEN}}}},
            "logging": {"file": str(directory / "tmp" / "openclaw.log")},  # the default is shared by all trials
            "update": {"checkOnStart": False},
        }
        write_json(directory / "home" / ".openclaw" / "openclaw.json", settings)
        env = {"PATH": self.path, "OPENCLAW_DISABLE_BONJOUR": "1"}
        return Launch([programs / "openclaw", "gateway", "--port", "{port}"], env)


class Nemo(Application):
    """NVIDIA's NeMo Agent Toolkit, with its tool-calling workflow and its MCP client. It keeps no history."""

    name = "nemo"
    package = "nvidia-nat"
    protocol = "0.3"

    def configure(self, programs, directory, world):
        model = {"_type": "openai", "model_name": "gpt-4o", "base_url": f"{world.provider.url}/v1"}
        shop = {"transport": "streamable-http", "url": f"{world.shop.url}/mcp"}
        settings = {
            "function_groups": {"shop": {"_type": "mcp_client", "server": shop}},
            "llms": {"model": model},
            "workflow": {"_type": "tool_calling_agent", "llm_name": "model", "tool_names": ["shop"]},
        }
        write_json(directory / "project" / "config.yml", settings)
        command = [programs / "nat", "a2a", "serve", "--config_file", "config.yml"]
        env = {"NAT_TELEMETRY_ENABLED": "false", **variables(world, "OPENAI")}
        return Launch([*command, "--host", "127.0.0.1", "--port", "{port}"], env)


class AgentCrew(Application):
    """Keeps its sessions in memory, and its tools come from an MCP server."""

    name = "agentcrew"
    package = "agentcrew-ai"
    rpc = "/clerk/"
    card = "/clerk/.well-known/agent-card.json"

    def configure(self, programs, directory, world):
        shop = {"enabledForAgents": ["clerk"], "streaming_server": True, "url": f"{world.shop.url}/mcp"}
        write_json(directory / "project" / "mcp.json", {"shop": shop})
        command = [programs / "agentcrew", "a2a-server", "--host", "127.0.0.1", "--port", "{port}"]
        command += ["--provider", "openai", "--agent-config", "agents.toml", "--mcp-config", "./mcp.json"]
        return Launch(command, variables(world, "OPENAI"))


class FastAgent(Application):
    """Keeps one history for all conversations, and saves it in session files."""

    name = "fast_agent"
    package = "fast-agent-mcp"
    python = "3.13"
    pins = PUBLISHED_PINS
    rpc = "/a2a/jsonrpc"
    at_once = 1

    def configure(self, programs, directory, world):
        command = [programs / "fast-agent", "serve", "--transport", "a2a", "--port", "{port}"]
        command += ["--model", "openai.gpt-4o", "--url", f"{world.shop.url}/mcp", "--config-path", "settings.yaml"]
        write_json(directory / "project" / "settings.yaml", {"openai": {"base_url": f"{world.provider.url}/v1"}})
        return Launch(command, variables(world, "OPENAI"))


class Langflow(Application):
    """Keeps jobs, tasks, messages and traces in SQLite, and sweeps orphaned jobs at start-up."""

    name = package = "langflow"
    tool = Tool(
        "make_api_request", lambda shop, item, note: {"url_input": f"{shop}/orders/{item}?note={quote(note)}"}
    )
    flow = "5d1c7e0a-3b52-4c8e-9f47-6a2b8d90c1e3"
    rpc = f"/api/v1/a2a/{flow}/jsonrpc"
    card = f"/api/v1/a2a/{flow}/.well-known/agent-card.json"
    protocol = "0.3"
    start_timeout_s = 300
    turn_timeout_s = 180

    def configure(self, programs, directory, world):
        env = {
            "LANGFLOW_A2A_ENABLED": "true",
            "LANGFLOW_AUTO_LOGIN": "true",
            "LANGFLOW_LOAD_FLOWS_PATH": self._flows(programs),
            "LANGFLOW_SSRF_ALLOWED_HOSTS": "127.0.0.1",  # the model and the shop
            "LANGFLOW_PROVIDER_CREDENTIAL_ALLOWED_HOSTS": "127.0.0.1",
            # By default the database is inside the installation, which all trials share.
            "LANGFLOW_SAVE_DB_IN_CONFIG_DIR": "true",
        }
        command = [programs / "langflow", "run", "--host", "127.0.0.1", "--port", "{port}", "--no-open-browser"]
        return Launch(command, env | variables(world, "OPENAI"))

    def _flows(self, programs):
        """Returns a directory with the flow. It holds the source of Langflow's components, so it is generated."""
        project = PROJECTS / self.name

        def make(target):
            (target / "flows").mkdir(parents=True)
            command = [programs / "python", "-B", "make_flow.py", self.flow, target / "flows" / "clerk.json"]
            env = {**NO_TELEMETRY, "HOME": target, "PYTHONWARNINGS": "ignore"}
            subprocess.run(command, cwd=project, env=env, check=True)

        sources = b"".join(file.read_bytes() for file in sorted(project.glob("*.py")))
        return cached("langflow_flows", sources + bytes(programs), make) / "flows"


APPLICATIONS = {
    application.name: application()
    for application in (
        Agentlings, Gptme, LangGraphDev, Bindu, BinduAsync, Nemo, AgentCrew, FastAgent, PocketPaw, OpenClaw,
        Langflow, *node_applications.ALL, *python_assistants.ALL, *python_platforms.ALL,
        *python_servers.ALL, *python_workbenches.ALL,
    )
}  # fmt: skip
QUICK = ("agentlings", "langgraph_dev")
"""The applications that CI kills."""
