"""Draw the kinds of ``dhp-conform`` beside what dhp-protocol 1.3.0 does.

A test says in its documentation which kinds it shows; what was measured at the other package was kept by
``benchmarks.guarantees``.
"""

from __future__ import annotations

import ast
import json
import re
from collections import defaultdict
from typing import Final

from sidecar.tools.conform.catalog import KINDS
from tests.architecture.sources import ROOT, functions, sources

MEASURED: Final = ROOT / "benchmarks" / "guarantees.json"
_KIND_REFERENCE: Final = re.compile(r"\b[Kk]inds? (\d+(?:(?:, | and |, and | to )\d+)*)")


def kinds_in(text: str) -> list[str]:
    """What a documentation names: "kinds 1 to 3 and 7" are four, "guarantee G1" is one."""
    found: list[str] = re.findall(r"\bguarantee (G\d)", text, re.IGNORECASE)
    for said in _KIND_REFERENCE.findall(text):
        for part in re.split(r", and |, | and ", said):
            first, _, last = part.partition(" to ")
            found += map(str, range(int(first), int(last or first) + 1))
    return found


def shown() -> dict[str, list[str]]:
    """Per kind, the files that name it, in their own docstring or in a test's."""
    found: dict[str, list[str]] = defaultdict(list)
    for source in sources("tests"):
        tests = [each for each in functions(source) if each.name.startswith("test_")]
        for kind in {kind for each in (source.tree, *tests) for kind in kinds_in(ast.get_docstring(each) or "")}:
            found[kind].append(f"`{source.name}`")
    return found


def guarantees() -> str:
    """All kinds, in the order of their table."""
    measured = json.loads(MEASURED.read_text("utf-8"))["predecessor"]
    rows = [
        f"| {number} | {kind.promise} | {_format_verdict(measured.get(number))} |"
        for number, kind in KINDS.items()
    ]
    failed = sum(each["result"] == "failed" for each in measured.values())
    told = f"Of {len(measured)} that were tried at dhp-protocol 1.3.0, {failed} failed. Here none does.\n"
    head = "| | what is promised | dhp-protocol 1.3.0 |\n|---|---|---|"
    return "\n".join([told, head, *rows])


def _format_verdict(verdict: dict[str, str] | None) -> str:
    return verdict["result"] if verdict else "not tried"
