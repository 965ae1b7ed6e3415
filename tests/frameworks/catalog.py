"""The agents and clients under test."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

import pytest

HERE = Path(__file__).parent
AGENTS = HERE / "agents"
ON_DEMAND = "FRAMEWORK_KILLS" in os.environ
"""Whether to run the combinations that the ordinary suite leaves out."""

NO_TELEMETRY = {
    "DO_NOT_TRACK": "1",
    "AWS_EC2_METADATA_DISABLED": "true",
    "NO_GCE_CHECK": "true",
    "LANGGRAPH_CLI_NO_ANALYTICS": "1",
    "LANGGRAPH_NO_VERSION_CHECK": "true",
    "LANGSMITH_TRACING": "false",
    "LITELLM_LOCAL_ANTHROPIC_BETA_HEADERS": "True",
    "LITELLM_LOCAL_AUTOROUTER_PRESETS": "True",
    "LITELLM_LOCAL_BLOG_POSTS": "True",
    "LITELLM_LOCAL_MODEL_COST_MAP": "True",
    "LITELLM_LOCAL_POLICY_TEMPLATES": "True",
    "OPENAI_AGENTS_DISABLE_TRACING": "1",
    "OTEL_LOGS_EXPORTER": "none",
    "OTEL_METRICS_EXPORTER": "none",
    "OTEL_TRACES_EXPORTER": "none",
}

_OPENAI = ("openai.resources.chat", "openai.lib.streaming.chat", "uvicorn")
_LANGCHAIN = (*_OPENAI, "langchain.agents", "langchain_openai")
PRELOADED = {
    "adk": (
        *_OPENAI,
        "litellm",
        "litellm.proxy.openai_files_endpoints.common_utils",
        "a2a.server.request_handlers",
        "google.adk.a2a.utils.agent_to_a2a",
        "google.adk.agents.remote_a2a_agent",
        "google.adk.models.lite_llm",
    ),
    "model_clients": (
        *_OPENAI,
        "a2a.server.request_handlers",
        "a2a.server.routes",
        "anthropic",
        "boto3",
        "google.genai",
        "mcp",
        "stripe",
        "uvicorn",
    ),
    "pydantic_ai": (*_OPENAI, "fasta2a.client", "fasta2a.pydantic_ai", "pydantic_ai.models.openai"),
    "strands": (*_OPENAI, "strands.agent.a2a_agent", "strands.models.openai", "strands.multiagent.a2a"),
    "langgraph": (*_LANGCHAIN, "a2a.client", "a2a.server.request_handlers", "a2a.server.routes"),
    # Not langgraph_api: it reads its settings when it is imported, and `langgraph dev` sets them first.
    "langgraph_server": (*_LANGCHAIN, "langgraph_cli.cli", "grpc", "structlog"),
    "ag2": (*_OPENAI, "ag2.a2a", "ag2.config.openai"),
}
"""By environment: the modules that are imported once, before its processes are forked."""


@dataclass(frozen=True)
class Framework:
    """One way of serving an agent.

    Attributes:
        name: in test ids.
        environment: the name of its pins.
        arguments: for that environment's interpreter, with ``{port}`` to fill in.
        clients: those of ``CLIENTS`` that work with this agent directly. The first is always tried.
        version: of A2A, as its endpoint speaks it.
        base_path: what follows the host in the URL that clients and the sidecar are given.
        remembers: whether the agent process keeps a context's earlier turns.
        concurrent: whether it works on several tasks at once.
        traced: whether it runs under ``opentelemetry-instrument``.
    """

    name: str
    environment: str
    arguments: tuple[str, ...]
    clients: tuple[str, ...]
    version: str = "1.0"
    base_path: str = ""
    remembers: bool = True
    concurrent: bool = True
    traced: bool = False


def _script(name, *more):
    return (str(AGENTS / name), "{port}", *more)


ASSISTANT_ID = "a5e8c33d-afdb-5056-a3e3-fe06cfe3e267"
"""LangGraph's server derives it from the graph's name, so it is the same in every process."""


def _client(name):
    return str(HERE / "clients" / f"{name}_client.py")


_LANGGRAPH_DEV = (
    *("-m", "langgraph_cli", "dev", "--config", str(AGENTS / "langgraph.json")),
    *("--port", "{port}", "--no-browser", "--no-reload", "--n-jobs-per-worker", "10"),
)

FRAMEWORKS = (
    Framework("adk", "adk", _script("adk_agent.py"), ("adk", "sdk")),
    Framework(
        "pydantic_ai",
        "pydantic_ai",
        _script("pydantic_ai_agent.py"),
        ("fasta2a", "fasta2a_stream"),
        concurrent=False,
    ),
    Framework("strands", "strands", _script("strands_agent.py"), ("strands", "adk", "sdk"), version="0.3"),
    Framework(
        "strands_chunks", "strands", _script("strands_agent.py", "--chunks"), ("sdk", "strands"), version="0.3"
    ),
    Framework("langgraph", "langgraph", _script("langgraph_agent.py"), ("sdk", "adk")),
    Framework(
        "langgraph_server", "langgraph_server", _LANGGRAPH_DEV, ("strands",), base_path=f"/a2a/{ASSISTANT_ID}"
    ),
    Framework("ag2", "ag2", _script("ag2_agent.py"), ("sdk", "adk"), remembers=False),
)

LAUNCHED = (
    *FRAMEWORKS,
    Framework("openai_agents", "openai_agents", _script("openai_agents_agent.py"), ()),
    Framework("node", "node", _script("node_agent.mjs"), ()),
    Framework("langgraph_traced", "langgraph", _script("langgraph_agent.py"), (), traced=True),
)
"""Those that ``dhp-sidecar run -- COMMAND`` is tested with."""

CLIENTS = {
    "adk": ("adk", _client("adk")),
    "strands": ("strands", _client("strands")),
    "fasta2a": ("pydantic_ai", _client("fasta2a")),
    "fasta2a_stream": ("pydantic_ai", _client("fasta2a"), "--stream"),
    "sdk": ("langgraph", _client("sdk")),
}
"""By name: the environment, the script and its options."""


IN_CI = ("langgraph", "node")
"""The frameworks that CI runs a test with, unless the test names others."""


def _cases(rows, ci=IN_CI):
    """With ``--dist loadgroup``, one xdist worker runs all tests of a framework."""
    return [
        pytest.param(
            *row,
            id="-".join([row[0].name, *row[1:]]),
            marks=[pytest.mark.xdist_group(row[0].name), *[pytest.mark.matrix] * (row[0].name not in ci)],
        )
        for row in rows
    ]


def frameworks(*names, among=FRAMEWORKS, ci=IN_CI):
    """Parametrize a test with the frameworks of these names, or with all."""
    rows = [(each,) for each in among if each.name in names or not names]
    return pytest.mark.parametrize("framework", _cases(rows, ci))


def servers():
    """Parametrize a test with one agent for each server, where it does not matter how an answer is streamed."""
    return frameworks(among=[each for each in FRAMEWORKS if ON_DEMAND or each.name != "strands_chunks"])


def frameworks_and_clients():
    """Parametrize a test with every framework and every client; on demand, with all pairs that work directly."""
    cases, used = [], set()
    for each in FRAMEWORKS:
        for client in each.clients:
            if ON_DEMAND or client == each.clients[0] or client not in used:
                cases.append((each, client))
                used.add(client)
    return pytest.mark.parametrize(("framework", "client"), _cases(cases))
