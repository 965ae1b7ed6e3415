"""Reading of text files however an editor saved them: byte order marks, UTF-16, Windows-1252, any line ending."""

from __future__ import annotations

import io
import json
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

BOM = "\ufeff"


def encoding_of(start: bytes) -> str:
    """Returns the Unicode encoding of a file that begins with these bytes and, as text, with ASCII."""
    return json.detect_encoding(start[:4]).removesuffix("-sig")


def lines(file: BinaryIO) -> Iterator[str]:
    """Yields a file's lines, without line endings and byte order marks. Undecodable bytes become U+FFFD."""
    buffered = file if isinstance(file, io.BufferedReader) else io.BufferedReader(file)  # type: ignore[type-var]
    encoding = encoding_of(buffered.peek(4))
    utf8 = encoding == "utf-8"
    text = io.TextIOWrapper(buffered, "latin-1" if utf8 else encoding, "replace")
    try:
        for line in text:
            decoded = _utf8_or_windows(line.encode("latin-1")) if utf8 else line
            yield decoded.removeprefix(BOM).removesuffix("\n")
    finally:
        if not buffered.closed:
            text.detach()


def decoded(content: bytes) -> str:
    """Returns a whole file as text; see ``lines``."""
    return "".join(f"{line}\n" for line in lines(io.BytesIO(content)))


def read(path: str | Path) -> bytes:
    """Returns a text file as UTF-8 with line feeds, for a parser that takes bytes. Raises OSError."""
    return decoded(Path(path).expanduser().read_bytes()).encode()


def _utf8_or_windows(line: bytes) -> str:
    try:
        return line.decode()
    except UnicodeDecodeError:
        return line.decode("cp1252", "replace")
