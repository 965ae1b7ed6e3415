"""Rewrites a journal for ``export --for-test``, so that a test needs no key to replay the drawn values."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from typing import Any

from bridge.forks.secrets import StandIns
from bridge.journal import CONTENT_BEGINS, Draft, Entry, Kind, chain, tip_of
from bridge.jsontext import parse_stored, write
from bridge.secret_names import COLUMN_WORDS
from bridge.steps.kinds.redis import named_values
from sidecar.base.config import Config
from sidecar.base.records import Json
from sidecar.base.util.secret_search import SecretSearch
from sidecar.tools.regression.cases import DECLARATIONS, FOR_TEST

HIDES_REPLY = "hides_reply"
"""Marks an exported entry that has the reply to a Redis read only in encrypted form."""
_DRAWN = ("drawn", "left", "ids", "varying", "message_ids")
"""The encrypted members that hold what a run has drawn or read. Answers and sessions stay encrypted."""
_UNSAFE = re.compile(r"\Aredis:|\w{8}(?:-\w{4}){3}-\w{12}")
_TOKEN_COUNT = re.compile(
    rb"(?i)(?:input|output|total|prompt|completion|reasoning|cached?|read|write|audio|max)_?tokens|first_token\b|token_?(?:count|usage)"
)


def marked(task: str, entries: Sequence[Entry], config: Config, more: Json, *, is_background: bool) -> list[Entry]:
    """Returns a journal with more facts and the sidecar's declarations, without their URLs' passwords."""
    declared = {name: re.sub(r"//[^/,]*@", "//", getattr(config.record, name)) for name in DECLARATIONS}
    mark = {"background": is_background, "declared": declared, "in_kubernetes": "KUBERNETES_PORT" in os.environ}
    return _edited(task, entries, Kind.DISPATCHED, lambda body: body | {FOR_TEST: mark | more})


def with_values(
    task: str, entries: Sequence[Entry], unseal: Callable[[str], Json], *, redact: bool = False
) -> list[Entry]:
    """Returns a journal whose drawn values are in clear, except those from a source of secrets.

    With ``redact``, ids, rows and the replies to Redis reads stay encrypted too: any may hold a password.
    """

    def opened(body: Json) -> Json:
        found = unseal(body["sealed"]) if "sealed" in body and "secret" not in body else {}
        clear: Json = {name: found[name] for name in (("varying", "drawn") if redact else _DRAWN) if name in found}
        if redact and "drawn" in clear:
            clear["drawn"] = {
                key: each for key, each in found["drawn"].items() if not _UNSAFE.search(f"{key} {each}")
            }
        elif hidden := [key for key, each in clear.get("drawn", {}).items() if _is_secret_reply(key, each)]:
            clear["drawn"] = {key: each for key, each in clear["drawn"].items() if key not in hidden}
            clear[HIDES_REPLY] = True
        if not redact and _has_only_counts(write(found.get("secret_rows"))):
            clear["rows"] = found["rows"] = found.pop("secret_rows")
        if found and clear == found:
            del body["sealed"]
        return body | clear

    return _edited(task, entries, Kind.CALL, opened)


def _is_secret_reply(key: str, value: Any) -> bool:
    """Whether a drawn value is the reply to a Redis read that would be encrypted as a step."""
    is_reply = key.startswith("redis:") and "replies" in value
    return is_reply and SecretSearch().finds_in(named_values(value.get("of", ()), value["replies"]))


def _has_only_counts(rows: bytes) -> bool:
    """Whether rows were encrypted for a model's count of tokens, which most stored sessions have."""
    rest, counts = _TOKEN_COUNT.subn(b"", rows)
    (secrets := StandIns()).learn(rest)
    return bool(counts) and not secrets.kinds and not any(each in rest.lower() for each in COLUMN_WORDS)


def _edited(task: str, entries: Sequence[Entry], kind: Kind, edit: Callable[[Json], Json]) -> list[Entry]:
    result: list[Entry] = []
    for entry in entries:
        body = entry.body or b""
        if entry.kind is kind and not body.startswith(CONTENT_BEGINS):
            body = write(edit(parse_stored(body)))
        result += chain(tip_of(task, result), entry.fence, entry.at, [Draft(entry.kind, body)])
    return result
