"""Page tokens: list cursors encoded as opaque, URL-safe text.

A token holds only a position and grants no access. The caller's identity determines which list it applies to.
"""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode

from bridge.a2a.faults import A2AFault


def token_of(cursor: tuple[int, str]) -> str:
    """Encodes the cursor ``(status_at, task_id)`` as a token."""
    at, task_id = cursor
    return urlsafe_b64encode(f"{at} {task_id}".encode()).decode().rstrip("=")


def token_of_id(id_: str) -> str:
    """Encodes the position after an id as a token."""
    return urlsafe_b64encode(id_.encode()).decode().rstrip("=")


def id_of(token: str) -> str:
    """Decodes the id in a token.

    Raises:
        A2AFault: InvalidParams, if the token is malformed.
    """
    try:
        id_ = urlsafe_b64decode(token.encode("ascii") + b"=" * (-len(token) % 4)).decode()
    except ValueError:
        id_ = ""
    if not id_ or token_of_id(id_) != token:
        raise A2AFault("InvalidParams", "pageToken: not a token of this server")
    return id_


def cursor_of(token: str) -> tuple[int, str]:
    """Decodes the cursor in a token.

    Raises:
        A2AFault: InvalidParams, if the token is malformed.
    """
    try:
        text = urlsafe_b64decode(token.encode("ascii") + b"=" * (-len(token) % 4)).decode()
        at, task_id = text.split(" ", 1)
        cursor = (int(at), task_id)
    except ValueError:
        raise A2AFault("InvalidParams", "pageToken: not a token of this server") from None
    if not task_id or token_of(cursor) != token or not -(2**63) <= cursor[0] < 2**63:
        raise A2AFault("InvalidParams", "pageToken: not a token of this server")
    return cursor
