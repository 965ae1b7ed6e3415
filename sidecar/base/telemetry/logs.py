"""Log formatting: JSON lines for programs, coloured text for terminals.

Records come from the standard library's loggers. Fields such as task and fence come from ``extra=``.
Anything that looks like a credential is redacted, and a formatting error never reaches the caller.
"""

from __future__ import annotations

import logging
import os
import re
import sys
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, TextIO

import orjson

from bridge.lifecycle.public_ids import short_id
from bridge.secret_names import LOG_FIELD, LOG_TEXT_NAME
from sidecar.base.config import LogOptions
from sidecar.base.telemetry.context import PLAIN, shown_id, shown_text
from sidecar.base.util.command_line import DIM, paint, visible

_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName", "color_message"}
_STANDARD |= PLAIN.keys()
_SECRET_TEXT = (
    (re.compile(r"\b(bearer|basic)\s+[A-Za-z0-9._~+/=-]{6,}", re.IGNORECASE), r"\1 [hidden]"),
    (re.compile(r"(://)[^/@\s:]*:[^/@\s]*@"), r"\1[hidden]@"),
    (re.compile(rf"((?:{LOG_TEXT_NAME})[\"']?\s*[=:]\s*[\"']?)[^\s\"'&,;]+", re.IGNORECASE), r"\1[hidden]"),
)
# Most lines contain no secret, so one cheap search avoids three substitutions.
_SUSPECT = re.compile(rf"bearer|basic|:[^/@\s]*@|{LOG_TEXT_NAME}", re.IGNORECASE)
_FIRST = ("task", "fence", "session")
_COLOURS = {"DEBUG": "2", "INFO": "32", "WARNING": "33", "ERROR": "31", "CRITICAL": "1;31"}
_UVICORN = ("uvicorn", "uvicorn.error", "uvicorn.access")
_QUIET = (*_UVICORN, "grpc", "httpx", "httpcore", "aiohttp.access", "sqlalchemy.engine")


def configure(
    options: LogOptions, stream: TextIO | None = None, *, sidecar: str = "", session: str = ""
) -> logging.Handler:
    """Sends all of the process's logs to one stream in one format, replacing the root logger's handlers.

    Args:
        options: the format, minimum level and colour setting.
        stream: standard error by default.
        sidecar: the sidecar's name, added to every JSON line. A sidecar writes ``PlainLines`` to a terminal.
        session: the sidecar's session id, added to every JSON line that has none.

    Returns:
        The handler, for tests and for a final flush.
    """
    out = sys.stderr if stream is None else stream
    always = {key: value for key, value in (("session", session), ("sidecar", sidecar)) if value}
    formatter: logging.Formatter
    plain = bool(sidecar) and options.format == "auto" and options.level != "debug" and out.isatty()
    if options.format == "json" or (options.format == "auto" and not out.isatty()):
        formatter = JsonLines(always)
    else:
        kind = PlainLines if plain else TextLines
        formatter = kind(colour=options.colour == "auto" and out.isatty())
    handler = logging.StreamHandler(out)
    if plain:
        handler.addFilter(lambda record: record.levelno > logging.INFO or PLAIN.keys() <= vars(record).keys())
    handler.setFormatter(formatter)
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(options.level.upper())
    for each in _QUIET:
        logging.getLogger(each).setLevel(logging.WARNING)
    os.putenv("GRPC_VERBOSITY", "NONE")  # gRPC's C++ core would log in its own format
    # Uvicorn's handlers would log in their own format.
    for each in _UVICORN:
        logging.getLogger(each).handlers.clear()
        logging.getLogger(each).propagate = True
    logging.raiseExceptions = False
    return handler


class JsonLines(logging.Formatter):
    """Formats each record as one JSON object: at, level, logger, message, the fields, and any error."""

    def __init__(self, always: Mapping[str, Any] | None = None) -> None:
        super().__init__()
        self._always = dict(always or {})

    def format(self, record: logging.LogRecord) -> str:
        """Returns the record as one line of JSON. A value that JSON cannot encode becomes its ``repr``."""
        line: dict[str, Any] = {
            "at": _when(record).isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": redact(_message(record)),
            **self._always,
            **fields_of(record),
        }
        if record.exc_info and record.exc_info[0] is not None:
            line["error"] = redact(self.formatException(record.exc_info))
        return _to_json(line).decode()


class TextLines(logging.Formatter):
    """Formats each record as one line of text (time, level, message, fields), followed by any traceback."""

    def __init__(self, *, colour: bool) -> None:
        super().__init__()
        self._colour = colour

    def format(self, record: logging.LogRecord) -> str:
        """Returns the log record as one line of text, followed by any traceback."""
        line = self._line(record, _escape(redact(_message(record))), _COLOURS.get(record.levelname, "0"))
        if record.exc_info and record.exc_info[0] is not None:
            line += "\n" + redact(self.formatException(record.exc_info))
        return line

    def _line(self, record: logging.LogRecord, message: str, colour: str) -> str:
        fields = "  ".join(f"{key}={_short(key, value)}" for key, value in fields_of(record).items())
        level = paint(f"{record.levelname.lower():<7}", colour, on=self._colour)
        clock = paint(f"{_when(record).astimezone():%H:%M:%S.%f}"[:-3], DIM, on=self._colour)
        return f"{clock} {level} {message}" + (f"  {paint(fields, DIM, on=self._colour)}" if fields else "")


class PlainLines(TextLines):
    """Formats the few records for a person at a terminal, beside the agent's own output: the message only."""

    def _line(self, record: logging.LogRecord, message: str, colour: str) -> str:  # noqa: ARG002
        return f"{paint('dhp-sidecar:', colour, on=self._colour)} {message}"


def fields_of(record: logging.LogRecord) -> dict[str, Any]:
    """Returns a record's redacted fields, task, fence and session first."""
    found = {key: value for key, value in vars(record).items() if key not in _STANDARD}
    if isinstance(journal := found.get("task"), str) and (public := shown_id(journal)) != journal:
        found |= {"task": public, "journal": journal}  # lines from before the agent's first event have only this
    leading = {key: found.pop(key) for key in _FIRST if key in found}
    return {key: _hidden(key, value) for key, value in {**leading, **found}.items()}


def redact(text: str) -> str:
    """Returns the text with anything that looks like a credential redacted."""
    if _SUSPECT.search(text) is None:
        return text
    for pattern, replacement in _SECRET_TEXT:
        text = pattern.sub(replacement, text)
    return text


def _hidden(key: str, value: Any) -> Any:
    if LOG_FIELD.search(key):
        return "[hidden]"
    if isinstance(value, str):
        return redact(value)
    if isinstance(value, Mapping):
        return {str(inner): _hidden(str(inner), item) for inner, item in value.items()}
    if isinstance(value, list | tuple):
        return [_hidden("", item) for item in value]
    return value


def _message(record: logging.LogRecord) -> str:
    try:
        return shown_text(record.getMessage())
    except Exception as error:  # noqa: BLE001 - a bad format string must not break the caller
        return f"{record.msg!r} (cannot be formatted: {error})"


def _to_json(line: dict[str, Any]) -> bytes:
    try:
        return orjson.dumps(line, default=repr)
    except orjson.JSONEncodeError:
        # Lone surrogates and integers beyond 64 bit are legal in Python, not in a log line.
        plain = {key: value if key in ("at", "level", "logger") else repr(value) for key, value in line.items()}
        return orjson.dumps(plain)


def _escape(text: str) -> str:
    # Escape control characters, so that an agent's text cannot forge log lines.
    return visible(text, sys.maxsize)


def _short(key: str, value: Any) -> str:
    text = _escape(str(value))
    return short_id(text) if key == "task" else text[:8] if key in ("journal", "session") else text


def _when(record: logging.LogRecord) -> datetime:
    return datetime.fromtimestamp(record.created, UTC)
