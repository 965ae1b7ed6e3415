"""Searches the text of a call or an output for a run's ids and clock readings."""

from __future__ import annotations

from ..lazy import TYPE_CHECKING

if TYPE_CHECKING:
    from ..runs import Run

BODY_BYTES_MAX = 16 << 20
_TOO_SHORT = "-"
_DIGITS, _DECIMAL, _HEX = (
    bytes(48 if each in b"0123456789" + more else 32 for each in range(256))
    for more in (b"", b".", b"abcdefABCDEF")
)
"""Each of these tables turns its characters into zeros, and all others into spaces."""
_FEW_TEXTS = 16
_BLOCK, _BLOCKS_KEPT = 8192, 512
_blocks: dict[str, str] = {}
_searched: dict[str, tuple[str, set[str]]] = {}  # by purpose: the last long text, and parts that it lacks
_ESCAPES = {"n": "\n", "t": "\t", "r": "\r", "b": "\b", "f": "\f"}


def readings_in(run: Run, text: str, purpose: str = "texts") -> list[str]:
    """Returns the renderings of the run's clock readings in a text, and the ids that are not replayed."""
    found, rest = _texts_in(text, _texts_of(run), purpose)
    return found + _numbers_in(rest, [*run.seconds.copy().items()])


def seconds_of(number: str) -> tuple[float, float]:
    """Returns the value and the precision, in seconds, of a time since 1970 in any unit."""
    whole, _, fraction = number.partition(".")
    return float(number) / 10 ** (len(whole) - 10), max(10.0 ** (10 - len(whole) - len(fraction)), 1e-6)


def _texts_of(run: Run) -> list[tuple[str, str]]:
    """Returns a run's texts, except those so short that other text may equal them: a year, a weekday."""
    import re

    found = []
    for text, known in run.texts.copy().items():
        if (longest := known) is None:
            digits = re.findall(r"[0-9]+", text) if len(text) >= 8 or re.search(r"\d:\d\d", text) else []
            longest = run.texts[text] = max(reversed(digits), key=len, default=_TOO_SHORT)
        found.append((text, longest))
    return found


def decoded(url: str, body: bytes) -> str:
    """Returns a call's text without compression, percent-encoding and JSON's escapes."""
    import re
    from urllib.parse import unquote, unquote_plus

    if body.startswith((b"\x1f\x8b", b"\x78\x9c", b"\x78\xda", b"\x78\x01")):
        import zlib

        try:  # noqa: SIM105
            body = zlib.decompressobj(47).decompress(body, BODY_BYTES_MAX)
        except zlib.error:
            pass
    text = body[:BODY_BYTES_MAX].decode(errors="replace")
    if re.match(r"[\w%.\[\]+-]+=\S*\Z", text):
        text = unquote_plus(text)
    elif "\\" in text:
        text = _unescaped(text)
    path, _, query = url.partition("?")
    return f"{unquote(path)}\0{unquote_plus(query)}\0{text}"


def _unescaped(text: str) -> str:
    """Undoes JSON's escapes. It works in blocks, because a prompt repeats those of the one before it."""
    import re

    blocks, at = [], 0
    while at < len(text):
        end = text.find("}", at + _BLOCK) + 1 or len(text)
        if (plain := _blocks.get(block := text[at:end])) is None:
            plain = re.sub(
                r"\\\\*(?:u([0-9a-fA-F]{4})|([ntrbf/\"]))",
                lambda found: chr(int(found[1], 16)) if found[1] else _ESCAPES.get(found[2], found[2]),
                block,
            )
            if end < len(text) and len(block) <= 4 * _BLOCK:
                if len(_blocks) >= _BLOCKS_KEPT:
                    _blocks.clear()
                _blocks[block] = plain
        blocks.append(plain)
        at = end
    return "".join(blocks)


def occurring(purpose: str, parts: list[str], text: str) -> list[str]:
    """Returns the parts that are in a text. The start that it shares with the last one is not searched again."""
    (last, absent), shared = _searched.get(purpose, ("", set())), 0
    while shared + _BLOCK <= len(last) and text.startswith(last[shared : shared + _BLOCK], shared):
        shared += _BLOCK
    found = [each for each in parts if text.find(each, max(0, shared - len(each)) if each in absent else 0) >= 0]
    if parts and _BLOCK <= len(text) <= _BLOCK * _BLOCKS_KEPT:
        _searched[purpose] = text, set(parts).difference(found)
    return found


def _runs_of(table: bytes, text: str, shortest: int) -> set[str]:
    """Returns the runs of a table's characters with at least this length. A pattern with a set is far slower."""
    import re

    marks = text.encode("ascii", "replace").translate(table)
    return {text[found.start() : found.end()] for found in re.finditer(b"0" * shortest + b"0*", marks)}


def ids_in(text: str, ids: list[tuple[str, str]]) -> dict[str, str]:
    """Returns, by key, the ids whose start or end is in a text. ``ids`` has pairs of a key and an id."""
    digits = " ".join(_runs_of(_HEX, text, 6)).lower() if ids else ""
    return {key: each for key, each in reversed(ids) if each[:6] in digits or each[-8:] in digits}


def _texts_in(text: str, texts: list[tuple[str, str]], purpose: str) -> tuple[list[str], str]:
    """Returns the texts that occur whole and outside a longer one, newest first, and the text without them."""
    lengths = [len(longest) for _, longest in texts if longest.isdigit()]
    if len(lengths) > _FEW_TEXTS:  # one pass rules most of them out
        digits = _runs_of(_DIGITS, text, min(lengths)) | {""}
    else:
        digits = {longest for _, longest in texts} - {_TOO_SHORT}
    candidates = occurring(purpose, [each for each, longest in reversed(texts) if longest in digits], text)
    found = set()
    for each in sorted(candidates, key=len, reverse=True):
        if each in text and len(pieces := _split_at_whole(text, each)) > 1:
            text = "\0".join(pieces)
            found.add(each)
    return [each for each in candidates if each in found], text


def _split_at_whole(text: str, part: str) -> list[str]:
    """Splits a text where a part is not inside a longer number or time. A pattern for each part would be slow."""
    import re

    begins, ends = re.compile(r"(?<![0-9])(?<![0-9]:)").match, re.compile(r"(?!:?[0-9])").match
    pieces, start, at = [], 0, text.find(part)
    while at >= 0:
        if begins(text, at) and ends(text, at + len(part)):
            pieces.append(text[start:at])
            start = at + len(part)
        at = text.find(part, max(start, at + 1))
    return [*pieces, text[start:]]


def _numbers_in(text: str, seconds: list[tuple[float, bool]]) -> list[str]:
    """Returns the numbers that are a reading, cut or rounded, in seconds or a smaller unit.

    Libraries read the clock all the time, so a whole second of theirs would often equal a timestamp in the data.
    """
    import re
    from bisect import bisect_left

    if not seconds:
        return []
    precise, own = sorted(each for each, _ in seconds), sorted(each for each, library in seconds if not library)
    found = {}
    numbers = " ".join(_runs_of(_DECIMAL, text, 10))
    for number in set(re.findall(r"(?<![0-9.])[0-9]{10}(?:[0-9]{3}){0,3}(?:\.[0-9]+)?(?![0-9])", numbers)):
        value, step = seconds_of(number)
        readings = precise if step <= 1e-3 else own
        index = bisect_left(readings, value - step / 2)
        if index < len(readings) and readings[index] < value + step:
            found[number] = value
    return sorted(found, key=found.__getitem__, reverse=True)
