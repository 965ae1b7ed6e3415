"""Assistants and coding agents in Python, each with the configuration that its manual asks of a user."""

from tests.applications.application import BEARER, TOKEN, Application, Launch, shell, variables, write_json


class IacCode(Application):
    """Alibaba Cloud's coding agent for infrastructure. Keeps its sessions, tasks and contexts in files."""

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
    """Serves an agent that a YAML file defines. Keeps its history in memory, and a signed audit trail in SQLite."""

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


ALL = (IacCode, InitRunner)
