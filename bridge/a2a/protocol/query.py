"""Parsing of an operation's parameters from a URL query (§11.5).

Query values are strings. The request shapes give their types, so that ``includeArtifacts=false`` becomes False.
"""

from __future__ import annotations

from collections.abc import Iterable

from bridge.a2a.protocol.params import invalid
from bridge.a2a.protocol.shapes import INTEGER, REQUESTS, Names
from bridge.jsontext import Json

_FLAGS = {"true": True, "false": False}


def params_of_query(operation: str, pairs: Iterable[tuple[str, str]]) -> Json:
    """Converts query pairs to parameters in the form of a request body, for ``normalise_request``.

    Args:
        operation: key into ``dialect.OPERATIONS``.
        pairs: decoded names and values. Only camelCase names are recognised; the last of repeated names wins.

    Raises:
        A2AFault: InvalidParams, if a boolean is neither ``true`` nor ``false``.
    """
    shape = REQUESTS[operation]
    params: Json = {}
    for name, text in pairs:
        kind = shape.get(name)
        if kind is bool:
            if text.lower() not in _FLAGS:
                raise invalid(name, "must be true or false")
            params[name] = _FLAGS[text.lower()]
        elif type(kind) is Names and text.isascii() and text.isdecimal() and len(text) < 10:
            params[name] = int(text)
        elif kind is str or kind is INTEGER or type(kind) is Names:
            params[name] = text
    return params
