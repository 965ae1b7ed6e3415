"""The chat messages that tell operators of a review or a dead letter, in the format of Slack's incoming webhooks.

Slack reads markup, mentions and bare links in ``text`` and in ``mrkdwn``, and has no escape for most of them. So
those hold only the sidecar's words, and everything from a task goes into a ``plain_text`` block.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import quote

from bridge.entries import ReviewBody, TerminalBody, parse_entry
from bridge.journal import Entry, Kind
from bridge.jsontext import Json
from bridge.lifecycle.public_ids import short_id

BLOCK_MAX: Final = 3000
"""Slack refuses a message with a longer block."""
_LINE_MAX: Final = 500
_ESCAPES: Final = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;"})


def chat_message(task: str, entry: Entry, console: str) -> Json:
    """Returns the message about a ``review`` entry, or about the entry that ends a dead letter.

    ``console`` is the console's URL, or "" if there is none.
    """
    name = quote(task, safe="")
    if entry.kind is Kind.REVIEW:
        body = parse_entry(entry, ReviewBody)
        headline, command = f"Task {short_id(name)} waits for a review.", f"dhp-sidecar review show {name}"
        steps = [f"{each['step']}: {each.get('call', '')}".rstrip(": ") for each in body.get("effects") or ()]
        lines = [f"Reason: {body.get('reason')}", body.get("detail"), *steps]
    else:
        headline, command = (
            f"Task {short_id(name)} was given up, and is a dead letter.",
            f"dhp-sidecar show {name}",
        )
        end = parse_entry(entry, TerminalBody)
        lines = [end.get("detail") or (end.get("error") or {}).get("message") or end.get("reason")]
    link = f"{console}/tasks/{name}".translate(_ESCAPES)
    action = f"<{link}|Open it in the console>" if console else f"Run: {command}"
    details = _plain("\n".join(_line(str(each)) for each in lines if each) or "No reason is recorded.")
    return {
        "text": f"{headline} {link if console else action}",
        "blocks": [
            {"type": "section", "text": {"type": "mrkdwn", "text": f"{headline} {action}", "verbatim": True}},
            {"type": "section", "text": {"type": "plain_text", "text": details, "emoji": False}},
        ],
    }


def _line(text: str) -> str:
    """Returns one line without the characters that would split or reorder it."""
    shown = "".join(each if each.isprintable() else " " for each in text[:_LINE_MAX])
    return shown + "…" * (len(text) > _LINE_MAX)


def _plain(text: str) -> str:
    """Escapes Slack's three control characters, and cuts the text to a block's size in UTF-16."""
    kept, size = list[str](), 0
    for each in (character.translate(_ESCAPES) for character in text):
        size += len(each.encode("utf-16-le")) // 2
        if size >= BLOCK_MAX:
            return "".join(kept) + "…"
        kept.append(each)
    return "".join(kept)
