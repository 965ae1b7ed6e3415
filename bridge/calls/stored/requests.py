"""Stored requests: their form without credentials, the ``request`` member of an intent, and their diff.

Steps match by their keys. Only a resume and ``test`` read the member.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from difflib import unified_diff
from functools import partial
from hashlib import sha256
from typing import Any, Final, NamedTuple

from bridge.calls.content.answers import without_ids
from bridge.calls.identity.credentials import redact, redacted_address, secrets_of, without_secrets
from bridge.calls.identity.keys import Call, multipart_fields
from bridge.calls.identity.volatile import steady_body, steady_headers
from bridge.calls.services.apis import MODELS, Api
from bridge.calls.stored.deltas import Delta, DeltaWriter, Text, text_at, text_digest
from bridge.calls.stored.ledger import CallPhase
from bridge.calls.stored.passages import text_of
from bridge.calls.stored.storage import asks_for_secret
from bridge.errors import MalformedJson
from bridge.incremental import Array, Item, digest_of, equal_ends, equal_start, mapped
from bridge.jsontext import Json, object_at, parse, write

_SECRETS_KEPT: Final = 64
_CLEAN_MAX: Final = 8192
_RESUMED: Final = 4
_CONTEXT_LINES: Final = 2
_CONTEXT_CHARACTERS: Final = 80
_COMPARED_LINES_MAX: Final = 2000


Hide = Callable[[Any], Any]
"""Returns a JSON value without its secrets."""


def hide_nothing(value: Any) -> Any:
    """The default ``Hide``."""
    return value


class StoredRequest(NamedTuple):
    """A request without its credentials.

    Attributes:
        line: method, target, path and query.
        headers: the headers that tell calls apart.
        text: the body. A form's fields are a JSON object.
        omitted: the reason why the body is not here, or "".
    """

    line: str
    headers: Mapping[str, str]
    text: str = ""
    omitted: str = ""

    @property
    def body(self) -> object:
        """The parsed body, or else its text."""
        with suppress(MalformedJson):
            return parse(self.text)
        return self.text

    def hidden(self, hide: Hide) -> StoredRequest:
        """Returns the request without the secrets, or their stand-ins, that an export still has in it."""
        return self._replace(line=hide(self.line), headers=hide(dict(self.headers)), text=hide(self.text))

    def steady(self, api: str) -> StoredRequest:
        """Returns the request without a model call's volatile parts, which would only clutter a diff."""
        if api not in MODELS:
            return self
        body = steady_body(Api(api), self.body, is_stateless=False)
        text = write(body).decode() if isinstance(body, dict) else self.text
        return self._replace(headers=steady_headers(self.headers, is_stateless=False), text=text)


class RequestWriter:
    """Makes the ``request`` members of one run."""

    def __init__(self) -> None:
        self._deltas = DeltaWriter()
        self._secrets: dict[bytes, None] = {}  # a prompt may quote the credential of an earlier call
        self._clean: set[bytes] = set()

    def resume(self, earlier: StoredRequests) -> None:
        """Lets this run's requests refer to the last prompts of the runs and turns before it."""
        for position in earlier.prompts[-_RESUMED:]:
            text = request.text if (request := earlier.get(position)) else ""
            self._deltas.encode(position, text, len(text))

    @property
    def secrets(self) -> list[bytes]:
        """The credentials of the run's latest calls."""
        return [*self._secrets]

    def note_secrets(self, call: Call, path: str, headers: Mapping[str, str]) -> list[bytes]:
        """Remembers the credentials of a call, whether it is sent or replayed. Returns all known secrets."""
        # A long segment of the path may be a webhook's secret, but more often is an id that prompts should show.
        for each in (*secrets_of("?" + path.partition("?")[2], headers, call.body), *call.fresh.secret_bytes()):
            self._secrets[each] = self._secrets.pop(each, None)
        secrets = [*self._secrets]
        self._secrets = dict.fromkeys(secrets[-_SECRETS_KEPT:])
        return secrets

    def redacted(
        self, call: Call, path: str, headers: Mapping[str, str], data: bytes, hide: Hide = hide_nothing
    ) -> StoredRequest:
        """Returns a request without its credentials.

        Args:
            call: the request's identity.
            path: the request's path and query.
            headers: all headers of the request, by lower-case name.
            data: the request's body, decompressed.
            hide: leaves further secrets out.
        """
        request, text = self.in_blocks(call, path, headers, data, hide)
        return request._replace(text=str(text or ""))

    def in_blocks(
        self, call: Call, path: str, headers: Mapping[str, str], data: bytes, hide: Hide
    ) -> tuple[StoredRequest, Text | None]:
        """Returns the ``redacted`` request, and its body apart in blocks that ``member`` need not read again."""
        of_model = call.api in MODELS
        secrets = self.note_secrets(call, path, headers)

        def clean(text: str) -> str:
            return without_secrets(hide(text).encode(errors="replace"), secrets).decode(errors="replace")

        line = clean(f"{call.label.partition(' ')[0]} {call.target}{redacted_address(path, of_model=of_model)}")
        request = StoredRequest(line, {name: clean(value) for name, value in sorted(call.headers.items())})
        if data and asks_for_secret(call, headers):
            return request._replace(omitted="it goes to a store of secrets"), None
        body = multipart_fields(data, headers.get("content-type", "")) if call.body is None else call.body
        if call.private and isinstance(body, dict):
            body = {name: value for name, value in body.items() if name not in call.private}
        try:
            if body is None:
                text = Text.of(without_secrets(hide(data.decode()).encode(), secrets, self._clean).decode())
            else:
                text = redacted_text(hide(without_ids(body)), secrets, self._clean)
        except UnicodeDecodeError:
            return request._replace(omitted=f"it is {len(data):,} bytes that are not text"), None
        return request, text

    def member(self, position: int, request: StoredRequest, new_max: int, text: Text | None = None) -> Json:
        """Returns the ``request`` member for the entry at a position, with at most ``new_max`` new characters."""
        head = {"line": request.line, "headers": request.headers}
        text = text or Text.of(request.text)
        if request.omitted or (delta := self._deltas.encode(position, text, new_max)) is None:
            return head | {"omitted": request.omitted or "it is too large for the journal"}
        return head | {"body": delta, "digest": text.digest[:16]}


class StoredRequests:
    """The requests in one journal. Each is put together only when it is asked for.

    Attributes:
        prompts: the positions of the model calls' requests.
    """

    def __init__(self) -> None:
        self.prompts: list[int] = []
        self._members: dict[int, Json] = {}
        self._deltas: dict[int, Delta] = {}
        self._newest: list[Any] = []  # the delta to which passages belong

    def apply(self, position: int, body: Mapping[str, Any]) -> None:
        """Notes the request in the body of a ``call`` entry, if it has one, or one of its ``passages``."""
        if body.get("phase") == CallPhase.CONTENT and "text" in body and None in self._newest:
            self._newest[self._newest.index(None)] = text_of(body)
        elif "request" in body:
            member = self._members[position] = body["request"]
            self._deltas[position] = self._newest = [*member.get("body", ())]
            if body.get("api", Api.HTTP) in MODELS:
                self.prompts.append(position)

    def get(self, position: int) -> StoredRequest | None:
        """Returns the request of the ``intent`` or ``held`` entry at a position, or None if it has none."""
        if (member := self._members.get(position)) is None:
            return None
        request = StoredRequest(member["line"], member["headers"], omitted=member.get("omitted", ""))
        if request.omitted:
            return request
        with suppress(LookupError):
            if _digest(text := text_at(position, self._deltas)) == member["digest"]:
                return request._replace(text=text)
        return request._replace(omitted="an earlier entry that it refers to is missing or damaged")


def _digest(text: str) -> str:
    return sha256(text.encode()).hexdigest()[:16]


# -----------------------------------------------------------------------------------------------------------------
# A request's JSON body without its secrets. A conversation's earlier messages are not written again.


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


# -----------------------------------------------------------------------------------------------------------------
# Diffs.


def diff(old: StoredRequest, new: StoredRequest) -> list[str]:
    """Returns the differences between two requests, or [] if there are none to show.

    Each line starts with ``@ `` and a place, ``- `` and old text, ``+ `` and new text, or two spaces and context.
    """
    heads = (
        {"(request)": each.line} | {f"(header {n})": v for n, v in each.headers.items()} for each in (old, new)
    )
    lines = [*_diff_members(*heads)]
    return lines if old.omitted or new.omitted else [*lines, *diff_values(old.body, new.body)]


def diff_values(old: object, new: object, path: str = "$") -> Iterator[str]:
    """Yields the lines of ``diff`` for two JSON values. ``...`` stands for a value that is absent."""
    if isinstance(old, dict) and isinstance(new, dict):
        yield from _diff_members(*({_member_path(path, n): v for n, v in each.items()} for each in (old, new)))
    elif isinstance(old, list) and isinstance(new, list):
        # An inserted or a dropped message must not make all later ones differ.
        skipped = 0 if len(old) == len(new) else equal_ends(old, new)[1]
        items = (enumerate(each[: len(each) - skipped]) for each in (old, new))
        yield from _diff_members(*({f"{path}[{at}]": value for at, value in each} for each in items))
    elif old != new or isinstance(old, bool) != isinstance(new, bool):
        yield f"@ {path}"
        are_texts = isinstance(old, str) and isinstance(new, str)
        yield from _diff_lines(*(_lines(each, is_text=are_texts) for each in (old, new)))


def _diff_members(old: Mapping[str, object], new: Mapping[str, object]) -> Iterator[str]:
    for path in {**new, **old}:
        yield from diff_values(old.get(path, ...), new.get(path, ...), path)


def _member_path(path: str, name: str) -> str:
    return f"{path}.{name}" if name.isidentifier() else f"{path}[{name!r}]"


def _lines(value: object, *, is_text: bool) -> list[str]:
    if value is ...:
        return []
    return (str(value) if is_text else json.dumps(value, indent=2, ensure_ascii=False)).split("\n")


def _diff_lines(old: list[str], new: list[str]) -> Iterator[str]:
    start, end = (max(0, each - _CONTEXT_LINES) for each in equal_ends(old, new))
    old, new = old[start : len(old) - end], new[start : len(new) - end]
    if len(old) == len(new):
        for at in (at for at in range(len(old)) if old[at] != new[at]):
            old[at], new[at] = _shortened(old[at], new[at])
    if len(old) + len(new) > _COMPARED_LINES_MAX:  # aligning them may take quadratic time
        yield from (f"{sign} {line}" for sign, lines in (("-", old), ("+", new)) for line in lines)
        return
    for line in [*unified_diff(old, new, n=_CONTEXT_LINES, lineterm="")][3:]:
        yield "  …" if line.startswith("@@") else f"{line[0]} {line[1:]}"


def _shortened(old: str, new: str) -> tuple[str, str]:
    """Returns two lines without the long stretches that they share at their start and end."""
    start, end = (max(0, each - _CONTEXT_CHARACTERS) for each in equal_ends([*old], [*new]))
    before, after = "…" * bool(start), "…" * bool(end)
    return f"{before}{old[start : len(old) - end]}{after}", f"{before}{new[start : len(new) - end]}{after}"
