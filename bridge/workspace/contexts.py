"""Names a conversation's directory. The agent is given that name as its ``contextId``, and so finds it."""

from __future__ import annotations

import re
from hashlib import sha256
from typing import Final
from unicodedata import is_normalized

NAME_BYTES_MAX: Final = 200

_DERIVED: Final = re.compile(r".*~[0-9a-f]{32}", re.IGNORECASE)


def is_name(text: str) -> bool:
    """Returns whether a text is the name of a visible directory, in the one form that file systems agree on."""
    is_plain = text.isprintable() and not re.search(r"\A[. ]|[/\\]", text) and is_normalized("NFC", text)
    return is_plain and 0 < len(text.encode()) <= NAME_BYTES_MAX


def directory_name(context: str) -> str:
    """Returns a context's id if it is a name, and otherwise a name derived from it. No two ids share a name."""
    if is_name(context) and not _DERIVED.fullmatch(context):
        return context
    digest = sha256(context.encode(errors="surrogatepass")).hexdigest()
    return f"{re.sub(r'[^A-Za-z0-9]', '_', context[:40])}~{digest[:32]}"
