"""What ``transactions`` needs of a database driver, and how its results are stored."""

from __future__ import annotations

import json
import os
from contextlib import suppress

from .. import runs
from ..encoding import values
from ..lazy import TYPE_CHECKING, Any
from ..patching import log_once

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

ROWS_BYTES_MAX = 4 << 20
"""Of one transaction."""
PLAIN = frozenset((int, str, float, bool, type(None)))


def _encoder(*, sort_keys: bool) -> Callable[[Any], str]:
    """Returns a function like ``json.dumps``, which takes longer to set itself up than to encode a row."""
    usual, probe = json.JSONEncoder(sort_keys=sort_keys), {"b": ("\xe9", float("inf")), "a": None}
    with suppress(Exception):  # that module is private, and may change
        native = __import__("_json")
        chunks = native.make_encoder(
            None, usual.default, native.encode_basestring_ascii, None, ": ", ", ", sort_keys, False, True
        )
        if "".join(chunks(probe, 0)) == usual.encode(probe):
            return lambda value: "".join(chunks(value, 0))
    return usual.encode


to_json, to_sorted_json = _encoder(sort_keys=False), _encoder(sort_keys=True)


class Driver:
    """A driver's connection. ``Operation`` adds one call of the agent's."""

    is_async = False

    def in_transaction(self) -> bool:
        """Whether the connection is in one now."""
        raise NotImplementedError

    async def query(self, text: str) -> list[Any]:
        """Runs the hook's own statement, without an implicit BEGIN, and returns its rows."""
        raise NotImplementedError

    def changes(self) -> int:
        """Returns how many rows a connection to a file has changed. A server is asked at the commit."""
        return 0

    async def count_commit(self, tables: set[str]) -> bool:  # noqa: ARG002
        """Makes the commit of a write raise a file's change counter. Returns False if that has failed.

        ``tables`` are all that were written, if they are known and may be temporary or attached.
        """
        return True

    def is_cancelling(self) -> bool:
        """Whether the server has yet to confirm that the last statement is cancelled."""
        return False

    async def roll_back(self) -> None:
        """Ends a transaction that the hook has begun."""
        with suppress(Exception):
            await own_query(self, "ROLLBACK")

    def written(self, error: Exception) -> Any:
        """Returns an error as JSON.

        Raises:
            values.Unsupported: it would not come back as it is.
        """
        members = dict(vars(error))
        try:
            return values.written(error)
        finally:
            vars(error).update(members)  # psycopg drops its result when it is taken apart

    def rebuilt(self, error: Any) -> Any:
        """Returns the error for JSON from ``written``."""
        return values.read(error)


class Operation(Driver):
    """One statement that the agent has asked for.

    Attributes:
        begins: the driver begins a transaction before it, unless one is open.
        is_atomic: outside a transaction, the driver undoes all its sets of parameters if one of them fails.
    """

    text, begins, is_atomic = "", False, False

    def parameters(self) -> Any:
        """Returns everything besides ``text`` that tells it from others."""
        return None

    def swap(self, own: str, alias: str) -> None:
        """Replaces an id in its text and its parameters, as far as ``swapped`` can."""

    async def run(self) -> Any:
        """Runs it, and returns what the agent gets."""
        raise NotImplementedError

    def result(self, value: Any) -> Any:
        """Returns its result as JSON, from the ``value`` that ``run`` gave; see ``plain``."""
        return plain(value)

    def row_count(self, value: Any) -> int:  # noqa: ARG002
        """Returns how many rows a server says that it has written, from the ``value`` that ``run`` gave; or -1."""
        return -1

    async def run_aside(self) -> Any:
        """Runs it again without the agent's cursor, and returns its ``result``."""
        return self.result(await self.run())

    async def begin(self) -> None:
        """Does what the driver does before it sends the statement."""

    def restore(self, result: Any) -> Any:
        """Returns what the agent gets for a recorded result, or for None if an operator has stood in."""
        return values.read(result)


class Undo(Operation):
    """A driver's own way of rolling back to a savepoint."""

    text = "ROLLBACK TO a_savepoint"


def plain(value: Any) -> Any:
    """Returns JSON from which ``values.read`` makes an equal value.

    Raises:
        values.Unsupported: there is none.
    """
    return value if type(value) in PLAIN else values.written(value)


def plain_rows(rows: Any) -> list[Any]:
    """Like ``plain``, for rows that may come back as lists. It gives up on those that are too large."""
    found, size = [], 0
    for row in rows:
        is_plain = PLAIN.issuperset(map(type, row))
        size += len(repr(row)) if is_plain else 0
        found.append([*row] if is_plain else [*map(plain, row)])
        if (size := size if is_plain else size + len(repr(found[-1]))) > ROWS_BYTES_MAX:
            raise values.Unsupported("its rows are too large")
    return found


def swapped(value: Any, own: str, alias: str) -> Any:
    """Returns plain data with one id in place of another."""
    kind = type(value)
    if kind in (list, tuple):
        return kind(swapped(each, own, alias) for each in value)
    if kind is dict:
        return {name: swapped(each, own, alias) for name, each in value.items()}
    if kind.__name__ == "UUID" and str(value) == own:
        return kind(alias)
    if kind.__module__ == "psycopg.types.json":
        return kind(swapped(value.obj, own, alias), value.dumps)
    return value.replace(own, alias) if kind is str else value


class _Failing:
    def __init__(self, items: list[Any], error: Exception) -> None:
        self._items, self._error = items, error

    def __iter__(self) -> Any:
        yield from self._items
        raise self._error


def listed(given: Any) -> Any:
    """Returns sets of parameters that can be read twice. An iterator's error is raised again in its place."""
    items: list[Any] = []
    try:
        items.extend(given)
    except Exception as error:
        return _Failing(items, error)
    return items


def current_run() -> runs.Run | None:
    """Returns the run whose statements are recorded here. A function or a store is protected as a whole."""
    run = runs.work.get().run
    return None if run is None or runs.in_store.get() or run.token.startswith("fn") else run


async def own_query(driver: Driver, text: str) -> list[Any]:
    """Runs one of the hook's own statements."""
    with runs.inside_store():
        return await driver.query(text)


async def attempt(act: Callable[[], Awaitable[Any]]) -> tuple[Any, Exception | None]:
    """Returns what a call of the driver returns, or else what it raises."""
    try:
        with runs.inside_store():
            return await act(), None
    except Exception as error:
        return None, error


def described_parameters(operation: Operation) -> Any:
    """Returns a statement's parameters as JSON, or a text that equals no recording."""
    try:
        given = operation.parameters()
        if type(given) in (tuple, list) and PLAIN.issuperset(map(type, given)):
            return [*given]
        return values.described(given)
    except Exception as error:
        reason = str(error) if isinstance(error, values.Unsupported) else type(error).__name__
        log_once(f"a re-run cannot recognize a statement by its parameters ({reason}), so it may need a review")
        return os.urandom(16).hex()


def stored(members: Callable[[], dict[str, Any]]) -> str:
    """Returns a statement's outcome as it is stored, or "" if it cannot be."""
    try:
        return to_json(members())
    except Exception as error:
        return _not_stored(error)


def _not_stored(error: Exception) -> str:
    reason = str(error) if isinstance(error, values.Unsupported) else type(error).__name__
    log_once(f"the result of a statement cannot be recorded ({reason}), so a re-run may need a review")
    return ""


def stored_failure(driver: Driver, error: Exception) -> str:
    """Returns an error as it is stored, or a plain one in its place."""
    stand_in = RuntimeError(f"the database raised {type(error).__name__}")
    return stored(lambda: {"raised": driver.written(error)}) or json.dumps({"raised": driver.written(stand_in)})


def outcome_of(operation: Operation, value: Any) -> str:
    """Like ``stored``, for the value that a statement has returned."""
    try:
        return f'{{"result": {to_json(operation.result(value))}}}'
    except Exception as error:
        return _not_stored(error)


def failure_in(driver: Driver, outcome: dict[str, Any]) -> Any:
    """Returns the error in a stored outcome, or None."""
    return driver.rebuilt(outcome["raised"]) if "raised" in outcome else None
