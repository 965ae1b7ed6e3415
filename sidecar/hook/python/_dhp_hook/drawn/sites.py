"""Names a call site by its module, its function and its statement, so that other edits do not rename it.

Equal statements in one function can only be told apart by their order. Their names also cover the whole function,
so an edit there renames them all, and none takes another's name.

A name never depends on the moment: only code whose source cannot be had at all is named by its bytecode.
"""

from __future__ import annotations

import ast
import gc
from functools import lru_cache
from hashlib import sha256
from itertools import islice

from .. import runs, system
from ..lazy import TYPE_CHECKING, Any, Iterator
from ..patching import identity, log_once, original_code

if TYPE_CHECKING:
    Site = tuple[str, tuple[str, ...]]
    Statement = tuple[Any, tuple[Any, ...]]

SITES_MAX = 4096
_BLOCKS = ("body", "orelse", "finalbody", "handlers", "cases")
_SCOPES = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
_NO_FILE = (FileNotFoundError, IsADirectoryError, NotADirectoryError, PermissionError)
_NO_SOURCE = (*_NO_FILE, LookupError, RecursionError, SyntaxError, TypeError, ValueError)
"""These recur with the same code and file, unlike a lack of memory or of descriptors."""
_known: dict[tuple[int, int], tuple[object, Site]] = {}


def of(frame: Any) -> Site:
    """Returns the name of a frame's call site, and the variables of the loops around it."""
    at = identity(code := frame.f_code), frame.f_lasti
    if (known := _known.get(at)) is None:
        try:
            place, variables = _in_source(frame)
        except _NO_SOURCE:
            place, variables = _in_bytecode(frame), ()
            if not (code.co_filename.startswith("<") or id(code) in original_code):
                log_once(f"{code.co_filename} is not the running code's source, so its ids are known by bytecode")
        if len(_known) >= SITES_MAX:
            _known.clear()
        name = sha256(ascii((_module(frame), place)).encode()).hexdigest()
        known = _known[at] = code, (name, variables)  # the code is kept, so that its id is not used again
    return known[1]


def _module(frame: Any) -> str:
    """Some servers load the agent's file under a name that is random or has its path. Such a name is not used."""
    path = "/" + frame.f_code.co_filename.removesuffix(".py").removesuffix("/__init__")
    name = str(frame.f_globals.get("__name__")).replace(".", "/")
    return name if path.endswith(f"/{name}") else str(path.rpartition("/")[2])


def _in_bytecode(frame: Any) -> object:
    """Without the source, any edit of the function renames the site."""
    code = frame.f_code
    constants = [each for each in code.co_consts if type(each) in (str, int, float)]
    return code.co_name, code.co_code, code.co_names, code.co_varnames, constants, frame.f_lasti


def _in_source(frame: Any) -> tuple[object, tuple[str, ...]]:
    code = frame.f_code
    codes, statements = _parsed(code.co_filename)
    if original_code.get(id(code), (code,))[-1] not in codes:
        raise LookupError("the file was edited after it was loaded, or an import hook has rewritten it")
    around, call = (_by_column if hasattr(code, "co_positions") else _by_line)(frame, statements)
    statement, parents = around
    scope, text = _scope(parents), _text(statement, whole=False)
    place: list[object] = [scope, text, call]
    twins = [
        (node, path) for node, path in statements if _scope(path) == scope and _text(node, whole=False) == text
    ]
    if len(twins) > 1:
        functions = ([each for each in path if isinstance(each, (ast.Module, *_SCOPES))][-1] for _, path in twins)
        place += [twins.index(around), [_text(each) for each in dict.fromkeys(functions)]]
    return place, _loop_variables([*parents, *_own(statement)])


def _by_column(frame: Any, statements: list[Statement]) -> tuple[Statement, int]:
    """Returns a frame's statement, and a number that tells its call from the others there."""
    span = next(islice(frame.f_code.co_positions(), frame.f_lasti // 2, None))
    start, end = span[::2], span[1::2]
    *_, found = ((node, path) for node, path in statements if _start(node) <= start and end <= _end(node))
    return found, sum(isinstance(each, ast.Call) and _end(each) <= end for each in _own(found[0]))


def _by_line(frame: Any, statements: list[Statement]) -> tuple[Statement, int]:
    """Like ``_by_column``, before Python 3.11."""
    from dis import findlinestarts

    *outer, found = ((node, path) for node, path in statements if node.lineno <= frame.f_lineno <= node.end_lineno)
    if any(each not in found[1] for each, _ in outer):
        raise LookupError("the line has several statements")
    lines = range(found[0].lineno, found[0].end_lineno + 1)
    return found, frame.f_lasti - min(at for at, line in findlinestarts(frame.f_code) if line in lines)


@lru_cache(maxsize=16)
def _parsed(file: str) -> tuple[list[Any], list[Statement]]:
    """Returns a file's code objects, and its statements with their parents, outermost first."""
    source = system.read(file)
    tree, codes = _tree(source, file), [compile(source, file, "exec", dont_inherit=True)]
    for code in codes:
        codes += [each for each in code.co_consts if isinstance(each, type(code))]
    return codes, [*_statements(tree, ())]


def _tree(source: bytes, file: str) -> ast.Module:
    """Collections double the time of a parse. Before Python 3.11.8, one also fails it if another thread parses."""
    with runs.lock:
        collects = gc.isenabled()
        gc.disable()
        try:
            return ast.parse(source, file)
        finally:
            if collects:
                gc.enable()


def _statements(node: Any, parents: tuple[Any, ...]) -> Iterator[Statement]:
    if isinstance(node, ast.stmt):
        yield node, parents
    for block in _BLOCKS:
        for each in getattr(node, block, ()):
            yield from _statements(each, (*parents, node))


def _start(node: Any) -> tuple[int, int]:
    return node.lineno, node.col_offset


def _end(node: Any) -> tuple[int, int]:
    return node.end_lineno, node.end_col_offset


def _scope(parents: tuple[Any, ...]) -> list[str]:
    return [each.name for each in parents if isinstance(each, _SCOPES)]


def _own(statement: Any) -> Iterator[Any]:
    """Yields a statement's nodes, without those of its blocks."""
    for name, value in ast.iter_fields(statement):
        for each in () if name in _BLOCKS else value if isinstance(value, list) else [value]:
            yield from ast.walk(each) if isinstance(each, ast.AST) else ()


def _text(node: Any, *, whole: bool = True) -> object:
    """Like ``ast.dump``, but equal in all versions of Python, and without docstrings."""
    if isinstance(node, list):
        is_comment = (isinstance(each, ast.Expr) and isinstance(each.value, ast.Constant) for each in node)
        return [_text(each) for each in node if not next(is_comment)]
    if not isinstance(node, ast.AST):
        return ascii(node)
    fields = ((name, value) for name, value in ast.iter_fields(node) if whole or name not in _BLOCKS)
    return type(node).__name__, [(name, _text(value)) for name, value in fields if value not in (None, [])]


def _loop_variables(nodes: list[Any]) -> tuple[str, ...]:
    """A ``range`` often counts tries, of which a re-run needs fewer. The key's own counter stands in for it."""
    names: list[str] = []
    for node in nodes:
        if isinstance(node, _SCOPES):
            names = []
        elif isinstance(node, (ast.For, ast.AsyncFor, ast.comprehension)):
            is_range = getattr(getattr(node.iter, "func", None), "id", "") == "range"
            names += [each.id for each in ast.walk(node.target) if isinstance(each, ast.Name) and not is_range]
    return tuple(names)
