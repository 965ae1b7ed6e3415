"""The settings with which common MCP clients start ``dhp-mcp`` or connect to it. They never contain a secret."""

from __future__ import annotations

import json
import re
import shlex
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from sidecar.base.config.store_url import redacted

PATH: Final = "/mcp"
CONFIG_LOCATIONS: Final = {
    "claude-desktop": "merge it into claude_desktop_config.json",
    "claude-code": "run it in a shell",
    "cursor": "merge it into ~/.cursor/mcp.json",
    "windsurf": "merge it into ~/.codeium/windsurf/mcp_config.json",
    "vscode": "merge it into .vscode/mcp.json",
    "zed": "merge it into Zed's settings.json",
    "codex": "append it to ~/.codex/config.toml",
}
"""The clients, and what to do with each one's settings."""
_STORE_VARIABLES: Final = re.compile(r"DHP_SIDECAR_\w+_FILE")
"""The files for a sidecar's token and TLS. Clients do not pass their own environment on to a server."""


def url_of(host: str, port: int, *, tls: bool) -> str:
    """Returns the URL of a streamable HTTP server."""
    return f"{'https' if tls else 'http'}://{f'[{host}]' if ':' in host else host}:{port}{PATH}"


def stdio_entry(store: str, variables: Mapping[str, str]) -> dict[str, Any]:
    """Returns how to start a server on a store. Paths are absolute: clients have their own PATH and directory."""
    script = Path(sys.executable).with_name("dhp-mcp")
    command, *arguments = (
        [str(script)] if script.exists() else [sys.executable, "-m", "sidecar.worker.mcp.command"]
    )
    env = {}
    if "://" not in store:
        arguments += ["--root", str(Path(store).absolute())]
    elif store.startswith("sqlite:///"):
        arguments += ["--store", f"sqlite:///{Path(store.removeprefix('sqlite:///')).absolute()}"]
    elif store.lower().startswith("http"):
        arguments += ["--store", redacted(store)]
        files = {name: file for name, file in variables.items() if file and _STORE_VARIABLES.fullmatch(name)}
        env = {name: str(Path(file).expanduser().absolute()) for name, file in files.items()}
    elif re.search(r"://[^/]*:.*@|password=", store):
        arguments += ["--store", redacted(store)]
        env = {"PGPASSWORD": "YOUR_PASSWORD"}
    else:
        arguments += ["--store", store]
    return {"command": command, "args": arguments, **({"env": env} if env else {})}


def http_entry(url: str, *, token: bool) -> dict[str, Any]:
    """Returns how to connect to a running server."""
    return {"type": "http", "url": url, **({"headers": {"Authorization": "Bearer YOUR_TOKEN"}} if token else {})}


def settings(client: str, entry: dict[str, Any]) -> str:
    """Returns a server's entry in the form that a client reads."""
    match client:
        case "claude-code":
            return shlex.join(["claude", "mcp", "add-json", "dhp", json.dumps({"type": "stdio", **entry})])
        case "codex":
            members = {
                "http_headers" if name == "headers" else name: entry[name] for name in entry if name != "type"
            }
            return "\n".join(["[mcp_servers.dhp]", *(f"{name} = {_toml(each)}" for name, each in members.items())])
        case "vscode":
            return json.dumps({"servers": {"dhp": {"type": "stdio", **entry}}}, indent=2)
        case _:
            return json.dumps({"context_servers" if client == "zed" else "mcpServers": {"dhp": entry}}, indent=2)


def _toml(value: object) -> str:
    """Returns a string, or a list or table of strings, as TOML."""
    return json.dumps(value, ensure_ascii=False, separators=(", ", " = "))
