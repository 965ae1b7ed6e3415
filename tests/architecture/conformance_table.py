"""Draw what A2A demands of a server beside the tests that show it, and where the SDK's own server differs."""

from __future__ import annotations

import ast
from collections import defaultdict

from tests.architecture.sources import functions, sources
from tests.conformance.known import KNOWN
from tests.conformance.requirements import REQUIREMENTS


def shown() -> dict[str, list[str]]:
    """Per requirement, the names of the files whose tests are marked with it."""
    found: dict[str, list[str]] = defaultdict(list)
    for source in sources("tests/conformance"):
        for test in functions(source):
            for mark in test.decorator_list:
                if isinstance(mark, ast.Call) and getattr(mark.func, "id", "") == "shows":
                    for each in mark.args:
                        found[ast.literal_eval(each)].append(f"`{source.name.rpartition('/')[2]}`")
    return found


def names() -> set[str]:
    """The names of all tests."""
    return {each.name for source in sources("tests/conformance") for each in functions(source)}


def requirements() -> str:
    """All requirements in the order of their sections."""
    proofs = shown()
    rows = [
        f"| {name.partition(' ')[0]} | {REQUIREMENTS[name].level} | {REQUIREMENTS[name].says} | "
        f"{', '.join(dict.fromkeys(proofs[name]))} |"
        for name in sorted(REQUIREMENTS, key=_section)
    ]
    return "\n".join(["| section | level | what a server does | tested in |", "|---|---|---|---|", *rows])


def known() -> str:
    """What the SDK's server does instead, and where that can be seen."""
    rows = [
        f"| {each.test.removeprefix('test_').replace('_', ' ')} | {each.why} | "
        f"{'at the agent only' if each.place == 'agent' else 'through a sidecar, too'} |"
        for each in KNOWN
    ]
    return "\n".join(["| test | what the SDK's server does | seen |", "|---|---|---|", *rows])


def _section(name: str) -> list[int]:
    return [int(part) for part in name.partition(" ")[0].split(".")]
