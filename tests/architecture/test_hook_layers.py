"""The checks of the hooks' layers, which ``make lint`` runs, see every import."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from tests.architecture.sources import Source, sources
from tests.javascript.layers import violations

PYTHON_HOOK = "sidecar/hook/python/_dhp_hook"


def declared_for_types(source: Source) -> dict[str, str]:
    """Returns, by name, the hook's modules that a file imports under ``TYPE_CHECKING``."""
    package = Path(source.name).relative_to(PYTHON_HOOK).parent.parts
    blocks = [each for each in source.tree.body if isinstance(each, ast.If)]
    imports = [each for block in blocks for each in block.body if isinstance(each, ast.ImportFrom) and each.level]
    return {
        alias.name: ".".join(filter(None, [*package[: len(package) + 1 - each.level], each.module, alias.name]))
        for each in imports
        for alias in each.names
    }


def test_a_lazy_module_of_the_python_hook_is_the_one_that_the_contracts_see() -> None:
    for source in sources(PYTHON_HOOK):
        declared = declared_for_types(source)
        bindings = [f'    {name} = Lazy("{path}")\n' for name, path in declared.items()]
        if not source.name.endswith("/lazy.py"):
            assert source.text.count("Lazy(") == sum(each in source.text for each in bindings), source.name


def test_only_the_python_hooks_entry_point_loads_a_module_by_its_name() -> None:
    loaders = {
        source.name
        for source in sources(PYTHON_HOOK)
        for node in ast.walk(source.tree)
        if isinstance(node, ast.ImportFrom) and any(each.name in ("load", "lazy") for each in node.names)
    }
    assert loaders == {f"{PYTHON_HOOK}/__init__.py"}


def test_the_python_hook_does_its_own_io_below_what_a_detector_of_blocking_calls_replaces() -> None:
    replaced = re.compile(
        r"open|time\.sleep|shutil\.\w+|os\.(l?stat|getcwd|readlink|listdir|scandir|access|read|write|mkdir|makedirs"
        r"|rmdir|remove|unlink|rename|replace|link|symlink|path\.(abspath|realpath|relpath|l?exists|getsize|is(?!abs)\w+))"
    )
    calls = [
        f"{source.name}:{node.lineno}"
        for source in sources(PYTHON_HOOK)
        for node in ast.walk(source.tree)
        if isinstance(node, ast.Call) and replaced.fullmatch(ast.unparse(node.func))
    ]
    assert not calls


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"libraries/a": "require('../kinds/b.cjs')", "kinds/b": "require('../core/c.cjs')"}, ""),
        ({"core/a": "() => require('../kinds/b.cjs')"}, "core/a.cjs must not import kinds/b.cjs"),
        ({"libraries/a": "require('./b.cjs')"}, "libraries/a.cjs must not import libraries/b.cjs"),
        ({"core/a": "require('./b.cjs')", "core/b": "/** @type {import('./a.cjs').A} */"}, "form a circle"),
        ({"kinds/a": "require(`./${name}.cjs`)"}, "computes the name"),
        ({"other": ""}, "is in no layer"),
    ],
)
def test_a_broken_layer_of_the_node_hook_is_found(tmp_path: Path, files: dict[str, str], expected: str) -> None:
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / f"{name}.cjs").write_text(text)

    assert [expected in each for each in violations(tmp_path)] == [True] * bool(expected)
