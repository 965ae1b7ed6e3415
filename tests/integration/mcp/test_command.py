"""The command line of ``dhp-mcp``: what it prints, and what it refuses."""

from __future__ import annotations

import json
import tomllib

import pytest
from mcp import StdioServerParameters

from sidecar.worker.mcp.command import main
from tests.integration.support.mcp_clients import connect


@pytest.fixture
def run(capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("DHP_MCP_TOKEN", raising=False)
    monkeypatch.chdir(tmp_path)
    return lambda *arguments: (main(arguments), *capsys.readouterr())


async def test_the_printed_settings_start_a_server_from_any_directory(run, tmp_path):
    _, printed, _ = run("--root", "my störe", "--print-config")
    async with connect(StdioServerParameters(**json.loads(printed)["mcpServers"]["dhp"], cwd="/")) as tools:
        assert await tools.new("configured")
    assert (tmp_path / "my störe" / "handoffs.db").exists()


def test_printed_settings_contain_no_secret(run, monkeypatch):
    _, printed, _ = run("--store", "postgresql://ada:hunter2@db/agents?schema=mcp", "--print-config")
    entry = json.loads(printed)["mcpServers"]["dhp"]
    assert (entry["args"][-1], [*entry["env"]]) == ("postgresql://ada@db/agents?schema=mcp", ["PGPASSWORD"])
    monkeypatch.setenv("DHP_MCP_TOKEN", "a-token-for-these-tests")
    assert tomllib.loads(run("--http", "--host", "::1", "--print-config", "codex")[1])["mcp_servers"]["dhp"] == {
        "url": "http://[::1]:8477/mcp",
        "http_headers": {"Authorization": "Bearer YOUR_TOKEN"},
    }
