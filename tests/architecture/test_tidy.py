"""Source checks that no linter makes: no build machine's paths, and a task id on every log line about a task."""

from __future__ import annotations

import ast
import re

import pytest

from tests.architecture.sources import ALL, PRODUCT, ROOT, Source, sources

EVERYTHING = sources(*ALL)
PRODUCT_ONLY = sources(*PRODUCT)


def test_nothing_refers_to_machines_that_built_it() -> None:
    # Spelt in pieces, so that this line does not find itself.
    paths = re.compile("/" + "work/|/" + "root/|/" + "home/(?!ada)[a-z]+/")
    texts = [(source.name, source.text) for source in EVERYTHING]
    texts += [
        (str(path.relative_to(ROOT)), path.read_text(encoding="utf-8"))
        for path in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), ROOT / "Makefile", *ROOT.glob(".ci/*"))
    ]
    assert not [name for name, text in texts if paths.search(text)]


@pytest.mark.parametrize("source", PRODUCT_ONLY, ids=lambda source: source.name)
def test_a_log_line_about_a_task_carries_its_id(source: Source) -> None:
    """docs/operations.md promises it: such a line is found by ``task``, not by reading messages."""
    calls = [node for node in ast.walk(source.tree) if isinstance(node, ast.Call) and node.args]
    about = [
        call for call in calls
        if isinstance(call.args[0], ast.Constant) and str(call.args[0].value).startswith("task %s")
    ]  # fmt: skip
    assert all(any(keyword.arg == "extra" for keyword in call.keywords) for call in about), [
        f"{source.name}:{call.lineno}" for call in about
    ]


def test_no_background_task_can_fail_unnoticed() -> None:
    """A task belongs to a TaskGroup or comes from ``background.spawn``. ``main`` and ``launch`` await theirs."""
    unsupervised = []
    for source in PRODUCT_ONLY:
        if source.name.startswith(
            (
                "sidecar/base/util/background",
                "sidecar/main",
                "sidecar/launch/",
                "sidecar/tools/",
                "sidecar/testing/",
            )
        ):
            continue
        groups = re.findall(r"TaskGroup\(\) as (\w+)", source.text)
        starters = re.findall(r"([\w.()]+)\.create_task\(", source.text)
        unsupervised += [f"{source.name}: {each}" for each in starters if not each.endswith(tuple(groups))]
    assert not unsupervised
