"""Helpers shared by all commands: argument types, error reporting, exit codes and text for terminals."""

from __future__ import annotations

import argparse
import errno
import os
import re
import sys
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from typing import Any, NoReturn, TextIO

from sidecar.base.errors import AgentExited, ConfigError, SidecarError, StoreError
from sidecar.base.util import units

EXIT_USAGE, EXIT_STORE, EXIT_NOT_FOUND, EXIT_INTERRUPTED, EXIT_PIPE = 2, 3, 4, 130, 141
REASON_MAX = 2000
"""The maximum length, in characters, of the reason that an operator gives for an order."""

BOLD, DIM, RED, GREEN, YELLOW, CYAN = "1", "2", "31", "32", "33", "36"
CONTROL = re.compile(r"[\x00-\x09\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
_DATABASE_PASSWORD = re.compile(r"(?i:(postgres\S*://[^:/\s]*:))(?!PASSWORD@)\S*(?=@)|([?&]password=)\S+")


class Parser(argparse.ArgumentParser):
    """An argument parser that raises ``ConfigError`` for usage errors."""

    def error(self, message: str) -> NoReturn:
        """Raises ``ConfigError`` instead of exiting, so that all usage errors are reported in one place."""
        raise ConfigError(message, f"see {self.prog} --help")


class CommandParser(Parser):
    """The parser of one of our commands. Flags cannot be abbreviated, and texts with line breaks keep them."""

    def __init__(self, prog: str, description: str = "", epilog: str = "", **options: Any) -> None:
        raw = "\n" in description + epilog
        formatter = argparse.RawDescriptionHelpFormatter if raw else argparse.HelpFormatter
        super().__init__(
            prog, description=description, epilog=epilog, formatter_class=formatter, allow_abbrev=False, **options
        )


def ended(name: str, command: Callable[[], int]) -> int:
    """Runs a command and returns the exit code, mapping exceptions to their codes.

    Args:
        name: the command's name, for error messages.
        command: runs the command and returns its exit code.
    """
    try:
        status = command()
        if sys.stdout and not sys.stdout.closed:
            sys.stdout.flush()  # now, so that a closed pipe is handled below
        return status  # noqa: TRY300
    except BrokenPipeError:
        # The reader closed the pipe. Redirect stdout so that Python's flush at exit does not fail again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_PIPE
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    except SidecarError as error:
        return complain(name, error, sys.stderr)


def complain(name: str, error: SidecarError, stream: TextIO) -> int:
    """Prints an error and its hint, and returns the matching exit code."""
    message = _DATABASE_PASSWORD.sub(r"\1\2…", error.message)  # a usage error quotes its argument
    stream.write(harmless(f"{name}: {message}\n" + (f"  {error.hint}\n" if error.hint else "")))
    if isinstance(error, ConfigError):
        return EXIT_USAGE
    if isinstance(error, StoreError):
        return EXIT_STORE
    if isinstance(error, AgentExited):
        return error.status
    return EXIT_NOT_FOUND if error.code == "no_such_task" else 1


def whole(text: str) -> int:
    """Parses a non-negative integer argument."""
    if not text.isdecimal():
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number")
    return int(text)


def positive(text: str) -> int:
    """Parses a positive integer argument."""
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number above 0")
    return int(text)


def port(text: str) -> int:
    """Parses a port number, which may be 0."""
    if whole(text) > 65535:
        raise argparse.ArgumentTypeError(f"{text} is not a port: the highest is 65535")
    return int(text)


def utf8_text(text: str) -> str:
    """Validates a free-text argument: it must be encodable as UTF-8."""
    try:
        text.encode()
    except UnicodeEncodeError:
        raise argparse.ArgumentTypeError(f"{text!r:.80} is not valid UTF-8") from None
    return text


def place(text: str) -> str:
    """Validates a path argument. The path need not exist."""
    try:
        os.lstat(utf8_text(text))
    except OSError as error:
        if error.errno in (errno.ENAMETOOLONG, errno.ELOOP):
            raise argparse.ArgumentTypeError(f"{text!r:.80}: {error.strerror}") from None
    except ValueError:  # a null character; opening the path reports it
        pass
    return text


def directory(text: str) -> Path:
    """Parses the path of an existing directory."""
    if not Path(place(text)).is_dir():
        raise argparse.ArgumentTypeError(f"{text!r} is not a directory; create it first")
    return Path(text)


def file(text: str) -> Path:
    """Parses an output file's path, checking its directory now because the file is written only at the end."""
    if Path(place(text)).is_dir() or not Path(text).parent.is_dir():
        raise argparse.ArgumentTypeError(
            f"{text!r} cannot be written: it is a directory, or its parent directory does not exist"
        )
    return Path(text)


def reason(text: str) -> str:
    """Validates the reason that an operator gives for an order."""
    if not 0 < len(utf8_text(text)) <= REASON_MAX:
        raise argparse.ArgumentTypeError(f"a reason must have 1 to {REASON_MAX:,} characters, not {len(text):,}")
    return text


def moment(text: str) -> str:
    """Validates an ISO 8601 timestamp with a time zone."""
    try:
        has_zone = datetime.fromisoformat(text).utcoffset() is not None
    except ValueError:
        has_zone = False
    if not has_zone:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a timestamp with a time zone, such as 2030-01-31T12:00:00Z"
        )
    return text


def duration(text: str, unit: str = "s") -> float:
    """Parses a positive duration such as ``90`` or ``1h30m``, and returns it in the unit of a bare number."""
    try:
        value = units.duration(text, unit)
    except units.AmbiguousDuration as error:
        raise argparse.ArgumentTypeError(f"{text!r}: {error}") from None
    except ValueError:
        value = 0.0
    if not 0 < value < 1e6:
        raise argparse.ArgumentTypeError(f"{text!r} is not a duration above 0, such as 90s, 12h or 30d")
    return value


def harmless(text: str) -> str:
    """Escapes the characters that a terminal would act on, or that would reorder or split a line."""
    return CONTROL.sub(lambda found: ascii(found[0])[1:-1], text)


def visible(text: str, longest: int = 60) -> str:
    """Returns the text with unprintable characters escaped, truncated to ``longest`` characters."""
    clean = "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)
    return clean if len(clean) <= longest else clean[: longest - 1] + "…"


def paint(text: str, colour: str, *, on: bool) -> str:
    """Returns the text in a terminal colour if ``on``, otherwise unchanged."""
    return f"\x1b[{colour}m{text}\x1b[0m" if on and colour else text


def counted(number: int, one: str, plural: str = "") -> str:
    """Returns a number with its noun, such as "1 call" or "1,200 calls"."""
    return f"{number:,} {one if number == 1 else plural or one + 's'}"


def print_line(text: str) -> None:
    """Prints a line at once, even into a pipe."""
    sys.stdout.write(text + "\n")
    sys.stdout.flush()
