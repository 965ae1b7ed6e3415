"""Effect adapters that can be reconciled after a crash: an HTTP request, a database change and a file write.

Calling an adapter with the effect's key performs the effect. Its ``reconcile`` method, given the same key, finds
out whether an earlier attempt performed it. Any callable with a ``reconcile`` method is an adapter, so you can
write your own for other services.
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
from sidecar.base.errors import BadInput
from sidecar.base.util.files import sync
from sidecar.base.util.host import flush
from sidecar.worker import validation
from sidecar.worker.ledger import NOT_DONE

TIMEOUT_S: Final = 30.0
_HEADER: Final = re.compile(r"[\w!#$%&'*+.^`|~-]+:[\t\x20-\x7e\xa0-\xff]*", re.ASCII)


class Adapter(Protocol):
    """An effect that can find out whether an earlier attempt performed it."""

    def __call__(self, key: str) -> Any:
        """Performs the effect and returns a JSON value that describes the result."""
        ...

    def reconcile(self, key: str) -> Any:
        """Returns an earlier call's result, or ``NOT_DONE`` if the effect did not happen or is safe to repeat."""
        ...


class HttpEffect:
    """An HTTP request with an ``Idempotency-Key`` header, for a service that executes each key only once.

    Do not use it with a service that ignores the key: pass your own function to ``effect`` instead. A key that is
    not a valid header value is sent as its SHA-256, in hex.

    Args:
        url: an ``http`` or ``https`` URL.
        body: the request body, a JSON value.
        method: the HTTP method.
        headers: additional request headers.
        timeout_s: how long to wait for the response.
    """

    def __init__(
        self, url: str, body: Any = None, *, method: str = "POST", headers: Mapping[str, str] | None = None,
        timeout_s: float = TIMEOUT_S,
    ) -> None:  # fmt: skip
        self._url = _address(url)
        self._body = validation.json("body", body)
        self._method = _check_identifier("method", method)
        self._headers = {"Content-Type": "application/json", **_headers(headers or {})}
        self._timeout_s = validation.seconds("timeout_s", timeout_s)

    def __call__(self, key: str) -> Any:
        """Sends the request and returns ``{"status", "body"}``.

        Raises:
            urllib.error.HTTPError: the response status is 300 or higher.
        """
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
        """Returns ``NOT_DONE``: resending is safe, because the service deduplicates by key."""
        return NOT_DONE


class _NoRedirect(HTTPRedirectHandler):
    """Refuses redirects: they would leak credentials, and a login page could be recorded as the receipt."""

    def redirect_request(self, *_: object, **__: object) -> None:
        return None


def _address(url: object) -> str:
    """Validates a URL up front; ``urllib`` would reject a bad one only when the request is sent."""
    with suppress(ValueError):  # invalid port or address
        if isinstance(url, str) and url.isascii() and url.isprintable() and " " not in url:
            parts = urlsplit(url)
            if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0:
                return url
    raise BadInput(f"url: {validation.short_repr(url)} is not an HTTP or HTTPS URL")


def _check_identifier(label: str, value: object) -> str:
    if not isinstance(value, str) or not value.isascii() or not value.isidentifier():
        raise BadInput(
            f"{label}: {validation.short_repr(value)} cannot be used",
            "use only ASCII letters, digits and underscores, and do not start with a digit",
        )
    return value


def _headers(headers: object) -> dict[str, str]:
    found = validation.mapping("headers", headers)
    for name, value in found.items():
        if not isinstance(name, str) or not isinstance(value, str) or not _HEADER.fullmatch(f"{name}:{value}"):
            raise BadInput(
                f"headers: {validation.short_repr(name)}: {validation.short_repr(value)} "
                "cannot be sent as an HTTP header"
            )
    return found


class SqlEffect:
    """A change to your own database, committed in one transaction with its receipt.

    Args:
        connection: a DB-API connection, not in autocommit mode and with no open transaction.
        change: takes a cursor, makes the changes and returns a JSON value. It must not commit.
        table: the receipts table; created if it is missing.
        placeholder: the driver's parameter marker: ``?`` (sqlite3) or ``%s`` (psycopg and most others).
    """

    def __init__(
        self, connection: Any, change: Callable[[Any], Any], *, table: str = "dhp_receipts", placeholder: str = "?"
    ) -> None:
        if not all(callable(getattr(connection, name, None)) for name in ("cursor", "commit", "rollback")):
            raise BadInput(f"connection: {validation.short_repr(connection)} is not a Python DB-API connection")
        validation.function("change", change)
        self._sqlite = hasattr(connection, "total_changes")
        # Only in sqlite3 does isolation_level None mean autocommit; in psycopg it means the server's default.
        if getattr(connection, "autocommit", None) is True or (
            self._sqlite and connection.isolation_level is None
        ):
            raise BadInput(
                "connection: in autocommit mode the receipt cannot be committed together with the change",
                "turn autocommit off",
            )
        _check_identifier("table", table)
        if placeholder not in ("?", "%s"):
            raise BadInput(
                f"placeholder: {validation.short_repr(placeholder)} cannot be used as an SQL parameter marker",
                "pass '?' for sqlite3, or '%s' for psycopg and most other drivers",
            )
        self._connection, self._change = connection, change
        self._create = f"CREATE TABLE IF NOT EXISTS {table} (id VARCHAR(500) PRIMARY KEY, result TEXT NOT NULL)"
        self._find = f"SELECT result FROM {table} WHERE id = {placeholder}"  # noqa: S608 - the name was checked
        self._keep = f"INSERT INTO {table} (id, result) VALUES ({placeholder}, {placeholder})"  # noqa: S608

    def check(self) -> None:
        """Checks that the current thread can use the connection.

        Raises:
            BadInput: the connection is closed or belongs to another thread.
        """
        try:
            self._connection.cursor().close()
        except Exception as error:  # noqa: BLE001  (every driver has errors of its own)
            raise BadInput(f"connection: {error}", "for aio, open sqlite3 with check_same_thread=False") from None

    def __call__(self, key: str) -> Any:
        """Applies the change. If this key already has a receipt, rolls back and returns the recorded result."""
        try:
            cursor = self._connection.cursor()
            cursor.execute(self._create)
            if self._sqlite and not self._connection.in_transaction:
                cursor.execute("BEGIN IMMEDIATE")  # sqlite3 opens a transaction only before some statements
            result = self._change(cursor)
            cursor.execute(self._keep, (key, validation.json("result", result).decode()))
            self._connection.commit()
        except BaseException:
            self._connection.rollback()
            found = self.reconcile(key)
            if found is NOT_DONE:
                raise
            return found
        return result

    def reconcile(self, key: str) -> Any:
        """Returns the result in the receipts table, or ``NOT_DONE`` if the key has no row."""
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
        raise BadInput(f"path: {validation.short_repr(path)} is not a file path")
    validation.json("path", str(path))  # the path is stored in the receipt
    return Path(path)


def _bytes(content: object) -> bytes:
    if isinstance(content, bytes):
        return content
    if not isinstance(content, str):
        raise BadInput(f"content: a {type(content).__name__} cannot be written to a file", "give text or bytes")
    try:
        return content.encode()
    except UnicodeEncodeError as error:
        raise BadInput(
            f"content: the text cannot be encoded as UTF-8: {error}", "encode the text yourself and pass bytes"
        ) from None


class FileEffect:
    """An atomic, idempotent write of a whole file.

    Args:
        path: the file. An existing file is replaced and keeps its permissions; a new one is private to its owner.
        content: the bytes or text to write.
    """

    def __init__(self, path: str | Path, content: bytes | str) -> None:
        self._path, self._content = _file(path), _bytes(content)
        self._receipt = {"path": str(path), "sha256": sha256(self._content).hexdigest()}

    def __call__(self, key: str) -> Any:  # noqa: ARG002
        """Writes the file and returns ``{"path", "sha256"}``."""
        descriptor, name = tempfile.mkstemp(prefix=f".{self._path.name}.", dir=self._path.parent)
        try:
            with os.fdopen(descriptor, "wb") as file:
                with suppress(FileNotFoundError):
                    os.fchmod(descriptor, self._path.stat().st_mode & 0o777)
                file.write(self._content)
                file.flush()
                flush(file.fileno())
            Path(name).replace(self._path)
        except BaseException:
            Path(name).unlink(missing_ok=True)
            raise
        sync(self._path.parent)
        return self._receipt

    def reconcile(self, key: str) -> Any:  # noqa: ARG002
        """Returns the receipt if the file already has this content, otherwise ``NOT_DONE``."""
        is_present = self._path.is_file() and self._path.read_bytes() == self._content
        return self._receipt if is_present else NOT_DONE
