"""Searches the results of many SQL statements for secrets at once.

``SecretSearch`` takes a JSON text apart, and searches each value. Results repeat their columns, and most cells are
plain words and numbers. So it is given each value once, and only if that has a sign of a secret or of a wrapping.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec

from bridge.calls.identity.detector import signs_in
from sidecar.base.util.layers import as_bytes, as_text, edited
from sidecar.base.util.secret_search import SecretSearch

_ARRAY = msgspec.json.Decoder(list[msgspec.Raw])
_STRING = rb'"[^"\\]*+(?:\\.[^"\\]*+)*+"'
_VALUE = re.compile(rb"%b(?:\s*+:\s*+(?:%b|[\w.+-]*+))?" % (_STRING, _STRING))
"""A string; or a member's name, with its value unless that is an array or an object."""
_SUSPECT = rb'\\|"x[\^\xda]|"label"'
"""An escape, the start of deflated data, or a member that may be cut. Other packed data has escapes."""
_LONG_WORD = rb"[\w+/-]{12}"


def has_secret(search: SecretSearch, results: Sequence[str]) -> bool:
    """Does what ``search.finds_in(results)`` does."""
    objects = [each for each in results if each.endswith("}")]
    text = as_bytes(f"[{','.join(objects)}]")
    if any(each in text for each in search.known) or not _is_array_of(len(objects), text):
        return search.finds_in([*results])
    values = dict.fromkeys(_VALUE.findall(text))
    joined = b" ".join(values)
    patterns = [_SUSPECT, *map(re.escape, signs_in(joined.lower())), *[_LONG_WORD] * _has_base64(joined)]
    is_suspect = re.compile(b"|".join(patterns)).search
    suspects = [_document(each) for each in values if is_suspect(each.lower())]
    return search.finds_in([*suspects, *(each for each in results if not each.endswith("}"))])


def _is_array_of(count: int, text: bytes) -> bool:
    try:
        return len(_ARRAY.decode(text)) == count
    except (msgspec.DecodeError, RecursionError):
        return False


def _has_base64(text: bytes) -> bool:
    """Returns whether a word of a plain text would be opened. Ids and times are long, but decode to noise."""
    layers = []

    def note(layer: bytes, _name: str) -> bytes:
        layers.append(layer)
        return layer

    edited(text, note, depth=1)
    return len(layers) > 1


def _document(value: bytes) -> str:
    """Returns a JSON text with one match of ``_VALUE``. A name by itself is not searched."""
    if value.rstrip().endswith(b":"):
        return ""
    return as_text((b"[%b]" if re.fullmatch(_STRING, value) else b"{%b}") % value)
