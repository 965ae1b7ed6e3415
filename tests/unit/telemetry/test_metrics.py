"""Metric names are declared, follow the conventions and are checked for misspellings."""

from __future__ import annotations

import ast
from pathlib import Path

from sidecar.base.telemetry.metrics import COUNTERS, TIMES

ROOT = Path(__file__).resolve().parents[3]


def test_names_are_declared_where_used_and_used_where_declared() -> None:
    declared = {"count": {metric.name for metric in COUNTERS}, "observe": {metric.name for metric in TIMES}}
    labels = {metric.name: set(metric.labels) for metric in COUNTERS + TIMES}
    unknown = []
    used = set()
    for path in sorted((ROOT / "sidecar").rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            if not (isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.args):
                continue
            first = node.args[0]
            if (
                node.func.attr not in declared
                or not isinstance(first, ast.Constant)
                or type(first.value) is not str
            ):
                continue
            if "observer" not in ast.unparse(node.func.value).lower():
                continue
            used.add(first.value)
            labels_used = {word.arg for word in node.keywords if word.arg not in ("value", "seconds")}
            if first.value not in declared[node.func.attr] or labels_used != labels[first.value]:
                unknown.append(
                    f"{path.relative_to(ROOT)}:{node.lineno}: {first.value} {sorted(map(str, labels_used))}"
                )
    assert not unknown, "declare these in sidecar/base/telemetry/metrics.py:\n" + "\n".join(unknown)
    assert {metric.name for metric in COUNTERS + TIMES} <= used, "a dashboard must not show what nobody counts"
