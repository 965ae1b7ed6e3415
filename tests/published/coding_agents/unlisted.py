"""Published coding agents that the sidecar does not know by name, and published A2A adapters.

    python -m tests.published.coding_agents.unlisted NAME VICTIM DIRECTORY [POINT...]

It prints a row for each point, as JSON. The victim ``cli`` is the process that calls the model, and ``none`` is
the control without a sidecar. A victim may end in a key of ``USERS``, as in ``cli:ordinary``.
"""

import json
import secrets
import shutil
import sys
from pathlib import Path

import httpx
import psutil

from tests import runtimes
from tests.frameworks.environments import node_modules, python_of
from tests.published import isolation
from tests.published.coding_agents.catalog import AGENTS, Agent, executor
from tests.published.coding_agents.kills import Point, Rig, Tracker, _matching
from tests.published.coding_agents.models import Answer, Model
from tests.published.coding_agents.resumed import ResumingRig
from tests.published.coding_agents.session import ORDINARY_USER
from tests.published.coding_agents.task import Job
from tests.published.harness import Served
from tests.published.pythons import PINS
from tests.published.servers import Server


def _script(pins, name):
    return python_of(pins, PINS, runtimes.python("3.13")).with_name(name)


def _node(pins, name):
    return runtimes.node(24), node_modules(PINS / pins) / ".bin" / name


def _codex_a2a():
    serve = 'CODEX_WORKSPACE_ROOT=$WORKSPACE CODEX_CLI_BIN=$1 exec "$0" serve'
    return ["sh", "-c", serve, _script("codex_a2a", "codex-a2a"), node_modules(PINS / "codex") / ".bin" / "codex"]


def _a2acode(engine):
    serve = f'exec {_script("a2acode", "a2acode")} serve --port {{port}} --cwd "$WORKSPACE" --agent-command "$0"'
    return ["sh", "-c", serve, engine]


def _shell_only(tool, arguments=lambda text: {"command": text}):
    texts = {"shell": "{command}", "read": "cat {path}", "edit": "sed -i s/{old}/{new}/ {path}"}
    return {name: (tool, arguments(text)) for name, text in texts.items()}


_VIBE_CONFIG = """
active_model = "coder"
default_agent = "auto-approve"
enable_telemetry = false
enable_update_checks = false
enable_auto_update = false
tools.bash.permission = "always"
[[providers]]
name = "fake"
api_base = "{model}/v1"
api_key_env_var = "FAKE_KEY"
[[models]]
name = "coder"
provider = "fake"
alias = "coder"
"""
_CLINE_PROVIDER = {
    "settings": {"provider": "openai-compatible", "apiKey": "key", "model": "coder", "baseUrl": "{model}/v1"},
    "updatedAt": "2026-01-01T00:00:00.000Z",
    "tokenSource": "manual",
}
_CONTINUE_MODEL = {
    "name": "coder",
    "provider": "openai",
    "model": "gpt-4o",
    "apiBase": "{model}/v1",
    "apiKey": "key",
}
_REPLACE = {"path": "{path}", "old_str": "{old}", "new_str": "{new}"}
_OPENCODE, _CODEX = AGENTS["opencode"], AGENTS["codex"]
_VIBE = Agent(
    install=lambda: executor("unlisted", _script("vibe", "vibe"), "--trust", "-p"),
    tools=_shell_only("bash") | {"read": ("read_file", {"path": "{path}"})},
    env={"FAKE_KEY": "key"},
    home={".vibe/config.toml": _VIBE_CONFIG},
)
CLIS = {
    "vibe": _VIBE,
    "vibe-resumed": _VIBE._replace(env={**_VIBE.env, "SESSIONS": "{tmp}"}),
    "copilot": Agent(
        install=lambda: executor("unlisted", *_node("copilot", "copilot"), "--allow-all", "-s", "-p"),
        tools=_shell_only("bash", lambda text: {"command": text, "description": "Runs it."})
        | {"edit": ("edit", _REPLACE)},
        env={
            "COPILOT_PROVIDER_BASE_URL": "{model}/v1",
            "COPILOT_MODEL": "coder",
            "COPILOT_OFFLINE": "true",
            "COPILOT_AUTO_UPDATE": "false",
        },
    ),
    "cline": Agent(
        install=lambda: executor("unlisted", node_modules(PINS / "cline") / "@cline/cli-linux-x64/bin/cline"),
        tools=_shell_only("run_commands", lambda text: {"commands": [text]})
        | {"edit": ("editor", {"path": "{path}", "old_text": "{old}", "new_text": "{new}"})},
        env={"CLINE_NO_AUTO_UPDATE": "1"},
        home={
            ".cline/data/settings/global-settings.json": {"telemetryOptOut": True},
            ".cline/data/settings/providers.json": {
                "version": 1,
                "lastUsedProvider": "openai-compatible",
                "providers": {"openai-compatible": _CLINE_PROVIDER},
            },
        },
    ),
    "kilo": Agent(
        install=lambda: executor(
            "unlisted", node_modules(PINS / "kilo") / "@kilocode/cli-linux-x64/bin/kilo", "run"
        ),
        tools=_OPENCODE.tools,
        env={name.replace("OPENCODE", "KILO"): each for name, each in _OPENCODE.env.items()}
        | {"KILO_TELEMETRY_LEVEL": "off", "KILO_DISABLE_SESSION_INGEST": "1", "KILO_DISABLE_PRESENCE": "1"},
        home={".config/kilo/kilo.json": _OPENCODE.home[".config/opencode/opencode.json"]},
    ),
    "continue": Agent(
        install=lambda: executor("unlisted", *_node("continue", "cn"), "--auto", "-p"),
        tools=_shell_only("Bash") | {"read": ("Read", {"filepath": "{path}"})},
        env={"CONTINUE_CLI_ENABLE_TELEMETRY": "0", "CONTINUE_METRICS_ENABLED": "0"},
        home={
            ".continue/config.yaml": {"name": "fake", "version": "1", "schema": "v1", "models": [_CONTINUE_MODEL]}
        },
    ),
    "grok": Agent(
        install=lambda: executor("unlisted", *_node("grok", "grok"), "-p"),
        tools=_shell_only("bash") | {"edit": ("str_replace_editor", _REPLACE)},
        env={"GROK_API_KEY": "key", "GROK_BASE_URL": "{model}/v1"},
    ),
}
ADAPTERS = {
    "a2acode-vibe": _VIBE._replace(install=lambda: _a2acode(_script("vibe", "vibe-acp"))),
    "a2acode-opencode": _OPENCODE._replace(install=lambda: _a2acode(f"{_OPENCODE.install()[-1]} acp")),
    "codex-a2a": _CODEX._replace(
        install=_codex_a2a,
        env={
            **_CODEX.env,
            "A2A_PORT": "{port}",
            "A2A_PUBLIC_URL": "http://127.0.0.1:{port}",
            "A2A_STATIC_AUTH_CREDENTIALS": '[{{"id": "a","scheme":"bearer","token":"key","principal":"ada"}}]',
            "CODEX_MODEL": "gpt-5",
        },
    ),
}
UNLISTED = CLIS | ADAPTERS
USERS = {"": [], "ordinary": ORDINARY_USER, "confined": [*ORDINARY_USER, "setpriv", "--no-new-privs"]}


def _request(agent, served, method, params):
    return {
        "method": "POST",
        "url": served.url + ("/" if agent in ADAPTERS.values() else "/rpc"),
        "json": {"jsonrpc": "2.0", "id": 1, "method": method, "params": params},
        "headers": {"A2A-Version": "1.0", "Authorization": "Bearer key"},
    }


def _title(request):
    """Returns the answer to a request without tools, or else None."""
    return None if request.get("tools") else Answer(secrets.token_hex(12), "A greeting")


class UnlistedJob(Job):
    def faults(self, shown):
        shutil.rmtree(self.workspace / ".grok", ignore_errors=True)  # Grok CLI makes it without a sidecar too
        return super().faults(shown)


class UnlistedRig(Rig):
    job_type = UnlistedJob

    def _request(self, method, _old_method, params):
        return _request(self._agent, self._served, method, params)

    def _reply(self, request, results):
        return _title(request) or super()._reply(request, results)

    def _victims(self):
        served, family = self._served, self._served.family()
        if self._victim == "agent":
            return _with_socket(family, lambda each: not each.raddr and each.laddr.port == served.agent_port)
        if self._victim == "cli":
            proxy = int(served.process.args[served.process.args.index("--record-port") + 1])
            found = _with_socket(family, lambda each: each.raddr and each.raddr.port == proxy)
            return sorted(found, key=psutil.Process.create_time)[-1:]
        return family

    def _row(self, job, task, is_killed):
        protection = self._served.protection(task)
        return super()._row(job, task, is_killed) | {"except": protection["uses"] + protection["costs"]}


class SecondTurnRig(ResumingRig, UnlistedRig):
    """Kills in a task that continues a saved session."""


def _with_socket(processes, condition):
    return _matching(processes, lambda each: any(map(condition, each.net_connections("tcp"))))


def control(agent, command, directory):
    with Server(Model) as model, Server(Tracker) as tracker:
        job = UnlistedJob("job-0000", directory / "work" / "repository", directory / "remote", tracker.url)
        model.reply = lambda request, results: _title(request) or job.answer(agent, results)
        tracker.file = lambda _, text: job.issues.append(text)
        env = {**agent.prepare(directory, model.url), "WORKSPACE": job.workspace}
        message = {"messageId": "first", "role": "ROLE_USER", "parts": [{"text": job.prompt}]}
        with Served(command, directory, sidecar=False, env=env) as served:
            request = _request(agent, served.ready(), "SendMessage", {"message": message})
            answer = httpx.request(**request, trust_env=False, timeout=90).text
    (directory / "requests.json").write_text(json.dumps([*model.seen, answer]))
    return [{"paid": len(job.paid), "faults": job.faults(answer)}]


def main(name, victim, directory, *points):
    agent, directory = (AGENTS | UNLISTED)[name], Path(directory)
    command = agent.install()
    isolation.enter()
    directory.mkdir(parents=True, exist_ok=True)
    if victim == "none":
        return control(agent, command, directory)
    victim, _, user = victim.partition(":")
    with (SecondTurnRig if "SESSIONS" in agent.env else UnlistedRig)(
        agent, command, directory, victim=victim, conversations=1, before=USERS[user]
    ) as rig:
        return [row for each in points for row in rig.trial(None if each == "clean" else Point.parse(each))]


if __name__ == "__main__":
    json.dump(main(*sys.argv[1:]), sys.stdout)
