"""Every rule that the simulator runs is one that the product runs, so its proofs are about the product."""

from __future__ import annotations

import ast
from collections.abc import Iterable, Iterator
from functools import cache

from tests.architecture.rules_run import module_of, shell
from tests.architecture.sources import Source, sources

BRIDGE = {module_of(source.name): source for source in sources("bridge")}
PRODUCT = [each for each in sources("sidecar") if not each.name.startswith(("sidecar/tools/", "sidecar/testing/"))]
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def definitions() -> dict[str, tuple[Source, list[ast.AST]]]:
    """The code of each function, constant, class and method in ``bridge``, by its dotted name."""
    found = {}
    for module, source in BRIDGE.items():
        for node in source.tree.body:
            if isinstance(node, ast.ClassDef):
                methods = [each for each in node.body if isinstance(each, FUNCTIONS) and each.name[:2] != "__"]
                rest = [each for each in (*node.bases, *node.body) if each not in methods]
                found[f"{module}.{node.name}"] = source, rest
                found |= {f"{module}.{node.name}:{each.name}": (source, [each]) for each in methods}
            elif isinstance(node, FUNCTIONS):
                found[f"{module}.{node.name}"] = source, [node]
            elif isinstance(node, ast.Assign | ast.AnnAssign):
                target = node.targets[0] if isinstance(node, ast.Assign) else node.target
                found |= {
                    f"{module}.{each.id}": (source, [node]) for each in ast.walk(target) if hasattr(each, "id")
                }
    return found


DEFINED = definitions()


@cache
def origins(tree: ast.Module) -> dict[str, str]:
    """The dotted name of each name that a module imports."""
    imports = [node for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)]
    return {each.asname or each.name: f"{node.module}.{each.name}" for node in imports for each in node.names}


def references(source: Source, code: Iterable[ast.AST]) -> Iterator[str]:
    """The dotted names that this code mentions, and ``:name`` for each attribute."""
    origin = origins(source.tree)
    for node in (inner for each in code for inner in ast.walk(each)):
        if isinstance(node, ast.Name):
            yield origin.get(node.id, f"{module_of(source.name)}.{node.id}")
        elif isinstance(node, ast.Attribute):
            yield f":{node.attr}"
            if isinstance(node.value, ast.Name) and node.value.id in origin:
                yield f"{origin[node.value.id]}.{node.attr}"


def reached(roots: list[Source]) -> set[str]:
    """The definitions that these files use, directly or not. A method needs its class and its name used."""
    named = {name for source in roots for name in references(source, [source.tree])}
    found: set[str] = set()

    def is_used(name: str) -> bool:
        owner, colon, method = name.partition(":")
        return owner in named and (not colon or f":{method}" in named)

    while new := set(filter(is_used, DEFINED.keys() - found)):
        found |= new
        named.update(name for each in new for name in references(*DEFINED[each]))
    return found


IN_PRODUCT = reached(PRODUCT)


def test_the_simulator_uses_no_rule_that_the_product_lacks() -> None:
    simulated = reached(shell())
    assert {"bridge.consensus.session.OwnSession:may_act", "bridge.lifecycle.recovery.decide"} <= simulated
    # The product renews on a timer of its own, at the same quarter of the TTL.
    renewal = {"bridge.consensus.lease.renewal_due", "bridge.consensus.session.OwnSession:is_renewal_due"}
    # The product stops at a *purged* refusal, but keeps its unfinished copy (docs/internals/stores.md).
    adoption = {"bridge.consensus.tombstone.tombstone_in"}
    assert sorted(simulated - IN_PRODUCT - renewal - adoption) == []
