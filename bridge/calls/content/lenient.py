"""Reads the JSON that clients write and providers accept, but that ``jsontext.parse`` rejects.

Each value that cannot be carried becomes a text that names it, so that different requests keep different keys.
The result only identifies and describes a call. The target always gets the agent's own bytes.
"""

from __future__ import annotations

import json
import re
from hashlib import sha256
from typing import Final

from bridge.errors import MalformedJson
from bridge.jsontext import DEPTH_MAX, parse, write

_START: Final = re.compile(rb"(?:\xef\xbb\xbf)?\s*(?=[\[{])")
_TOKEN: Final = re.compile(
    rb'(?P<string>"(?:[^"\\]++|\\.)*+"?)|(?P<open>[\[{])|(?P<close>[\]}])'
    rb"|(?<![\w.+-])-?(?:NaN|Infinity|[\d.]++[eE]\+?\d{3,}|\d{200}[\d.eE+-]*)",  # these may exceed a double
    re.DOTALL,
)
_SURROGATE: Final = re.compile("[\ud800-\udfff]")


def parse_leniently(data: bytes) -> object:
    """Returns an object or array with stand-ins, or None if the bytes are not one.

    The stand-ins are for half an emoji, bytes that are not UTF-8, NaN, infinite numbers and too deep a nesting.
    """
    if (start := _START.match(data)) is None:
        return None
    parts, at, depth = list[bytes](), start.end(), 0
    try:
        for token in _TOKEN.finditer(data, at):
            kind = token.lastgroup
            depth += (kind == "open") - (kind == "close")
            if depth == 0:
                rest = data[token.end() :].strip()
                return None if rest else parse(b"".join((*parts, data[at:])))
            if kind == "open" and depth == DEPTH_MAX + 1:
                parts.append(data[at : token.start()])
                at = token.start()
            elif kind == "close" and depth == DEPTH_MAX:
                parts.append(write(_stand_in(sha256(data[at : token.end()]).hexdigest())))
                at = token.end()
            elif kind in ("string", None) and depth <= DEPTH_MAX:
                text = _string(token[0]) if kind else _stand_in(token[0].decode())
                parts += (data[at : token.start()], write(text))
                at = token.end()
    except (ValueError, MalformedJson):
        return None
    return None


def _string(token: bytes) -> str:
    text = json.loads(token.decode(errors="surrogateescape"), strict=False)
    return _SURROGATE.sub(lambda found: _stand_in(f"{ord(found[0]):x}"), text)


def _stand_in(name: str) -> str:
    return f"\ufffd[{name}]"
