"""Edits the texts inside JSON, base64, compressed data, archives and streams.

What is unchanged keeps its bytes.
"""

from __future__ import annotations

import gzip
import io
import json
import re
import struct
import zipfile
import zlib
from base64 import b64decode, b64encode
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import accumulate, pairwise
from typing import AnyStr

from bridge.calls.content.streams import decoded as parsed
from sidecar.base.util.encoding import decoded

Edit = Callable[[bytes, str], bytes]
"""Returns a plain text as it should be. The second argument is the name of its JSON member, or ""."""

BYTES_MAX = 256 << 20
_DEPTH_MAX = 8
_STRING = rb'"[^"\\]*+(?:\\.[^"\\]*+)*+"'
_MEMBER = re.compile(
    rb"(?:(?P<name>%b)\s*:\s*)?(?P<value>%b(?!\s*:)|(?<![\w.+-])\d+(?![\w.]))|%b" % ((_STRING,) * 3)
)
_BASE64 = re.compile(rb"(?<![\w+/-])(?:(?:[A-Za-z0-9+/]{60,76}\r?\n)+[A-Za-z0-9+/]+|[\w+/-]{12,})={0,2}")
STREAMED = frozenset({"content", "text", "delta", "arguments", "partial_json", "thinking", "input", "response"})
_PLACE = re.compile(rb'"(?:\w*[iI]ndex|item_id|artifactId|messageId)":\s*"?([\w-]+)')
_WHOLE_EVENT = re.compile(rb'\{\s*"type":\s*"(?![\w.]*delta)')
_PRELUDE = struct.Struct(">II")


def as_bytes(text: str) -> bytes:
    """Returns any text of a JSON document as bytes."""
    return text.encode(errors="surrogatepass")


def as_text(data: bytes) -> str:
    """Undoes ``as_bytes``."""
    return data.decode(errors="surrogatepass")


def split_like(pieces: Sequence[AnyStr], whole: AnyStr) -> list[AnyStr]:
    """Returns a text in pieces as long as some others. The last one takes up any difference."""
    ends = [0, *accumulate(map(len, pieces[:-1])), None]
    return [whole[start:end] for start, end in pairwise(ends)]


def edited(
    data: bytes, edit: Edit, name: str = "", depth: int = _DEPTH_MAX, bytes_max: int = BYTES_MAX,
    unchanged: set[int] | None = None,
) -> bytes:  # fmt: skip
    """Returns data in which ``edit`` has changed each text, however it is wrapped.

    Compressed data is opened up to ``bytes_max``, which the parts inside it share by their sizes. ``unchanged``
    has the hashes of JSON members that earlier calls have left alone. Those are skipped, and more are added.
    """
    skipped = set() if unchanged is None else unchanged

    def member(found: re.Match[bytes]) -> bytes:
        if (key := hash(old := found[0])) in skipped:
            return old
        if (new := _member(found, inner)) == old and unchanged is not None:
            unchanged.add(key)
        return new

    def inner(content: bytes, name: str = "") -> bytes:
        return edited(content, edit, name, depth - 1, bytes_max * len(content) // max(len(data), len(content), 1))

    if not depth:
        return edit(data, name)
    if (layer := _unwrapped(data, bytes_max)) is not None:
        content, wrap = layer
        return data if (new := inner(content)) == content else wrap(new)
    if data.startswith(b"PK\3\4"):
        with suppress(zipfile.BadZipFile, zlib.error, EOFError, NotImplementedError, RuntimeError, ValueError):
            return _zip(data, lambda part, share: edited(part, edit, "", depth - 1, share), bytes_max)
    if data.lstrip()[:1] in (b"{", b"[") and parsed(data) is not None:
        return _MEMBER.sub(member, data)
    return _BASE64.sub(lambda found: _base64(found[0], inner), edit(data, name))


def _unwrapped(data: bytes, bytes_max: int) -> tuple[bytes, Callable[[bytes], bytes]] | None:
    """Returns the content of compressed data or of UTF-16, and the function that wraps it again."""
    if data.startswith(b"\x1f\x8b") and (content := decoded(data, "gzip", bytes_max)):
        return content, lambda new: gzip.compress(new, mtime=0)
    if data[:2] in (b"x\1", b"x^", b"x\x9c", b"x\xda") and (content := decoded(data, "deflate", bytes_max)):
        return content, zlib.compress
    if encoding := {BOM_UTF16_LE: "utf-16-le", BOM_UTF16_BE: "utf-16-be"}.get(data[:2]):
        with suppress(UnicodeError):
            return data.decode(encoding).encode(), lambda new: new.decode(errors="replace").encode(encoding)
    return None


def _zip(data: bytes, inner: Callable[[bytes, int], bytes], bytes_max: int) -> bytes:
    out, is_changed = io.BytesIO(), False
    with zipfile.ZipFile(io.BytesIO(data)) as old, zipfile.ZipFile(out, "w") as new:
        if (size := sum(each.file_size for each in old.infolist())) > bytes_max:
            return data
        for each in old.infolist():
            content = inner(before := old.read(each), bytes_max * each.file_size // (size or 1))
            is_changed |= content != before
            new.writestr(each, content)
    return out.getvalue() if is_changed else data


def _name(found: re.Match[bytes]) -> str:
    return found["name"][1:-1].decode(errors="replace") if found["name"] else ""


def _member(found: re.Match[bytes], inner: Edit) -> bytes:
    """Edits a string or a whole number of a JSON text."""
    if not (literal := found["value"]) or not isinstance(value := parsed(literal), str | int):
        return found[0]
    new = inner(old := as_bytes(str(value)), _name(found))
    return (
        found[0]
        if new == old
        else _with_value(found, new if literal.isdigit() and new.isdigit() else _literal(literal, as_text(new)))
    )


def _literal(old: bytes, text: str) -> bytes:
    return as_bytes(json.dumps(text, ensure_ascii=old.isascii()))


def _with_value(found: re.Match[bytes], literal: bytes) -> bytes:
    return found[0][: found.start("value") - found.start()] + literal


def _base64(text: bytes, inner: Callable[[bytes], bytes]) -> bytes:
    lines = text.split()
    bare, alphabet = b"".join(lines).rstrip(b"="), b"-_" if re.search(rb"[-_]", text) else b"+/"
    try:
        old = b64decode(bare + b"==", alphabet)
        if not old.startswith((b"\x1f\x8b", b"x", b"PK", BOM_UTF16_LE, BOM_UTF16_BE)) and len(old) < 200:
            old.decode()  # most long words decode to noise
    except ValueError:
        return text
    if (new := inner(old)) == old:
        return text
    encoded = b64encode(new, alphabet)
    encoded = encoded if text.endswith(b"=") or not len(bare) % 4 else encoded.rstrip(b"=")
    return (b"\r\n" if b"\r" in text else b"\n").join(split_like(lines, encoded))


def edited_stream(data: bytes, edit: Edit) -> bytes:
    """Like ``edited``, for JSON events. A text that arrives in pieces is edited as a whole."""
    lines, literals = data.split(b"\n"), dict[tuple[int, int], bytes]()
    texts: dict[object, list[tuple[tuple[int, int], bytes, str]]] = {}
    for number, line in enumerate(lines):
        place = None if _WHOLE_EVENT.match(line, max(0, line.find(b"{"))) else (*_PLACE.findall(line),)
        for found in _MEMBER.finditer(line) if place is not None else ():
            name = _name(found)
            if (name in STREAMED or name.startswith("reasoning")) and isinstance(
                piece := parsed(found["value"]), str
            ):
                texts.setdefault((name, place), []).append(((number, found.start()), found["value"], piece))
    for slots in texts.values():
        pieces = [piece for _, _, piece in slots]
        new = split_like(pieces, as_text(edited(as_bytes("".join(pieces)), edit)))
        for (at, literal, piece), text in zip(slots, new, strict=True):
            literals[at] = literal if text == piece else _literal(literal, text)

    def line_edited(number: int, line: bytes) -> bytes:
        def member(found: re.Match[bytes]) -> bytes:
            if (literal := literals.get((number, found.start()))) is not None:
                return _with_value(found, literal)
            return _member(found, lambda text, name: edited(text, edit, name))

        is_json = re.match(rb'(?:data:)?[\s,]*[{\["]', line)
        return _MEMBER.sub(member, line) if is_json else edited(line, edit)

    return b"\n".join(line_edited(*each) for each in enumerate(lines))


def edited_frames(data: bytes, edit: Edit) -> bytes:
    """Like ``edited_stream``, for ``application/vnd.amazon.eventstream``, whose frames have checksums."""
    frames = [*_frames(data)]
    wrapped = [re.search(rb'"bytes":\s*"((?:[A-Za-z0-9+/=]{4})*)"', payload) for _, payload in frames]
    events = [b64decode(found[1]) if found else raw for found, (_, raw) in zip(wrapped, frames, strict=True)]
    old = b"\n".join(each.replace(b"\n", b" ") for each in events)
    if not frames or (new := edited_stream(old, edit)) == old:
        return data
    result = bytearray()
    for (headers, before), found, event in zip(frames, wrapped, new.split(b"\n"), strict=True):
        payload = before.replace(found[1], b64encode(event)) if found else event
        frame = _PRELUDE.pack(16 + len(headers) + len(payload), len(headers))
        frame += zlib.crc32(frame).to_bytes(4) + headers + payload
        result += frame + zlib.crc32(frame).to_bytes(4)
    return bytes(result)


def _frames(data: bytes) -> Iterator[tuple[bytes, bytes]]:
    at = 0
    while at + 16 <= len(data):
        length, headers = _PRELUDE.unpack_from(data, at)
        yield data[at + 12 : at + 12 + headers], data[at + 12 + headers : at + length - 4]
        at += max(16, length)
