"""Reading of the text files that users give. They are UTF-8, with or without a byte order mark."""

from __future__ import annotations

import errno
from contextlib import suppress
from pathlib import Path


def decoded(content: bytes) -> str:
    """Returns a file's content as text, with line feeds.

    Raises:
        OSError: it is not UTF-8. The message quotes nothing, because the file may hold a secret.
    """
    with suppress(UnicodeDecodeError):
        if "\0" not in (text := content.decode("utf-8-sig")):
            return text.replace("\r\n", "\n").replace("\r", "\n")
    raise OSError(errno.EILSEQ, "it is not UTF-8 text; save it as UTF-8")


def read(path: str | Path) -> bytes:
    """Returns a text file for a parser that takes bytes. Raises OSError."""
    return decoded(Path(path).expanduser().read_bytes()).encode()
