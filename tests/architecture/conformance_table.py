"""Counts the tested requirements of A2A, and lists where the SDK's own server differs."""

from __future__ import annotations

import ast
from collections import Counter, defaultdict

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
    """How many requirements have a test, by their level."""
    levels = Counter(REQUIREMENTS[name].level for name in shown())
    return f"The suite tests {levels['MUST']} MUST and {levels['SHOULD']} SHOULD requirements."


def known() -> str:
    """What the SDK's server does instead, and where that can be seen."""
    rows = [
        f"| {each.test.removeprefix('test_').replace('_', ' ')} | {each.why} | "
        f"{'at the agent only' if each.place == 'agent' else 'through a sidecar, too'} |"
        for each in KNOWN
    ]
    return "\n".join(["| test | what the SDK's server does | seen |", "|---|---|---|", *rows])
