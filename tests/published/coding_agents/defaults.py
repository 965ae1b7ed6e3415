"""The agents with their default providers: nothing names a base URL. They need ``providers.Providers``."""

import base64
import json
import re

from tests import runtimes
from tests.frameworks.environments import node_modules
from tests.published.coding_agents.catalog import AGENTS, Agent, executor
from tests.published.pythons import PINS

_CLAUDE, _CODEX, _SERVER = AGENTS["claude"], AGENTS["codex"], AGENTS["gemini"]
_YEAR_2100 = 4102444800


def _without(env, prefixes):
    return {name: value for name, value in env.items() if not name.startswith(prefixes)}


def _jwt(**claims):
    parts = (json.dumps(each).encode() for each in ({"alg": "none"}, claims, "signature"))
    return ".".join(base64.urlsafe_b64encode(each).decode().rstrip("=") for each in parts)


class _Scripting(Agent):
    """Codex offers its default model one tool, which runs JavaScript that calls the others."""

    def order(self, tool, **values):
        return script(*super().order(tool, **values))


def script(tool, arguments):
    """Returns the call with which Codex's default model uses a tool."""
    return "exec", f"text(await tools.{tool}({json.dumps(arguments)}));"


def _codex(auth):
    own = r"(?m)^(model|model_provider|web_search) = .*\n|^\[model_providers.*\n(.+\n)+"
    config = re.sub(own, "", _CODEX.home[".codex/config.toml"])
    return _Scripting(*_CODEX)._replace(env={}, home={".codex/config.toml": config, ".codex/auth.json": auth})


def _gemini(log_in, env, home):
    settings = {
        "general": {"enableAutoUpdate": False, "enableAutoUpdateNotification": False},
        "privacy": {"usageStatisticsEnabled": False},
        "telemetry": {"enabled": False},
        "security": {"auth": {"selectedType": log_in}},
    }
    return Agent(
        install=lambda: executor(
            "gemini", node_modules(PINS / "gemini_cli") / ".bin" / "gemini", runtimes.node(24)
        ),
        tools=_SERVER.tools,
        env={"GEMINI_CLI_TRUST_WORKSPACE": "true", **env},
        home={".gemini/settings.json": settings, **home},
        cli="MainThread",  # Node.js 24 names its processes so
    )


_PLAN = {"https://api.openai.com/auth": {"chatgpt_plan_type": "pro", "chatgpt_account_id": "ada"}}
_TOKEN = _jwt(email="ada@example.com", exp=_YEAR_2100, **_PLAN)
_CHATGPT = {
    "auth_mode": "chatgpt",
    "tokens": {"id_token": _TOKEN, "access_token": _TOKEN, "refresh_token": "refresh", "account_id": "ada"},
    "last_refresh": "2100-01-01T00:00:00Z",
}
_GOOGLE = {
    ".gemini/oauth_creds.json": {
        "access_token": "ya29.fake-access", "refresh_token": "refresh", "expiry_date": _YEAR_2100 * 1000,
    }
}  # fmt: skip

DEFAULTS = {
    "claude-key": _CLAUDE._replace(env=_without(_CLAUDE.env, "ANTHROPIC_BASE_URL")),
    "claude-account": _CLAUDE._replace(
        env={**_without(_CLAUDE.env, "ANTHROPIC_"), "CLAUDE_CODE_OAUTH_TOKEN": "fake-access"}
    ),
    "codex-key": _codex({"auth_mode": "apikey", "OPENAI_API_KEY": "key"}),
    "codex-account": _codex(_CHATGPT),
    "gemini-key": _gemini("gemini-api-key", {"GEMINI_API_KEY": "key"}, {}),
    "gemini-account": _gemini("oauth-personal", {}, _GOOGLE),
    "gemini-server-account": _SERVER._replace(
        env={**_without(_SERVER.env, ("GEMINI_API_KEY", "GOOGLE_")), "USE_CCPA": "1"},
        home={**_SERVER.home, **_GOOGLE},
    ),
}
"""Each with an API key, or logged in to an account."""
