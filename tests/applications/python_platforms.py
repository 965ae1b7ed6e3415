"""Platforms and servers for agents in Python, each with the configuration that its manual asks of a user."""

import base64
import subprocess

from tests.applications.application import BEARER, TOKEN, Application, Launch, variables, write_json
from tests.frameworks.catalog import NO_TELEMETRY


class ProtoAgent(Application):
    """Keeps tasks, checkpoints, memories and schedules in SQLite, and summaries of sessions in files.

    Its prompts quote the other sessions, which it reads again after a minute or a restart. From then on the
    script's answers name both customers, also without a sidecar.
    """

    name = "protoagent"
    package = "protolabs-agent"
    rpc = "/a2a"
    headers = BEARER
    start_timeout_s = 120

    def configure(self, programs, directory, world):
        shop = {"name": "shop", "transport": "streamable_http", "url": f"{world.shop.url}/mcp"}
        settings = {
            "providers": [{"id": "gateway", "type": "openai-compat", "base_url": f"{world.provider.url}/v1"}],
            "model": {"name": "gateway:gpt-4o"},
            "mcp": {"enabled": True, "servers": [shop]},
        }
        config = directory / "home" / ".protoagent" / "default" / "config"
        write_json(config / "langgraph-config.yaml", settings)
        write_json(config / "secrets.yaml", {"providers": {"gateway": "fake"}})
        env = {"A2A_AUTH_TOKEN": TOKEN, "PROTOAGENT_DISCOVERY_DISABLE": "1"}  # or it scans for other agents
        return Launch([programs / "protoagent", "serve", "--ui", "none", "--port", "{port}"], env)


class Agentplane(Application):
    """Keeps flows, resources and tasks in SQLite. A flow's agent does not get the earlier turns."""

    name = "agentplane"
    package = "agentplane-runtime"
    rpc = "/a2a/clerk/"
    card = "/a2a/clerk/.well-known/agent-card.json"

    def configure(self, programs, directory, world):
        env = {
            "AGENTPLANE_RUNTIME_PUBLIC_BASE_URL": "http://127.0.0.1:{port}",
            "AGENTPLANE_RUNTIME_SECRET_KEY": base64.urlsafe_b64encode(bytes(32)).decode(),
            "AGENTPLANE_RUNTIME_TASK_STORE": "database",
        }
        deploy = [programs / "python", "deploy.py", f"{world.provider.url}/v1", f"{world.shop.url}/mcp"]
        own = {"HOME": directory / "home", "PYTHONWARNINGS": "ignore"}
        subprocess.run(deploy, cwd=directory / "project", env=NO_TELEMETRY | env | own, check=True)
        address = {"AGENTPLANE_RUNTIME_HOST": "127.0.0.1", "AGENTPLANE_RUNTIME_PORT": "{port}"}
        return Launch([programs / "agentplane-runtime"], env | address)


class WayFlow(Application):
    """Oracle's runtime for Agent Spec. One worker takes tasks from a queue, and each ends in ``input-required``.

    Over A2A it keeps conversations in memory, whatever ``--server-storage`` says.
    """

    name = "wayflow"
    package = "wayflowcore"
    protocol = "0.3"
    streams = False
    answers_in_history = True
    headers = BEARER
    at_once = 1

    def configure(self, programs, directory, world):
        model = {
            "component_type": "OpenAiCompatibleConfig",
            "name": "model",
            "model_id": "gpt-4o",
            "url": f"{world.provider.url}/v1",
        }
        tool = {
            "component_type": "RemoteTool",
            "name": "place_order",
            "description": "Makes one step of an order, and returns its receipt.",
            "http_method": "POST",
            "url": world.shop.url + "/orders/{{item}}",
            "data": {"note": "{{note}}"},
        }
        agent = {
            "component_type": "Agent",
            "agentspec_version": "26.3.1",
            "name": "clerk",
            "description": "Processes orders.",
            "system_prompt": "You process orders.",
            "llm_config": {"id": "model", **model},
            "tools": [{"id": "shop", **tool}],
            "id": "clerk",
        }
        write_json(directory / "project" / "agent.json", agent)
        command = [programs / "wayflow", "serve", "--api", "a2a", "--port", "{port}", "--api-key", TOKEN]
        return Launch(command, variables(world, "OPENAI"))


ALL = (ProtoAgent, Agentplane, WayFlow)
