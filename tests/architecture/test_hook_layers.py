"""The checks of the hooks' layers, which ``make lint`` runs, see every import."""

from __future__ import annotations

import ast
import re
from pathlib import Path

from tests.architecture.sources import Source, sources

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
