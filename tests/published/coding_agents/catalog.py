"""How each published agent is installed, started offline and told to use its tools."""

import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

from tests import runtimes
from tests.frameworks.environments import cached, node_modules, python_of
from tests.published.pythons import PINS, PROGRAMS

STATISTICS = b"usageStatisticsEnabled ?? true"


class Agent(NamedTuple):
    """One agent.

    ``{model}``, ``{port}`` and ``{tmp}`` in ``env`` and ``home`` stand for the model's URL, the agent's port and
    its temporary directory.

    Attributes:
        install: installs it, and returns its command line.
        tools: for ``shell``, ``read`` and ``edit``, the tool's name and arguments. These may name ``{command}``,
            ``{path}``, ``{old}`` and ``{new}``. Without a name, the arguments are a text for the model's answer.
        home: the files that it needs in its home directory, as texts or JSON objects.
        cli: the name of the child process that does its work, if it has one.
        version: that of the A2A protocol.
        metadata: that of a message, which may name ``{workspace}``.
        ends_in: the state of its journal after a turn.
        last_words: how the model gives its final ``{text}``.
    """

    install: Callable[[], list]
    tools: Mapping[str, tuple[str, dict | str]]
    env: Mapping[str, str]
    home: Mapping[str, str | dict] = {}
    cli: str = ""
    version: str = "1.0"
    metadata: Mapping[str, object] = {}
    ends_in: str = "completed"
    last_words: str = "{text}"

    def prepare(self, directory, model):
        """Fills the home directory in ``directory``, and returns the agent's variables."""
        places = {"model": model, "tmp": directory / "tmp", "port": "{port}"}
        for name, text in filled(self.home, **places).items():
            (file := directory / "home" / name).parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text if isinstance(text, str) else json.dumps(text))
        return filled(self.env, **places)

    def order(self, tool, **values):
        """Returns the name and the arguments with which the model calls a tool."""
        name, arguments = self.tools[tool]
        return name, filled(arguments, **values)


def filled(template, **values):
    """Returns a JSON value with ``str.format`` applied to its strings."""
    if isinstance(template, Mapping):
        return {name: filled(each, **values) for name, each in template.items()}
    if isinstance(template, list):
        return [filled(each, **values) for each in template]
    return template.format(**values) if isinstance(template, str) else template


def executor(kind, *arguments, pins="coding_agents"):
    """Returns the command of the a2a-sdk executor that wraps an agent without a server of its own."""
    return [python_of(pins, PINS), PROGRAMS / "coding_agent.py", kind, "{port}", *arguments]


def gemini_bundle():
    """Returns Gemini CLI's server without its usage statistics, which have no switch, at its usual path."""
    modules, script = node_modules(PINS / "gemini"), "@google/gemini-cli-a2a-server/dist/a2a-server.mjs"
    copy = Path("copy", "node_modules", script)

    def build(target):
        source = Path(modules, script).read_bytes()
        assert source.count(STATISTICS) == 1
        (target / copy).parent.mkdir(parents=True)
        (target / copy).write_bytes(source.replace(STATISTICS, b"usageStatisticsEnabled ?? false"))
        (target / "node_modules").symlink_to(modules.resolve())

    return cached("gemini_server", modules.parent.name.encode(), build) / copy


_FILE = {"file_path": "{path}"}
_EDIT = {**_FILE, "old_string": "{old}", "new_string": "{new}"}
_SHELL = {"command": "{command}"}
_CLAUDE_QUIET = (
    "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC", "CLAUDE_CODE_DISABLE_OFFICIAL_MARKETPLACE_AUTOINSTALL",
    "DISABLE_TELEMETRY", "DISABLE_ERROR_REPORTING", "DISABLE_AUTOUPDATER",
)  # fmt: skip
_CODEX_CONFIG = """
model = "gpt-5"
model_provider = "fake"
approval_policy = "never"
sandbox_mode = "danger-full-access"
web_search = "disabled"
check_for_update_on_startup = false
analytics.enabled = false
feedback.enabled = false

[model_providers.fake]
name = "fake"
base_url = "{model}/v1"
env_key = "OPENAI_API_KEY"
wire_api = "responses"

[otel]
exporter = "none"
trace_exporter = "none"
metrics_exporter = "none"

[features]
plugins = false
remote_plugin = false
apps = false
daemon_auto_start = false
daemon_updates = false
in_app_updates = false
api_key_model_discovery = false
api_key_cyber_access_programs = false
"""
_MINI_BLOCK = "```mswea_bash_command\n{}\n```"
_OPENCODE_QUIET = ("AUTOUPDATE", "MODELS_FETCH", "DEFAULT_PLUGINS", "LSP_DOWNLOAD", "SHARE")
_OPENCODE_CONFIG = {
    "model": "fake/coder",
    "permission": "allow",
    "provider": {
        "fake": {
            "npm": "@ai-sdk/openai-compatible",
            "options": {"baseURL": "{model}/v1", "apiKey": "key"},
            "models": {"coder": {}},
        }
    },
}
_PI_PROVIDER = {"baseUrl": "{model}/v1", "api": "openai-completions", "apiKey": "key", "models": [{"id": "coder"}]}
_QWEN_SETTINGS = {
    "general": {"enableAutoUpdate": False},
    "privacy": {"usageStatisticsEnabled": False},
    "telemetry": {"enabled": False},
}

AGENTS = {
    "gemini": Agent(
        install=lambda: [runtimes.node(24), gemini_bundle()],
        tools={
            "shell": ("run_shell_command", _SHELL),
            "read": ("read_file", _FILE),
            "edit": ("replace", {**_EDIT, "instruction": "Fix it."}),
        },
        env={
            "CODER_AGENT_PORT": "{port}",
            "GEMINI_API_KEY": "key",
            "GOOGLE_GEMINI_BASE_URL": "{model}",
            "GEMINI_YOLO_MODE": "true",
            "EMAIL": "ada@example.com",
            "GIT_AUTHOR_NAME": "Ada",
            "GIT_COMMITTER_NAME": "Ada",
        },
        home={".gemini/tmp/bin/rg": ""},  # otherwise it downloads ripgrep
        version="0.3",
        metadata={"coderAgent": {"kind": "agent-settings", "workspacePath": "{workspace}"}},
        ends_in="suspended",
    ),
    "claude": Agent(
        install=lambda: executor("claude"),
        tools={"shell": ("Bash", _SHELL), "read": ("Read", _FILE), "edit": ("Edit", _EDIT)},
        env={
            "ANTHROPIC_BASE_URL": "{model}",
            "ANTHROPIC_API_KEY": "key",
            "CLAUDE_CODE_TMPDIR": "{tmp}",
            **dict.fromkeys(_CLAUDE_QUIET, "1"),
        },
        cli="claude",
    ),
    "codex": Agent(
        install=lambda: executor("codex", node_modules(PINS / "codex") / ".bin" / "codex"),
        tools={
            "shell": ("exec_command", {"cmd": "{command}"}),
            "read": ("exec_command", {"cmd": "cat {path}"}),
            "edit": ("exec_command", {"cmd": "sed -i s/{old}/{new}/ {path}"}),
        },
        env={"OPENAI_API_KEY": "key"},
        home={".codex/config.toml": _CODEX_CONFIG},
        cli="codex",
    ),
    "deepagents": Agent(
        install=lambda: executor("deepagents"),
        tools={"shell": ("execute", _SHELL), "read": ("read_file", _FILE), "edit": ("edit_file", _EDIT)},
        env={"OPENAI_BASE_URL": "{model}/v1", "OPENAI_API_KEY": "key"},
    ),
    "mini": Agent(
        install=lambda: executor("mini", pins="mini_swe_agent"),
        tools={
            "shell": ("", _MINI_BLOCK.format("{command}")),
            "read": ("", _MINI_BLOCK.format("cat {path}")),
            "edit": ("", _MINI_BLOCK.format("sed -i s/{old}/{new}/ {path}")),
        },
        env={"OPENAI_BASE_URL": "{model}/v1", "OPENAI_API_KEY": "key", "MSWEA_COST_TRACKING": "ignore_errors"},
        last_words=_MINI_BLOCK.format("echo COMPLETE_TASK_AND_SUBMIT_FINAL_OUTPUT; echo '{text}'"),
    ),
    "opencode": Agent(
        install=lambda: executor("opencode", node_modules(PINS / "opencode") / "opencode-linux-x64/bin/opencode"),
        tools={
            "shell": ("bash", {**_SHELL, "description": "Runs it."}),
            "read": ("read", {"filePath": "{path}"}),
            "edit": ("edit", {"filePath": "{path}", "oldString": "{old}", "newString": "{new}"}),
        },
        # It installs its plugin library at each start.
        env={"npm_config_offline": "true", **{f"OPENCODE_DISABLE_{each}": "1" for each in _OPENCODE_QUIET}},
        home={".config/opencode/opencode.json": _OPENCODE_CONFIG},
        cli="opencode",
    ),
    "pi": Agent(
        install=lambda: executor("pi", node_modules(PINS / "pi") / ".bin" / "pi"),
        tools={
            "shell": ("bash", _SHELL),
            "read": ("read", {"path": "{path}"}),
            "edit": ("edit", {"path": "{path}", "edits": [{"oldText": "{old}", "newText": "{new}"}]}),
        },
        env={"PI_OFFLINE": "1", "PI_TELEMETRY": "0", "PI_SKIP_VERSION_CHECK": "1"},
        home={".pi/agent/models.json": {"providers": {"fake": _PI_PROVIDER}}},
        cli="pi",
    ),
    "qwen": Agent(
        install=lambda: executor("qwen", node_modules(PINS / "qwen") / ".bin" / "qwen", runtimes.node(24)),
        tools={"shell": ("run_shell_command", _SHELL), "read": ("read_file", _FILE), "edit": ("edit", _EDIT)},
        env={"OPENAI_BASE_URL": "{model}/v1", "OPENAI_API_KEY": "key", "OPENAI_MODEL": "coder"},
        home={".qwen/settings.json": _QWEN_SETTINGS},
    ),
}
