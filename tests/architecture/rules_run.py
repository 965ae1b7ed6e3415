"""Draw the modules of ``bridge/`` that the simulator's worlds run."""

from __future__ import annotations

import ast
import re

from tests.architecture.sources import Source, imported, sources


def module_of(name: str) -> str:
    """A file's dotted name."""
    return name.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def shell() -> list[Source]:
    """The simulator's own files: what breaks rules, judges them or tests the worlds lies deeper, or is a test."""
    own = re.compile(r"tests/simulation/(?!test_)\w+\.py")
    return [each for each in sources("tests/simulation") if own.fullmatch(each.name)]


def _modules_in(source: Source) -> set[str]:
    """The names that a file imports, including a module that it takes from its package."""
    statements = [node for node in ast.walk(source.tree) if isinstance(node, ast.ImportFrom)]
    members = {f"{node.module}.{each.name}" for node in statements for each in node.names}
    return members | {name for _, name in imported(source)}


def run_by_worlds() -> tuple[list[str], list[str]]:
    """Modules that the simulator imports, directly or below those, and the others."""
    rules = {module_of(source.name): source for source in sources("bridge") if "/_" not in source.name}
    found = {name for source in shell() for name in _modules_in(source) if name in rules}
    ahead = sorted(found)
    while ahead:
        below = {name for name in _modules_in(rules[ahead.pop()]) if name in rules} - found
        found |= below
        ahead += sorted(below)
    return sorted(found), sorted(rules.keys() - found)


def format_modules(modules: list[str]) -> str:
    """Modules as a page names them."""
    return ", ".join(f"`{name.removeprefix('bridge.').replace('.', '/')}`" for name in modules)


def rules_run() -> str:
    """Both lists."""
    used, unused = run_by_worlds()
    return f"The simulator runs {format_modules(used)}.\n\nIt does not run {format_modules(unused)}."
