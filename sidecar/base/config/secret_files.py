"""Reading of the files that hold secrets."""

from __future__ import annotations

import hmac
import re
from codecs import BOM_UTF8
from pathlib import Path
from typing import NamedTuple

from sidecar.base.errors import AgentRefuses, ConfigError
from sidecar.base.util.text_files import decoded

SECRET_LEAST = 16
MAKE_ONE = "make one with: head -c 32 /dev/urandom | base64"
WORKER_TOKEN = "DHP_WORKER_TOKEN"  # noqa: S105 - a variable's name

_WORD = r"[._~+/-]*[A-Za-z0-9][A-Za-z0-9._~+/-]*=*"
"""The syntax of a bearer token. It covers hex, base64 and UUIDs."""
_KEY_LINE = re.compile(rf'(?:(?P<word>{_WORD})|"(?P<quoted>.+?)")(?:\s+#.*)?')
_PLAIN_WORD = r"(?:[A-Za-z][a-z]{0,14}|[A-Z]{1,15}|v?\d{1,4})"
_PHRASE = re.compile(rf"{_PLAIN_WORD}(?:[-_./]{_PLAIN_WORD})*")
"""Plain words, such as ``production-key-2026``. Above a random key, they are its title."""
_IN_QUOTES = re.compile(r'(?:#\s*)?"(.+)"')
_HOW_TO_WRITE = (
    'put a secret with other characters in double quotes, and write any other line as # "LINE". If that line has '
    "encrypted a store, then run dhp-sidecar migrate --encrypt-content; see docs/encryption.md"
)


def read_secret(file: str, name: str) -> str:
    """Returns a file's text without surrounding white space.

    Args:
        file: the file's path.
        name: the option that names it, for error messages.

    Raises:
        ConfigError: the file is unreadable or empty.
    """
    if not (text := _read(file, name).strip()):
        raise ConfigError(f"{name} {file} is empty", MAKE_ONE)
    return text


def _read(file: str, name: str) -> str:
    try:
        return decoded(Path(file).expanduser().read_bytes())
    except OSError as error:
        raise ConfigError(f"{name} {file} cannot be read: {error.strerror}") from None


def with_mark(file: str, start: str) -> list[str]:
    """Returns the secret that release 0.1 made of the start of a file with a byte order mark. Others have none."""
    return ["\ufeff" + start] if file and Path(file).expanduser().read_bytes().startswith(BOM_UTF8) else []


class KeyFile(NamedTuple):
    """A file with one secret per line: a word, or any text in double quotes. A # begins a comment.

    Earlier releases took each whole line for a secret, so any line may have encrypted stored data.

    Attributes:
        keys: the secrets, the current one first.
        retired: texts that only decrypt: each line that is more than its secret, and the text of a ``# "LINE"``.
        first: the first line, without the quotes around all of it. See ``names_ring``.
    """

    keys: list[str]
    retired: list[str]
    first: str = ""

    @classmethod
    def read(cls, file: str, name: str, least: int) -> KeyFile:
        """Reads a file. It has no lines if ``file`` is "".

        Raises:
            ConfigError: the file is unreadable, has no key, has a line that is neither a key nor a comment, or has
                a key that is shorter than ``least``.
        """
        if not file:
            return cls([], [])
        numbered = enumerate(map(str.strip, _read(file, name).splitlines()), 1)
        lines = {number: line for number, line in numbered if line}
        keys, retired, title = [], [], 0
        for number, line in lines.items():
            if found := _KEY_LINE.fullmatch(line):
                keys.append(found["word"] or found["quoted"])
                only_decrypts = 0 < least <= len(keys[-1]) < SECRET_LEAST  # as a short fallback secret does
                if _PHRASE.fullmatch(found["word"] or "") and not only_decrypts:
                    title = title or number
                elif title:
                    raise ConfigError(
                        f"{name} {file}, line {title}: expected one word of hex or base64, not a title",
                        _HOW_TO_WRITE,
                    )
            elif not line.startswith("#"):
                text = f"{name} {file}, line {number}: expected one word of hex or base64, or a comment with #"
                raise ConfigError(text, _HOW_TO_WRITE)
            retired += [_unquoted(line), line]
        if not keys:
            raise ConfigError(f"{name} {file} {'has only comments' if lines else 'is empty'}", MAKE_ONE)
        if any(len(key) < least for key in keys):
            raise ConfigError(f"{name} {file} has a secret of fewer than {least} characters", MAKE_ONE)
        retired += with_mark(file, first := retired[0])
        return cls(keys, [text for text in dict.fromkeys(retired) if text not in keys], first)


def _unquoted(line: str) -> str:
    found = _IN_QUOTES.fullmatch(line)
    return found[1] if found else line


def read_tokens(file: str, name: str = "--operator-token-file") -> list[str]:
    """Returns the tokens of a ``KeyFile``.

    Raises:
        ConfigError: the file is unusable, or has a token that is short or does not fit in a header.
    """
    tokens = KeyFile.read(file, name, 0).keys
    if not tokens or not all(map(is_token, tokens)):
        raise ConfigError(f"{name} {file} must hold tokens of at least {SECRET_LEAST} ASCII characters", MAKE_ONE)
    return tokens


def is_token(text: str) -> bool:
    """Returns whether a text is long enough for a token, and fits in a header."""
    return len(text) >= SECRET_LEAST and text.isascii() and text.isprintable()


def worker_token(operator_token: str) -> str:
    """Returns the token that an agent gets in place of an operator's. It is valid for workers' calls only."""
    return hmac.digest(operator_token.encode(), b"dhp worker token", "sha256").hex()


def read_authorization(file: str) -> str:
    """Returns the ``Authorization`` value in a file; "" without a file.

    Raises:
        AgentRefuses: the file cannot be read, or holds no header value.
    """
    if not file:
        return ""
    try:
        value = decoded(Path(file).expanduser().read_bytes()).strip()
    except OSError as error:
        raise AgentRefuses(f"cannot read {file}: {error.strerror}", "check --agent-authorization-file") from None
    if not value or not value.expandtabs().isprintable():
        hint = "--agent-authorization-file needs one line, such as 'Bearer …'"
        raise AgentRefuses(f"{file} is empty or has several lines", hint)
    return value
