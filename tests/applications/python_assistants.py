"""Assistants and coding agents in Python, each with the configuration that its manual asks of a user."""

import subprocess

from sidecar.testing.processes import free_port
from tests.applications.application import BEARER, TOKEN, Application, Launch, shell, variables, write_json
from tests.frameworks.catalog import NO_TELEMETRY


class IacCode(Application):
    """Alibaba Cloud's coding agent for infrastructure. Keeps its sessions, tasks and contexts in files.

    It ends each turn in ``input-required``.
    """

    name = "iac_code"
    package = "iac-code"
    tool = shell("bash")
    headers = BEARER

    def configure(self, programs, directory, world):
        write_json(directory / "project" / "a2a.yaml", {"token": TOKEN, "auto_approve_permissions": True})
        env = {
            "IAC_CODE_PROVIDER": "OpenAI Compatible",
            "IAC_CODE_BASE_URL": f"{world.provider.url}/v1",
            "IAC_CODE_API_KEY": "fake",
            "IAC_CODE_MODEL": "qwen-plus",  # for a model of OpenAI it would download a tokenizer
            "IAC_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
            "ALIBABA_CLOUD_ECS_METADATA_DISABLED": "true",
        }
        return Launch([programs / "iac-code", "a2a", "--config", "a2a.yaml", "--port", "{port}"], env)


class InitRunner(Application):
    """Serves an agent that a YAML file defines. Keeps its history in memory, and an audit trail in SQLite."""

    name = package = "initrunner"
    tool = shell("run_shell")
    headers = BEARER

    def configure(self, programs, directory, world):
        agent = {
            "name": "clerk",
            "description": "Processes orders.",
            "model": {"provider": "openai", "name": "gpt-4o", "base_url": f"{world.provider.url}/v1"},
            "prompt": "You process orders.",
            "tools": [{"shell": {"allowed_commands": ["curl"]}}],
        }
        write_json(directory / "project" / "clerk.yaml", agent)
        command = [programs / "initrunner", "a2a", "serve", "clerk.yaml", "--port", "{port}", "--api-key", TOKEN]
        return Launch(command, {"INITRUNNER_TELEMETRY": "off", **variables(world, "OPENAI")})


class JiuwenSwarm(Application):
    """openJiuwen's assistant. Its gateway serves A2A, and passes messages to a second process by WebSocket."""

    name = package = "jiuwenswarm"
    tool = shell("bash")
    rpc = "/a2a"
    start_timeout_s = 180

    def configure(self, programs, directory, world):
        model = {
            "API_BASE": f"{world.provider.url}/v1",
            "API_KEY": "fake",
            "MODEL_NAME": "gpt-4o",
            "MODEL_PROVIDER": "OpenAI",
        }
        settings = {
            "updater": {"enabled": False},
            "react": {"context_engine_config": {"enable_openrouter_model_context_window_tokens": False}},
        }
        config = directory / "home" / ".jiuwenswarm" / "config"
        write_json(config / "config.yaml", settings)
        (config / ".env").write_text("".join(f"{name}={value}\n" for name, value in model.items()))
        # This command makes the workspace, and adds the defaults to the settings.
        subprocess.run(
            [programs / "jiuwenswarm-init"], env={**NO_TELEMETRY, "HOME": directory / "home"},
            cwd=directory / "project", stdin=subprocess.DEVNULL, capture_output=True, check=True,
        )  # fmt: skip
        ports = {name: free_port() for name in ("AGENT_SERVER_PORT", "GATEWAY_PORT", "WEB_PORT")}
        env = {"A2A_SERVER_ENABLED": "true", "A2A_SERVER_PORT": "{port}", **ports}
        return Launch([programs / "jiuwenswarm-app"], env)

    def params(self, message):
        """Its gateway never answers a request without metadata."""
        return {"message": message, "metadata": {"client": "shop"}}


ALL = (IacCode, InitRunner, JiuwenSwarm)
