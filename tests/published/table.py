"""Measures what kills cost the published agents into results.json, and lists them in docs/reference/tried.md.

python -m tests.published.table claude codex     measure these again
python -m tests.published.table                  only write the table, from results.json
python -m tests.published.table --in-image DIR   compare real kills with test --kill in an image; see in_image.py
"""

import argparse
import json
import re
from pathlib import Path

from tests.overlay import ROOT
from tests.published import in_image, isolation

PAGE, RESULTS = ROOT / "docs" / "reference" / "tried.md", ROOT / "tests" / "published" / "results.json"
PLACE = re.compile(r"(<!-- agents: [^\n]* -->\n).*?(<!-- /agents -->)", re.DOTALL)
HEAD = "| agent | A2A server |\n|---|---|\n"
KILLS, TESTED = 3, 2
CODING = {
    "claude": ("claude-agent-sdk", "Python, native CLI", "coding_agents.in"),
    "codex": ("@openai/codex", "native CLI", "codex/package.json"),
    "deepagents": ("deepagents", "Python", "coding_agents.in"),
    "gemini": ("@google/gemini-cli-a2a-server", "TypeScript", "gemini/package.json"),
    "mini": ("mini-swe-agent", "Python", "mini_swe_agent.in"),
    "opencode": ("opencode-linux-x64", "native CLI", "opencode/package.json"),
    "pi": ("@mariozechner/pi-coding-agent", "TypeScript", "pi/package.json"),
    "qwen": ("@qwen-code/qwen-code", "TypeScript", "qwen/package.json"),
}
"""The package of each coding agent, its language, and the file that pins it."""
SETUPS = {
    "claude": ("Claude Agent SDK", "our executor"),
    "codex": ("Codex", "our executor"),
    "deepagents": ("Deep Agents", "our executor"),
    "gemini": ("Gemini CLI", "its own"),
    "mini": ("mini-swe-agent", "our executor"),
    "opencode": ("opencode", "our executor"),
    "pi": ("pi", "our executor"),
    "qwen": ("Qwen Code", "our executor"),
    "adk_js": ("Google ADK for TypeScript", "its own"),
    "agent_framework": ("Microsoft Agent Framework", "its own, with history in files"),
    "agent_kit": ("Inngest AgentKit", "our executor, without history"),
    "agentscope": ("AgentScope", "a2a-adapter"),
    "agno": ("Agno", "its own, with SQLite"),
    "autogen": ("AutoGen AgentChat", "a2a-adapter"),
    "beeai": ("BeeAI", "its own"),
    "crewai": ("CrewAI", "a2a-adapter, without history"),
    "fast_agent": ("fast-agent", "its own"),
    "genkit": ("Genkit", "our executor"),
    "hayhooks": ("Hayhooks", "its own, without history"),
    "llama_index": ("LlamaIndex", "a2a-adapter"),
    "mastra": ("Mastra", "its own, with SQLite"),
    "mirascope": ("Mirascope", "a2a-adapter"),
    "praisonai": ("PraisonAI", "its own"),
    "semantic_kernel": ("Semantic Kernel", "a2a-adapter"),
    "smolagents": ("smolagents", "a2a-smol-adapter, without history"),
    "strands_js": ("Strands for TypeScript", "its own"),
    "trpc": ("tRPC-Agent", "its own"),
    "voltagent": ("VoltAgent", "its own, without history"),
}
"""The name of each agent and what serves it, in the order of the table."""


def measure(name):
    """Returns one agent's result."""
    if name not in CODING:
        return isolation.output_of("tests.published.agents", name, "--json", "--test", TESTED)
    package, language, pins = CODING[name]
    version = re.search(rf'{package}(?:==|": ")([\w.]+)', (RESULTS.parent / "pins" / pins).read_text())[1]
    options = ("--json", "--clean", "--test", TESTED, "--kills", KILLS, "--seed", 54)
    clean, *killed = isolation.output_of("tests.published.coding_agents", name, *options)
    faults = [
        fault for each in (clean, *killed) for fault in each["faults"] if not fault.startswith("test --kill exits")
    ]
    return {
        "name": package, "version": version, "language": language, "kills": len(killed),
        "paid_again": sum(max(0, each["paid"] - clean["paid"]) for each in killed),
        "effects_repeated": sum(max(0, each[n] - 1) for each in killed for n in ("commits", "issues", "pushes")),
        "reviews": sum(each["state"].startswith("review") for each in killed),
        "wrong_results": sum(any(f.startswith(("the ", "it ")) for f in each["faults"]) for each in killed),
        "forgotten": None, "verdict": clean["verdict"],
        "test_kill": clean["test_kill"], "faults": [*dict.fromkeys(faults)],
    }  # fmt: skip


def kill_for_real(name, directory):
    """Returns what ``in_image.compare`` needs."""
    if name in CODING:
        return isolation.output_of("tests.published.coding_agents.second_task", name, directory)
    return isolation.output_of("tests.published.agents", name, "--json", "--test", 0, "--keep", directory)


def line(name, server, result):
    return f"| {name} {result['version']} | {server} |\n"


def with_table(text):
    """Returns the page with the table as it must be."""
    results = json.loads(RESULTS.read_text())
    table = HEAD + "".join(line(*SETUPS[key], results[key]) for key in sorted(results, key=[*SETUPS].index))
    return PLACE.sub(lambda found: f"{found[1]}{table}{found[2]}", text)


def store(name, measured):
    results = json.loads(RESULTS.read_text())
    results[name] = results.get(name, {}) | measured
    RESULTS.write_text(json.dumps(results, indent=2) + "\n")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("agents", nargs="*", metavar="NAME")
    parser.add_argument("--in-image", type=Path, metavar="DIR", help="keep the results there, and resume them")
    given = parser.parse_args()
    if given.in_image:
        directories = [given.in_image.resolve() / name for name in given.agents or SETUPS]
        for each in filter(in_image.is_new, directories):
            in_image.save(each, kill_for_real(each.name, each))
        for agent, agreement in in_image.compare(directories).items():
            store(agent, {"in_image": agreement})
    else:
        for agent in given.agents:
            store(agent, measure(agent))
    PAGE.write_text(with_table(PAGE.read_text(encoding="utf-8")), encoding="utf-8")


if __name__ == "__main__":
    main()
