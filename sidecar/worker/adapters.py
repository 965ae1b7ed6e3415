"""Effects whose other side can be asked: over HTTP, in a database, in a file.

Each is called with the effect's key and does it; ``reconcile`` finds out with the same key whether an earlier
attempt did. Write your own for other services: any callable with a method ``reconcile`` is one. This file must
not know handoffs. The failure it prevents: everybody's own half-right idea of when it is safe to try again.
"""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Callable, Mapping
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any, Final, Protocol
from urllib.parse import urlsplit
from urllib.request import HTTPRedirectHandler, Request, build_opener

from bridge.errors import MalformedJson
from bridge.jsontext import parse
from sidecar.errors import BadInput
from sidecar.worker import given
from sidecar.worker.ledger import NOT_DONE

TIMEOUT_S: Final = 30.0
_HEADER: Final = re.compile(r"[\w!#$%&'*+.^`|~-]+:[\t\x20-\x7e\xa0-\xff]*", re.ASCII)


class Adapter(Protocol):
    """An effect that can be asked for."""

    def __call__(self, key: str) -> Any:
        """Do it, and return a JSON value that says what was done."""
        ...

    def reconcile(self, key: str) -> Any:
        """What an earlier call returned; ``NOT_DONE`` where it did not happen, or may be repeated."""
        ...


class HttpEffect:
    """A request with an ``Idempotency-Key``, to a service that enforces it: the same key is served once.

    A service that ignores the key must not be called so: give ``effect`` a function of your own instead. A key
    that no header can carry is sent as its SHA-256, in hex.

    Args:
        url: ``http`` or ``https``.
        body: JSON value.
        method: of the request.
        headers: to be sent as well.
        timeout_s: for the answer.
    """

    def __init__(
        self, url: str, body: Any = None, *, method: str = "POST", headers: Mapping[str, str] | None = None,
        timeout_s: float = TIMEOUT_S,
    ) -> None:  # fmt: skip
        self._url, self._body, self._method = _address(url), given.json("body", body), _word("method", method)
        self._headers = {"Content-Type": "application/json", **_headers(headers or {})}
        self._timeout_s = given.seconds("timeout_s", timeout_s)

    def __call__(self, key: str) -> Any:
        """Send it; ``{"status", "body"}``. An answer from 300 on is raised as ``urllib.error.HTTPError``."""
        sent = key if _HEADER.fullmatch(f"key:{key}") else sha256(key.encode()).hexdigest()
        headers = {**self._headers, "Idempotency-Key": sent}
        request = Request(self._url, self._body, headers, method=self._method)  # noqa: S310 - the scheme is checked
        with build_opener(_NoRedirect).open(request, timeout=self._timeout_s) as answer:
            text = answer.read()
            try:
                body = parse(text)
            except MalformedJson:
                body = text.decode(errors="replace")
            return {"status": answer.status, "body": body}

    def reconcile(self, key: str) -> Any:  # noqa: ARG002
        """It may be sent again: the service knows the key."""
        return NOT_DONE


class _NoRedirect(HTTPRedirectHandler):
    """Whoever answers elsewhere would get the credentials, and a login page would be taken for the receipt."""

    def redirect_request(self, *_: object, **__: object) -> None:
        return None


def _address(url: object) -> str:
    """What ``urllib`` would refuse, only when it is called, is refused at once."""
    with suppress(ValueError):  # a port or an address that is none
        if isinstance(url, str) and url.isascii() and url.isprintable() and " " not in url:
            parts = urlsplit(url)
            if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0:
                return url
    raise BadInput(f"url: {given.shown(url)} is no address over HTTP")


def _word(what: str, value: object) -> str:
    if not isinstance(value, str) or not value.isascii() or not value.isidentifier():
        raise BadInput(f"{what}: {given.shown(value)} cannot be used", "give a word")
    return value


def _headers(headers: object) -> dict[str, str]:
    found = given.mapping("headers", headers)
    for name, value in found.items():
        if not isinstance(name, str) or not isinstance(value, str) or not _HEADER.fullmatch(f"{name}:{value}"):
            raise BadInput(f"headers: {given.shown(name)}: {given.shown(value)} cannot be sent")
    return found


class SqlEffect:
    """Changes in your own database, with their receipt in the same transaction: both are there, or neither.

    Args:
        connection: of the Python database API, not in autocommit mode, with nothing begun on it.
        change: gets a cursor, makes the changes, returns a JSON value. It must not commit.
        table: for the receipts; made if it is not there.
        placeholder: of the driver: ``?`` (sqlite3) or ``%s`` (psycopg and most others).
    """

    def __init__(
        self, connection: Any, change: Callable[[Any], Any], *, table: str = "dhp_receipts", placeholder: str = "?"
    ) -> None:
        if not all(callable(getattr(connection, name, None)) for name in ("cursor", "commit", "rollback")):
            raise BadInput(f"connection: {given.shown(connection)} is none of the Python database API")
        given.function("change", change)
        self._sqlite = hasattr(connection, "total_changes")
        # To psycopg no isolation level is the server's own.
        if getattr(connection, "autocommit", None) is True or (
            self._sqlite and connection.isolation_level is None
        ):
            raise BadInput("connection: in autocommit mode a receipt is no part of the change", "switch it off")
        _word("table", table)
        if placeholder not in ("?", "%s"):
            raise BadInput(f"placeholder: {given.shown(placeholder)} cannot be used", "give ? or %s")
        self._connection, self._change = connection, change
        self._create = f"CREATE TABLE IF NOT EXISTS {table} (id VARCHAR(500) PRIMARY KEY, result TEXT NOT NULL)"
        self._find = f"SELECT result FROM {table} WHERE id = {placeholder}"  # noqa: S608 - the name was checked
        self._keep = f"INSERT INTO {table} (id, result) VALUES ({placeholder}, {placeholder})"  # noqa: S608

    def check(self) -> None:
        """Refuse a connection that this thread cannot use.

        Raises:
            BadInput: it is closed, or another thread's.
        """
        try:
            self._connection.cursor().close()
        except Exception as error:  # noqa: BLE001  (every driver has errors of its own)
            raise BadInput(f"connection: {error}", "for aio, open sqlite3 with check_same_thread=False") from None

    def __call__(self, key: str) -> Any:
        """Make the changes; where somebody was faster with this key, theirs stand and none are made."""
        try:
            cursor = self._connection.cursor()
            cursor.execute(self._create)
            if self._sqlite and not self._connection.in_transaction:
                cursor.execute("BEGIN IMMEDIATE")  # it begins by itself before some statements only
            result = self._change(cursor)
            cursor.execute(self._keep, (key, given.json("result", result).decode()))
            self._connection.commit()
        except BaseException:
            self._connection.rollback()
            found = self.reconcile(key)
            if found is NOT_DONE:
                raise
            return found
        return result

    def reconcile(self, key: str) -> Any:
        """What stands in the table of receipts."""
        cursor = self._connection.cursor()
        try:
            cursor.execute(self._create)
            cursor.execute(self._find, (key,))
            row = cursor.fetchone()
        finally:
            self._connection.rollback()
        return NOT_DONE if row is None else parse(row[0])


def _file(path: object) -> Path:
    if not isinstance(path, str | Path) or not Path(path).name or "\0" in str(path):
        raise BadInput(f"path: {given.shown(path)} names no file")
    given.json("path", str(path))  # it stands in the receipt
    return Path(path)


def _bytes(content: object) -> bytes:
    if isinstance(content, bytes):
        return content
    if not isinstance(content, str):
        raise BadInput(f"content: {type(content).__name__} is none of a file", "give text or bytes")
    try:
        return content.encode()
    except UnicodeEncodeError as error:
        raise BadInput(f"content: {error}", "give bytes") from None


class FileEffect:
    """A file with this content: it appears whole or not at all, and writing it again changes nothing.

    Args:
        path: where; an existing file is replaced and keeps its permissions, a new one is its owner's alone.
        content: of it.
    """

    def __init__(self, path: str | Path, content: bytes | str) -> None:
        self._path, self._content = _file(path), _bytes(content)
        self._receipt = {"path": str(path), "sha256": sha256(self._content).hexdigest()}

    def __call__(self, key: str) -> Any:  # noqa: ARG002
        """Write it; ``{"path", "sha256"}``."""
        descriptor, name = tempfile.mkstemp(prefix=f".{self._path.name}.", dir=self._path.parent)
        try:
            with os.fdopen(descriptor, "wb") as file:
                with suppress(FileNotFoundError):
                    os.fchmod(descriptor, self._path.stat().st_mode & 0o777)
                file.write(self._content)
                file.flush()
                os.fsync(file.fileno())
            Path(name).replace(self._path)
        except BaseException:
            Path(name).unlink(missing_ok=True)
            raise
        folder = os.open(self._path.parent, os.O_RDONLY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)
        return self._receipt

    def reconcile(self, key: str) -> Any:  # noqa: ARG002
        """Whether the file has this content."""
        there = self._path.is_file() and self._path.read_bytes() == self._content
        return self._receipt if there else NOT_DONE
