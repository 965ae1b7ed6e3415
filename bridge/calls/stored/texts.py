"""Writes a request's JSON body without its secrets. A conversation's earlier messages are not written again."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, Final

from bridge.calls.identity.credentials import redact, without_secrets
from bridge.calls.stored.deltas import Text, text_digest
from bridge.incremental import Array, Item, digest_of, equal_start, mapped
from bridge.jsontext import object_at, write

_CLEAN_MAX: Final = 8192


def redacted_text(body: object, secrets: Sequence[bytes], clean: set[bytes]) -> Text:
    """Returns ``without_secrets`` of a body's JSON. No secret reaches beyond a member or an object in an array."""
    if not (_has_array(body) or _has_array(object_at(body, "request"))):
        return Text.of(without_secrets(write(body), secrets, clean).decode())
    if len(clean) > _CLEAN_MAX:
        clean.clear()
    parts, blocks, digests = list[Any](), list[str](), list[bytes]()
    for written in _parts(object_at(body), ""):
        if isinstance(written, Array):
            # A signature is a new secret in each call, and must not make the earlier results useless.
            used = secrets if _holds_any(written, secrets) else ()
            parts.append(items := mapped(written, (_redacted, *used), partial(_redacted, used)))
            blocks += [items[0][1:], *items[1:]]
            digests += [text_digest(items[0][1:]), *mapped(items, text_digest, text_digest)[1:]]
            continue
        text = redact(written.encode(), secrets).decode()
        if (digest := text_digest(text)) not in clean:
            before, text = text, without_secrets(text.encode(), ()).decode()
            clean.update([digest] if text == before else ())
            digest = text_digest(text)
        parts.append(text)
        blocks.append(text)
        digests.append(digest)
    return Text(blocks, digests, digest_of(parts, _encoded))


def _redacted(secrets: Sequence[bytes], item: str) -> str:
    return "," + without_secrets(item[1:].encode(), secrets).decode()


def _holds_any(texts: Array, secrets: Sequence[bytes]) -> bool:
    searched, absent = texts.result(_holds_any) or ([], ())
    new = "".join(texts[equal_start(searched, texts.items) :])
    whole = "" if all(each in absent for each in secrets) else "".join(texts)
    if any(each.decode() in (new if each in absent else whole) for each in secrets):
        return True
    texts.results[_holds_any] = texts.items, secrets
    return False


def _has_array(value: object) -> bool:
    return any(isinstance(each, Array) for each in object_at(value).values())


def _parts(members: dict[str, Any], after: str) -> Iterator[Any]:
    """Yields an object's JSON in parts. An ``Array`` becomes an array of texts: a comma and one item's JSON."""
    yield "{"
    for number, (name, value) in enumerate(members.items(), 1):
        end = "," if number < len(members) else "}" + after
        if isinstance(value, Array) and value:
            yield from (
                f"{_written(name)}:[",
                mapped(value, _written, lambda each: f",{_written(each)}"),
                f"]{end}",
            )
        elif _has_array(value):
            yield from (f"{_written(name)}:", *_parts(value, end))
        else:
            yield f"{_written(name)}:{_written(value)}{end}"


def _written(value: object) -> str:
    return write(value).decode()


def _encoded(items: list[Item]) -> list[bytes]:
    return [each.value[1:].encode() for each in items]
