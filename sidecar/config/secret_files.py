"""Reading of the files that hold secrets."""

from __future__ import annotations

import hmac
from pathlib import Path
from typing import NamedTuple

from sidecar.errors import AgentRefuses, ConfigError
from sidecar.util.text_files import BOM, decoded, encoding_of

SECRET_LEAST = 16
MAKE_ONE = "make one with: head -c 32 /dev/urandom | base64"
WORKER_TOKEN = "DHP_WORKER_TOKEN"  # noqa: S105 - a variable's name


def read_secret(file: str, name: str) -> str:
    """Returns a file's text without surrounding white space. A byte order mark is kept.

    Args:
        file: the file's path.
        name: the option that names it, for error messages.

    Raises:
        ConfigError: the file is unreadable or empty.
    """
    try:
        content = Path(file).expanduser().read_bytes()
        text = content.decode(encoding_of(content)).replace("\r\n", "\n").replace("\r", "\n").strip()
    except OSError as error:
        raise ConfigError(f"{name} {file} cannot be read: {error.strerror}") from error
    except UnicodeDecodeError:  # its message would quote a byte of the secret
        raise ConfigError(f"{name} {file} cannot be read: it is not UTF-8 text", MAKE_ONE) from None
    if not text.removeprefix(BOM):
        raise ConfigError(f"{name} {file} is empty", MAKE_ONE)
    return text


class KeyFile(NamedTuple):
    """The lines of a file that has one secret per line.

    Releases up to 0.5.0 took a line that starts with # for a secret, so it may have encrypted stored data.

    Attributes:
        keys: the secrets, the current one first. If every line starts with #, these are its lines.
        comments: the other lines. They only decrypt.
        first: the first line.
    """

    keys: list[str]
    comments: list[str]
    first: str = ""

    @classmethod
    def read(cls, file: str, name: str, least: int) -> KeyFile:
        """Reads a file. It has no lines if ``file`` is "".

        Raises:
            ConfigError: the file is unreadable or empty, or a key is shorter than ``least``.
        """
        stripped = (line.strip() for line in read_secret(file, name).splitlines()) if file else ()
        lines = [line for line in stripped if line.removeprefix(BOM)]
        keys = [line for line in lines if not is_comment(line)] or lines
        if any(len(each) < least for each in keys):
            raise ConfigError(f"{name} {file} has a secret of fewer than {least} characters", MAKE_ONE)
        return cls(keys, [line for line in lines if line not in keys], *lines[:1])


def is_comment(line: str) -> bool:
    """Returns whether a line of a file of secrets starts with #."""
    return line.removeprefix(BOM).lstrip().startswith("#")


def read_tokens(file: str, name: str = "--operator-token-file") -> list[str]:
    """Returns a file's tokens, one per line. Lines that start with # are comments.

    Raises:
        ConfigError: the file is unreadable, has no token, or has one that is short or does not fit in a header.
    """
    tokens = [line.removeprefix(BOM).strip() for line in KeyFile.read(file, name, 0).keys if not is_comment(line)]
    if not tokens or not all(
        len(each) >= SECRET_LEAST and each.isascii() and each.isprintable() for each in tokens
    ):
        text = f"{name} {file} must hold tokens of at least {SECRET_LEAST} ASCII characters"
        raise ConfigError(text, MAKE_ONE)
    return tokens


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
    if not value or not value.expandtabs().isprintable() or "\ufffd" in value:
        hint = "--agent-authorization-file needs one line, such as 'Bearer …'"
        raise AgentRefuses(f"{file} is empty or has several lines", hint)
    return value
