"""Rewrites a journal for ``export --for-test``, so that a test needs no key to replay the drawn values."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence

from bridge.journal import CONTENT_BEGINS, Draft, Entry, Kind, chain, tip_of
from bridge.jsontext import parse_stored, write
from sidecar.config import Config
from sidecar.records import Json
from sidecar.tools.regression.cases import DECLARATIONS, FOR_TEST

_DRAWN = ("drawn", "left", "ids", "varying", "message_ids")
"""The encrypted members that hold what a run has drawn or read. Answers, rows and sessions stay encrypted."""
_UNSAFE = re.compile(r"\Aredis:|\w{8}(?:-\w{4}){3}-\w{12}")


def marked(task: str, entries: Sequence[Entry], config: Config, *, is_background: bool) -> list[Entry]:
    """Returns a journal that has the sidecar's declarations, without the passwords in their URLs."""
    declared = {name: re.sub(r"//[^/,]*@", "//", getattr(config.record, name)) for name in DECLARATIONS}
    mark = {"background": is_background, "declared": declared, "in_kubernetes": "KUBERNETES_PORT" in os.environ}
    return _edited(task, entries, Kind.DISPATCHED, lambda body: body | {FOR_TEST: mark})


def with_values(
    task: str, entries: Sequence[Entry], unseal: Callable[[str], Json], *, redact: bool = False
) -> list[Entry]:
    """Returns a journal whose drawn values are in clear, except those from a source of secrets.

    With ``redact``, ids and the replies to Redis reads stay encrypted too: either may be a password.
    """

    def opened(body: Json) -> Json:
        found = unseal(body["sealed"]) if "sealed" in body and "secret" not in body else {}
        clear = {name: found[name] for name in (("varying", "drawn") if redact else _DRAWN) if name in found}
        if redact and "drawn" in clear:
            clear["drawn"] = {
                key: each for key, each in found["drawn"].items() if not _UNSAFE.search(f"{key} {each}")
            }
        if found and clear == found:
            del body["sealed"]
        return body | clear

    return _edited(task, entries, Kind.CALL, opened)


def _edited(task: str, entries: Sequence[Entry], kind: Kind, edit: Callable[[Json], Json]) -> list[Entry]:
    result: list[Entry] = []
    for entry in entries:
        body = entry.body or b""
        if entry.kind is kind and not body.startswith(CONTENT_BEGINS):
            body = write(edit(parse_stored(body)))
        result += chain(tip_of(task, result), entry.fence, entry.at, [Draft(entry.kind, body)])
    return result
