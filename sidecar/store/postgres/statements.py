"""SQL that is compiled once, and the escaping of text that Postgres cannot store.

Building a statement, or executing it through SQLAlchemy, costs more than the server needs to run it. So Core
statements are compiled on import and executed by the driver.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

import orjson
from sqlalchemy import ClauseElement, text
from sqlalchemy.dialects.postgresql import psycopg

from sidecar.store.sealing import ENDS

SCHEMA = "store_schema"
"""Stands for the store's schema in statements. Names are always qualified: a pooler loses ``search_path``."""

_DIALECT = psycopg.dialect()  # type: ignore[no-untyped-call]
_UNSTORABLE = re.compile("[\0\1\ud800-\udfff]")
_ESCAPED = re.compile("\1([0-9a-f]{4})")


class Statement:
    """A compiled statement: a Core construct, or SQL with ``:named`` parameters."""

    def __init__(self, source: ClauseElement | str) -> None:
        compiled = (text(source) if isinstance(source, str) else source).compile(dialect=_DIALECT)
        self.constants = {name: value for name, value in (compiled.params or {}).items() if value is not None}
        self._sql = str(compiled)

    def sql(self, schema: str) -> bytes:
        """Returns the SQL for a store's schema."""
        return self._sql.replace(SCHEMA, f'"{schema}"').encode()


NOW_MS = "(extract(epoch FROM now()) * 1000)::bigint"
CLOCK = Statement(f"SELECT {NOW_MS}")


def texts(parameter: str) -> str:
    """Returns the SQL for the array in a ``json_list`` parameter."""
    return f"ARRAY(SELECT jsonb_array_elements_text(CAST(:{parameter} AS jsonb)))"


def is_sealed(body: str) -> str:
    """Returns the SQL condition that a column's content is encrypted."""
    return f"substr({body}, octet_length({body}) - {len(ENDS) - 1}) = decode('{ENDS.hex()}', 'hex')"


def json_list(values: Iterable[str]) -> str:
    """Returns texts as a JSON array, which the driver sends faster than a list."""
    return orjson.dumps([escape(value) for value in values]).decode()


def escape(value: Any) -> Any:
    """Replaces NUL, lone surrogates and the escape character U+0001 in a text. Other values are unchanged."""
    if not isinstance(value, str) or value.isprintable():
        return value
    return _UNSTORABLE.sub(lambda found: f"\1{ord(found[0]):04x}", value)


def unescape(value: Any) -> Any:
    """Reverses ``escape``."""
    if type(value) is not str or "\1" not in value:
        return value
    return _ESCAPED.sub(lambda found: chr(int(found[1], 16)), value)
