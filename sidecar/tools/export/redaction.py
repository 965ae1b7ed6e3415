"""Rewrites a journal with stand-ins for its secrets, so that it is still a test of the same agent.

A digest of a text would confirm a guess of the secret in it. So a call that had one loses its keys, and a test
finds it by its outline, which gets the digests of the new texts, and by its stored request.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from hashlib import sha256
from itertools import islice, product
from typing import Any

from bridge.calls.content.streams import decoded as parsed
from bridge.calls.identity import keys
from bridge.calls.identity.credentials import REDACTED
from bridge.calls.identity.detector import kind_of_member
from bridge.calls.services.apis import MODELS
from bridge.calls.stored.commands import Result
from bridge.calls.stored.ledger import CallPhase, content_members, content_of, step_of
from bridge.calls.stored.passages import is_passage, searchable
from bridge.calls.stored.requests import RequestWriter, StoredRequest, StoredRequests
from bridge.forks.secrets import UNKNOWN, StandIns, random_values
from bridge.journal import CONTENT_BEGINS, REDACTION, Draft, Entry, Kind, chain, tip_of
from bridge.jsontext import Json, object_at, parse_stored, write
from bridge.lifecycle.envelope import digest_of_message, handoff_id
from bridge.secret_names import SECRET_STORE
from bridge.step_kinds import StepKind, kind_of_entry
from bridge.workspace.history import chunks_of, content_body
from bridge.workspace.tree import from_row
from sidecar.base.config.recording import ANSWER_BYTES_LIMIT
from sidecar.base.util.encoding import decoded
from sidecar.base.util.layers import as_bytes, as_text, edited, edited_frames, edited_stream, split_like
from sidecar.host.workspace.directory import CHUNK_BYTES

_KEYS = ("key", "masked_key")
_DROPPED = (
    "steady_key",
    "frame_key",
    "results",
    "result_values",
    "local_values",
    "deploy",
    "started",
    "caller_keys",
)
_OWN_MEMBERS = frozenset({"sealed", "outline", "request", "phase", "api", "effect", "text", "base64", "changes"})
_ENCRYPTED, _FERNET = frozenset({"sealed", "headers", "cookies", "digests", "address"}), "gAAAAA"
"""The members that hold the sidecar's ciphertexts, and how these begin. They may look like a key by chance."""
_NAMES = frozenset({"role", "state", "kind", "reason", "type"})
_DIGEST = re.compile(rb"\b[0-9a-f]{64}\b")
_CUT_LABEL = 84
"""The length of a command's or a statement's label that has been cut."""
_GUESSED_BYTES, _GUESSES_MAX = 4 << 20, 4096
_CUT = re.compile(rb"""\A|\Z|(?<=[\s"'=:(])|(?=[\s"',.;)])""")
_EXCERPT_CUTS, _EXCERPTS_MAX = 60, 20_000
_INPUTS = (Kind.DISPATCHED, Kind.INPUT, Kind.RESOLVED)


class Redaction:
    """One task's journal. ``learn`` comes before ``entries``.

    Args:
        secrets: shared by the tasks of a conversation, whose prompts quote each other.
        unseal: returns the members in an entry's ``sealed``, or {}. Without it, they stay encrypted.

    Attributes:
        found: the kinds of secrets by their places, in words.
        caveats: what may make a test of the result fail.
        has_clear: the journal holds a secret itself, and not only the digest of a request that hides it.
        has_own: the agent has had one of the secrets before it was given it.
    """

    def __init__(
        self, task: str, entries: Sequence[Entry], secrets: StandIns, unseal: Callable[[str], Json] | None = None
    ) -> None:
        self._task, self._entries, self._secrets, self._unseal = task, entries, secrets, unseal
        self.found: dict[str, dict[str, None]] = {}
        self.caveats: dict[str, None] = {}
        self.has_clear = self.has_own = False
        self._is_learning, self._place, self._is_input = True, "", False
        self._is_own: dict[bytes, bool] = {}  # by each secret so far, whether the agent had it before it was given
        self._digests: dict[bytes, bytes] = {}  # the digest of each new text, by the old text's digest
        self._unexcerpted: dict[bytes, bytes] = {}
        self._excerpts = 0
        self._keys: dict[str, str] = {}
        self._unchanged: set[int] = set()  # see ``edited``; it holds until ``_digests`` grows
        self._plain: set[int] = set()  # hashes of the values of requests that neither have nor hide a secret

    def learn(self) -> None:
        """Adds the journal's secrets to the others."""
        self._bodies()

    def entries(self) -> list[Entry]:
        """Returns the redacted journal, and fills in ``found``."""
        self._is_learning, result = False, list[Entry]()
        bodies = self._bodies()
        own = [
            as_text(self._secrets.of(each)) for each, is_own in self._is_own.items() if is_own or each.isalpha()
        ]
        for entry, body in zip(self._entries, bodies, strict=True):
            if entry.kind is Kind.DISPATCHED and isinstance(body, dict):
                body |= {"handoff": handoff_id(body["intent"]), REDACTION: {"own": own}}
            draft = Draft(entry.kind, body if isinstance(body, bytes) else write(body))
            result += chain(tip_of(self._task, result), entry.fence, entry.at, [draft])
        return result

    # --- texts --------------------------------------------------------------------------------------------------

    def _edit(self, text: bytes, name: str = "") -> bytes:
        """See ``layers.Edit``."""
        kind = kind_of_member(name, text) if name and len(text) < 1000 else ""
        if self._is_learning:
            if kind:
                self._secrets.add(text, kind)
            else:
                self._secrets.learn(text)
            return text
        if kind and text in self._secrets.kinds:
            self._met(text)
            new = self._secrets.of(text)
        else:
            new = text if name in _NAMES and text.isalpha() else self._secrets.replaced(text, self._met)
        self._note_digests(text, new)
        self._unexcerpted |= {text: new} if self._is_input and text != new else {}
        return _DIGEST.sub(lambda found: self._digests.get(found[0], found[0]), new) if self._digests else new

    def _met(self, secret: bytes) -> None:
        self.found.setdefault(self._place, {})[self._secrets.kinds[secret]] = None
        self.has_clear = True
        if secret not in self._is_own:
            self._is_own[secret] = not self._is_input
            self.has_own |= not self._is_input
            self._note_digests(secret, self._secrets.of(secret))

    def _note_digests(self, old: bytes, new: bytes) -> None:
        """Lets the digests of a text follow it where the text itself is not stored, as in SQL's parameters."""
        if old == new:
            return
        count = len(self._digests)
        for end in (b"", b"\n"):
            self._digests[sha256(old + end).hexdigest().encode()] = sha256(new + end).hexdigest().encode()
        before, after = (keys.leaf_digest(each.decode(errors="replace")).encode() for each in (old, new))
        self._digests[before] = after
        if len(self._digests) > count:
            self._unchanged.clear()
            self._plain.clear()

    def _note_excerpts(self) -> None:
        """Notes the digests of the stretches around the secrets so far, which an agent may have cut out."""
        while self._unexcerpted:
            old, new = self._unexcerpted.popitem()
            cuts = [each.start() for each in _CUT.finditer(old)] if len(old) == len(new) else []
            changed = [
                at for at in range(1, len(cuts)) if old[cuts[at - 1] : cuts[at]] != new[cuts[at - 1] : cuts[at]]
            ]
            starts = {at: None for each in changed for at in range(max(0, each - _EXCERPT_CUTS), each)}
            for at in starts:
                for end in cuts[at + 1 : at + _EXCERPT_CUTS]:
                    if self._excerpts < _EXCERPTS_MAX and old[cuts[at] : end] != new[cuts[at] : end]:
                        self._excerpts += 1
                        self._note_digests(old[cuts[at] : end], new[cuts[at] : end])

    def _text(self, text: str, name: str = "") -> str:
        unchanged = self._secrets.searched if self._is_learning else self._unchanged
        return as_text(edited(as_bytes(text), self._edit, name, unchanged=unchanged))

    def _value(self, value: Any, name: str = "") -> Any:
        if isinstance(value, dict):
            return {self._text(key): self._value(each, key) for key, each in value.items()}
        if isinstance(value, list):
            return [self._value(each, name) for each in value]
        if type(value) is int and name and kind_of_member(name, b"%d" % value):
            return int(self._edit(b"%d" % value, name))
        is_text = isinstance(value, str) and not (name in _ENCRYPTED and value.startswith(_FERNET))
        return self._text(value, name) if is_text else value

    def _at(self, place: str, *, is_input: bool = False) -> None:
        self._place, self._is_input = place, is_input

    # --- entries ------------------------------------------------------------------------------------------------

    def _bodies(self) -> list[Json | bytes]:
        bodies = [parse_stored(each.body or b"{}") for each in self._entries]
        streamed, files = _streamed_texts(self._entries, bodies), _Files(self._entries)
        requests, writer, intents = StoredRequests(), RequestWriter(), dict[int, Json]()
        for entry, body in zip(self._entries, bodies, strict=True):
            requests.apply(entry.seq, body if entry.kind is Kind.CALL else {})
            if is_passage(entry):  # its request is written anew, and whole
                body["text"] = ""
        pieces = {at: [part.pop("text") for part in parts] for at, parts in streamed.items()}
        for entry, body in zip(self._entries, bodies, strict=True):
            if entry.kind is not Kind.CALL:
                self._other(entry, body)
            elif body.get("phase") == CallPhase.FILES:
                for row in body.get("changes", ()):
                    self._at(f"the file {row[0]}", is_input=True)
                    files.edit(row, lambda content: edited(content, self._edit))
            elif body.get("phase") != CallPhase.CONTENT:
                intents |= {body["call"]: body} if "target" in body and "key" in body else {}
                self._call(entry.seq, body, intents.get(body.get("call", 0), {}), requests.get(entry.seq), writer)
        for at, parts in streamed.items():  # after the answers that they may quote
            self._at(at[0])
            texts = [self._text(each) for each in pieces[at]] if at[1] is None else pieces[at]
            whole = "".join(texts) if at[1] is None and self._is_learning else self._text("".join(texts))
            for part, text in zip(parts, split_like(texts, whole), strict=True):
                part["text"] = text
        self._at("a saved file", is_input=True)
        contents = files.contents(lambda content: edited(content, self._edit))
        return [contents.get(entry.seq, body) for entry, body in zip(self._entries, bodies, strict=True)]

    def _other(self, entry: Entry, body: Json) -> None:
        is_input = entry.kind in _INPUTS
        self._at(
            "the client's message" if entry.kind in (Kind.DISPATCHED, Kind.INPUT)
            else "the agent's output" if "event" in body else f"the {entry.kind} entry {entry.seq}",
            is_input=is_input,
        )  # fmt: skip
        for mark in body.get("effects") or ():
            mark.pop("because", None)  # it may quote a part of a secret
        for name, value in body.items():
            if isinstance(value, list):
                value[:] = self._value(value, name)
            elif isinstance(value, dict) and name != "key":
                self._in_place(value)
            elif name not in ("key", "task"):  # the task's id covers them
                body[name] = self._value(value, name)
        if entry.kind is Kind.INPUT and "digest" in body and self._place in self.found:
            body["digest"] = digest_of_message({"message": body.get("message")})

    def _in_place(self, holder: Any) -> None:
        """Like ``_value``, but keeps the objects, which may have yet to get their streamed texts back."""
        for key, value in [*(holder.items() if isinstance(holder, dict) else enumerate(holder))]:
            if isinstance(value, dict | list):
                self._in_place(value)
            else:
                holder[key] = self._value(value, key if isinstance(key, str) else "")
            if isinstance(key, str) and (new := self._text(key)) != key:
                holder[new] = holder.pop(key)

    def _call(
        self, at: int, body: Json, intent: Json, request: StoredRequest | None, writer: RequestWriter
    ) -> None:
        step, kind = step_of(body.get("call", 0)), _kind_of(intent)
        if body.get("phase") in (CallPhase.ANSWER, CallPhase.FAILED):
            self._at(f"the {'output' if kind == 'command' else 'answer'} of {step}", is_input=True)
            self._answer(body, intent, step)
        elif "outline" in body:
            self._at(f"the {kind} of {step}")
            self._request(at, body, request, writer)
        else:
            self._at(f"the {body.get('phase')} entry {at}", is_input=True)
        object_at(body, "miss").pop("words", None)  # it may quote a part of a secret
        for name in body.keys() - _OWN_MEMBERS - {"label", *_KEYS}:
            self._is_input |= name == "rows"
            body[name] = self._value(body[name], name)
        if "label" in body:
            body["label"] = self._label(body["label"])

    def _label(self, label: str) -> str:
        """A label may be cut within a secret."""
        data = as_bytes(label)
        for secret in () if self._is_learning or len(label) < _CUT_LABEL else self._secrets.kinds:
            for length in range(len(secret) - 1, 2, -1):
                if data.endswith(secret[:length]):
                    return self._text(as_text(data[:-length])) + as_text(self._secrets.of(secret)[:length])
        return label if self._is_learning and len(label) >= _CUT_LABEL else self._text(label)

    # --- answers ------------------------------------------------------------------------------------------------

    def _answer(self, body: Json, intent: Json, step: str) -> None:
        headers = dict(body.get("headers", ()))
        is_sealed = "sealed" in body and {"text", "base64"}.isdisjoint(body)
        may_open = self._unseal is not None and not SECRET_STORE.search(intent.get("label", ""))
        source = self._unseal(body["sealed"]) if is_sealed and may_open and self._unseal else body
        plain = None
        if not {"text", "base64"}.isdisjoint(source):
            plain = decoded(content_of(source), headers.get("content-encoding", ""), ANSWER_BYTES_LIMIT)
            if plain is None and not is_sealed:
                self.caveats[f"the answer of {step} cannot be decoded, and was not searched"] = None
        new = plain and self._content(plain, headers.get("content-type", "").lower(), intent)
        if self._is_learning:
            self._suspect(plain if plain and is_sealed else b"")
        elif new is not None and new != plain:
            for name in ("text", "base64", *(("sealed", "lacks_only_cookies") if is_sealed else ())):
                body.pop(name, None)
            body |= content_members(new)
            body["headers"] = [each for each in body["headers"] if each[0] != "content-encoding"]

    def _suspect(self, content: bytes) -> None:
        """An encrypted answer may echo a credential of any form, but not one that is in clear elsewhere."""
        for value in random_values(re.sub(rb'"[\w-]+"\s*:', b"", content)):
            is_known = any(value in each or each in value for each in self._secrets.kinds)
            if not (is_known or any(value in searchable(each) for each in self._entries)):
                self._secrets.add(value, UNKNOWN)

    def _content(self, content: bytes, content_type: str, intent: Json) -> bytes:
        if kind_of_entry(intent) is StepKind.COMMAND and content.startswith(b"{") and b"\n" in content:
            result, output, files = Result.parse(content)
            new = edited(output, self._edit)
            pieces = split_like([bytes(size) for _, size in result.chunks], new) if result.chunks else []
            chunks = [[each[0], len(piece)] for each, piece in zip(result.chunks, pieces, strict=True)]
            left = split_like([bytes(each[2]) for each in result.files], files) if result.files else []
            left = [edited(each, self._edit) for each in left]
            listed = [[*each[:2], len(data)] for each, data in zip(result.files, left, strict=True)]
            changed = result._replace(chunks=chunks, files=listed, input=self._value(result.input))
            rest = b"".join([new, *left])
            return content if (rest, changed.input) == (output + files, result.input) else changed.body(rest)
        if "amazon.eventstream" in content_type:
            return edited_frames(content, self._edit)
        is_array = intent.get("api") in MODELS and content.lstrip().startswith(b"[")
        is_lines = content.startswith(b"{") and parsed(content) is None
        is_stream = is_array or is_lines or "event-stream" in content_type
        return (edited_stream if is_stream else edited)(content, self._edit)

    # --- requests -----------------------------------------------------------------------------------------------

    def _request(self, at: int, intent: Json, old: StoredRequest | None, writer: RequestWriter) -> None:
        outline, new = intent["outline"], old
        if old is not None:
            new = old._replace(
                line=self._text(old.line), headers=self._value(old.headers), text=self._text(old.text)
            )
        if self._is_learning:
            return
        if new is not None:
            intent["request"] = writer.member(at, new, len(new.text))
        elif outline and self._is_own:
            self.caveats["requests are not stored, so a test may fail at one that had a secret"] = None
        changed = outline | {
            "body": self._outline(outline.get("body"), old.body if old and not old.omitted else ...)
        }
        if old is not None and new is not None:
            changed |= self._address(outline, old.line, new.line)
            changed = {
                name: each for name, each in changed.items() if name != "counted" or old.headers == new.headers
            }
        if outline and (changed != outline or old != new):
            intent |= {
                name: self._keys.setdefault(intent[name], f"redacted-{len(self._keys)}")
                for name in _KEYS
                if name in intent
            }
            intent |= {"outline": changed, "header_keys": []}
            for name in _DROPPED:
                intent.pop(name, None)
            for row in intent.get("rows") or ():
                row[0] = "redacted"  # the statement runs in a test, and is rolled back

    def _address(self, outline: Json, old: str, new: str) -> Json:
        (old_path, _, old_query), (new_path, _, new_query) = old.partition("?"), new.partition("?")
        path = self._refilled(outline.get("path"), old_path) or (
            keys.ANY if old_path != new_path else outline.get("path")
        )
        return {"path": path} | ({"query": keys.ANY} if old_query != new_query or REDACTED in old_query else {})

    def _outline(self, outline: Any, value: Any) -> Any:
        """Returns the outline of a request's body with stand-ins. ``...`` is a value that is not stored."""
        if isinstance(outline, dict):
            members = keys.outlined_members(outline, value) or {}
            return {
                self._text(name): self._outline(each, members.get(name, ...)) for name, each in outline.items()
            }
        if isinstance(outline, list):
            items = value if isinstance(value, list) and len(value) == len(outline) else [...] * len(outline)
            return [*map(self._outline, outline, items)]
        if not isinstance(outline, str):
            return outline
        if value is ...:
            self._note_excerpts()
            return self._digests.get(outline.encode(), outline.encode()).decode()
        if (key := hash(write(value))) in self._plain or (not _hides(value) and self._value(value) == value):
            self._plain.add(key)
            return outline
        return self._refilled(outline, value) or keys.ANY

    def _refilled(self, digest: object, value: Any) -> str:
        """Returns the digest that a stored value will have in a test, or "" if the agent's secrets decide that.

        A stored request hides what looks secret. Its digest tells whether that was one of the known secrets.
        """
        for candidate, used in self._fillings(value):
            if keys.leaf_digest(candidate) == digest:
                has_clear = self.has_clear  # the candidate is not in the journal
                for secret in used:
                    self._met(secret)
                text = write(candidate)
                is_own = any(
                    is_own and write(as_text(each))[1:-1] in text for each, is_own in self._is_own.items()
                )
                refilled = "" if is_own else keys.leaf_digest(self._value(candidate))
                self.has_clear = has_clear
                return refilled
        return ""

    def _fillings(self, value: Any) -> Iterator[tuple[Any, Sequence[bytes]]]:
        first, *rest = write(value).split(REDACTED.encode())
        secrets = sorted(self._secrets.kinds, key=lambda each: each not in self._is_own)
        fillers = [
            (each, write(each.decode(errors="replace") + end)[1:-1]) for end in ("", *".,;)") for each in secrets
        ]
        tries = min(_GUESSES_MAX, _GUESSED_BYTES // (len(first) + sum(map(len, rest)) + 1) + len(fillers))
        alike = ((each,) * len(rest) for each in fillers)
        for choice in islice(
            (each for some in (alike, product(fillers, repeat=len(rest))) for each in some) if rest else [()],
            tries,
        ):
            text = first + b"".join(filler + after for (_, filler), after in zip(choice, rest, strict=True))
            yield parse_stored(b'{"v":%b}' % text)["v"], [secret for secret, _ in choice]


def _hides(value: Any) -> bool:
    """Returns whether a secret has been left out of a stored value, also within base64."""
    text = write([value])
    return edited(text, lambda part, _: part.replace(REDACTED.encode(), b"")) != text


def _kind_of(intent: Json) -> str:
    words = {StepKind.COMMAND: "command", StepKind.SQL: "SQL", StepKind.MAIL: "mail", StepKind.MODEL: "prompt"}
    return words.get(kind_of_entry(intent), "request")


def _streamed_texts(entries: Sequence[Entry], bodies: Sequence[Json]) -> dict[tuple[str, object], list[Json]]:
    """Returns the text parts that continue each other: each artifact's, and under None the status messages'."""
    found: dict[tuple[str, object], list[Json]] = {}
    begun: dict[object, int] = {}
    for entry, body in zip(entries, bodies, strict=True):
        update = object_at(body, "event", "artifactUpdate")
        holder, place = object_at(body, "event", "statusUpdate", "status", "message"), ("a status message", None)
        if update:
            name = (holder := object_at(update, "artifact")).get("artifactId")
            begun[name] = begun.get(name, entry.seq) if update.get("append") else entry.seq
            place = ("an artifact", begun[name])  # type: ignore[assignment]
        parts = [each for each in holder.get("parts") or () if isinstance(object_at(each).get("text"), str)]
        if parts:
            found.setdefault(place, []).extend(parts)
    return found


class _Files:
    """The content of a journal's saved files, which is in chunks that are named by their digests."""

    def __init__(self, entries: Sequence[Entry]) -> None:
        self._packs = {
            each.seq: chunks_of(each.body)
            for each in entries
            if each.body and each.body.startswith(CONTENT_BEGINS)
        }
        self._chunks = {name: data for pack in self._packs.values() for name, data in pack.items()}
        self._files: dict[str, list[bytes]] = {}
        self._successors: dict[str, dict[bytes, None]] = {}

    def edit(self, row: list[Any], edit: Callable[[bytes], bytes]) -> None:
        """Edits the file in a row of a snapshot."""
        node = from_row(row)[1]
        if node is None or not node.chunks or not all(each in self._chunks for each in node.chunks):
            return
        if node.content not in self._files:
            content = edit(b"".join(self._chunks[each] for each in node.chunks))
            chunks = [content[at : at + CHUNK_BYTES] for at in range(0, len(content), CHUNK_BYTES)]
            self._files[node.content] = chunks
            for at, name in enumerate(node.chunks):
                last = None if at == len(node.chunks) - 1 else at + 1
                self._successors.setdefault(name, {}).update(dict.fromkeys(chunks[at:last]))
        chunks = self._files[node.content]
        row[3:] = sum(map(len, chunks)), " ".join(sha256(each).hexdigest() for each in chunks)

    def contents(self, edit: Callable[[bytes], bytes]) -> dict[int, bytes]:
        """Returns the new body of each ``content`` entry, by its position."""
        bodies = {}
        for at, pack in self._packs.items():
            chunks = [new for name, data in pack.items() for new in self._successors.get(name, ()) or [edit(data)]]
            bodies[at] = content_body({sha256(each).hexdigest(): each for each in chunks})
        return bodies
