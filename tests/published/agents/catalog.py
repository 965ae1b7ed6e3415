"""The agents. Each gets its port in ``PORT``, the shop in ``SHOP``, and the model in its provider's variables."""

import json
import re
import shutil
from pathlib import Path
from typing import NamedTuple

from tests import runtimes
from tests.frameworks.environments import node_modules, python_of
from tests.published.pythons import PINS

PROGRAMS = Path(__file__).parent / "programs"
NO_TELEMETRY = {
    "AGNO_TELEMETRY": "false",
    "ANONYMIZED_TELEMETRY": "false",
    "CREWAI_DISABLE_TELEMETRY": "true",
    "HAYSTACK_TELEMETRY_ENABLED": "false",
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "MASTRA_TELEMETRY_DISABLED": "1",
    "PRAISONAI_TELEMETRY_DISABLED": "true",
}


class Agent(NamedTuple):
    """A published agent.

    Attributes:
        program: its file in ``programs/``.
        package: the one whose version is reported.
        card: the path of its card, if that is not the usual one.
        python: the version that it needs, if the tests' own is too old.
        resumes: it keeps its history in files, so it is protected only by a resume.
    """

    program: str
    package: str
    card: str = ""
    python: str = ""
    resumes: bool = False

    @property
    def language(self):
        return "Python" if self.program.endswith(".py") else "TypeScript"

    def version(self, name):
        if self.language == "Python":
            return re.search(rf"^{self.package}==(\S+)", (PINS / f"{name}.txt").read_text(), re.MULTILINE)[1]
        return json.loads((PINS / name / "package.json").read_text())["dependencies"][self.package]

    def install(self, name):
        """Returns its interpreter, and its ``node_modules`` or None."""
        if self.language == "Python":
            return python_of(name, PINS, *([runtimes.python(self.python)] if self.python else [])), None
        return runtimes.node(22), node_modules(PINS / name)

    def set_up(self, name, directory):
        """Creates its project in a new directory, and returns its command."""
        interpreter, modules = self.install(name)
        directory.mkdir(parents=True)
        for file in (self.program, "shop" + Path(self.program).suffix):
            shutil.copy(PROGRAMS / file, directory)
        if modules:
            (directory / "node_modules").symlink_to(modules)
        return [interpreter, self.program]


AGENTS = {
    "agno": Agent("agno_agent.py", "agno", card="/a2a/agents/clerk/.well-known/agent-card.json"),
    "agent_framework": Agent("agent_framework_agent.py", "agent-framework-core", resumes=True),
    "beeai": Agent("beeai_agent.py", "beeai-framework"),
    "strands_js": Agent("strands_agent.mjs", "@strands-agents/sdk"),
    "voltagent": Agent("voltagent_agent.mjs", "@voltagent/core", card="/.well-known/clerk/agent-card.json"),
    "mastra": Agent("mastra_agent.mjs", "@mastra/core", card="/api/.well-known/clerk/agent-card.json"),
    "praisonai": Agent("praisonai_agent.py", "praisonaiagents", card="/.well-known/agent.json"),
    "smolagents": Agent("smolagents_agent.py", "smolagents"),
    "adk_js": Agent("adk_agent.mjs", "@google/adk"),
    "trpc": Agent("trpc_agent.py", "trpc-agent-py"),
    "hayhooks": Agent("hayhooks_agent.py", "hayhooks", card="/clerk/.well-known/agent-card.json"),
    "fast_agent": Agent("fast_agent_agent.py", "fast-agent-mcp", python="3.13", resumes=True),
    "llama_index": Agent("llama_index_agent.py", "llama-index-core"),
    "autogen": Agent("autogen_agent.py", "autogen-agentchat"),
    "genkit": Agent("genkit_agent.mjs", "genkit"),
    "crewai": Agent("crewai_agent.py", "crewai"),
    "semantic_kernel": Agent("semantic_kernel_agent.py", "semantic-kernel"),
    "agent_kit": Agent("agent_kit_agent.mjs", "@inngest/agent-kit"),
    "agentscope": Agent("agentscope_agent.py", "agentscope"),
    "mirascope": Agent("mirascope_agent.py", "mirascope"),
}
