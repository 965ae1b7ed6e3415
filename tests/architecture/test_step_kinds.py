"""A step carries its kind, so only the kinds' own modules may read one from a target or a label."""

from __future__ import annotations

import ast
import re

import pytest

from bridge.step_kinds import StepKind
from bridge.steps.kinds.catalog import KINDS
from tests.architecture.sources import PRODUCT, sources

ALLOWED = ("bridge/step_kinds.py", "bridge/steps/kinds/", "sidecar/proxy/kinds/", "sidecar/hook/")
MARKS = re.compile(
    r"\b(FUNCTIONS|COMMANDS|DATABASES|STDIO_SERVERS)\b"
    r"|'(POST )?(@recorded|@commands|sql:|stdio:)|'(RUN|SQL|SMTP|REDIS|CONNECT) '"
)
PARSERS = ("startswith", "removeprefix", "partition", "split", "match", "fullmatch", "search")


def guesses(tree: ast.AST) -> list[int]:
    """Returns the lines that compare a text with the mark of a kind, or search it for one."""
    found = []
    for node in ast.walk(tree):
        match node:
            case ast.Compare(ops=[ast.Eq() | ast.NotEq()]) | ast.Compare(comparators=[ast.Tuple() | ast.Set()]):
                operands = [node.left, *node.comparators]
            case ast.Compare(left=ast.Constant()):
                operands = [node.left]
            case ast.Call(func=ast.Attribute(attr=name)) if name in PARSERS:
                operands = node.args
            case _:
                continue
        if any(MARKS.search(ast.unparse(each)) for each in operands):
            found.append(node.lineno)
    return found


def test_no_other_module_reads_a_kind_from_text() -> None:
    others = (each for each in sources(*PRODUCT) if not each.name.startswith(ALLOWED))
    assert not [f"{each.name}:{line}" for each in others for line in guesses(each.tree)]


@pytest.mark.parametrize(
    "code", ["a == keys.COMMANDS", "a in (FUNCTIONS, b)", "a.startswith('SQL ')", "'stdio:' in a"]
)
def test_a_guess_is_found(code: str) -> None:
    assert guesses(ast.parse(code))


def test_every_kind_has_its_rules() -> None:
    assert {*KINDS} == {*StepKind}
