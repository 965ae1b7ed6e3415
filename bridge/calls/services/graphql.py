"""Tells GraphQL queries from mutations, and from other text in a member named ``query``, such as SQL or JSON."""

from __future__ import annotations

import re
from typing import Final

# The lexical grammar of the GraphQL specification, section 2.1. Any other character is a token of its own.
_TOKEN = re.compile(
    r"(?P<ignored>[ \t\r\n,\ufeff]++|#[^\r\n]*+)"
    r'|(?P<string>"""(?:\\"""|(?!""").)*+"""|"(?!"")(?:[^"\\\r\n]|\\[^\r\n])*+")'
    r"|(?P<word>[_A-Za-z][_0-9A-Za-z]*+|-?[0-9][0-9.eE+-]*+|\.\.\.|[!$:=@\[\]])"
    r"|.",
    re.DOTALL,
)
_CLOSING: Final = {"{": "}", "(": ")"}
_DEPTH_MAX: Final = 100


def only_queries(document: str) -> bool:
    """Returns whether a text is a GraphQL document with at least one query, and otherwise only fragments."""
    closers: list[str] = []
    definition, queries = "", 0
    for token in _TOKEN.finditer(document):
        text = token[0]
        if token.lastgroup == "ignored":
            continue
        if not definition:
            if text not in ("query", "fragment", "{"):
                return False
            definition = text
        if text in _CLOSING:
            closers.append(_CLOSING[text])
        elif closers and text == closers[-1]:
            closers.pop()
            if text == "}" and not closers:
                queries += definition != "fragment"
                definition = ""
        elif token.lastgroup is None or (text == "mutation" and not closers):
            return False
        if len(closers) > _DEPTH_MAX or (token.lastgroup == "string" and ")" not in closers):
            return False  # a string stands only in arguments
    return queries > 0 and not definition
