"""Reading of the files that hold secrets."""

from __future__ import annotations

import hmac
from pathlib import Path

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


def read_secrets(file: str, name: str, least: int) -> list[str]:
    """Returns the secrets of a file that has one per line; none if ``file`` is "".

    Raises:
        ConfigError: the file is unreadable or empty, or a secret is shorter than ``least``.
    """
    lines = (line.strip() for line in read_secret(file, name).splitlines()) if file else ()
    found = [line for line in lines if line.removeprefix(BOM)]
    if any(len(each) < least for each in found):
        raise ConfigError(f"{name} {file} has a secret of fewer than {least} characters", MAKE_ONE)
    return found


def read_tokens(file: str, name: str = "--operator-token-file") -> list[str]:
    """Returns a file's tokens, one per line. Lines that start with # are comments.

    Raises:
        ConfigError: the file is unreadable, has no token, or has one that is short or does not fit in a header.
    """
    lines = (line.removeprefix(BOM).strip() for line in read_secrets(file, name, 0))
    tokens = [line for line in lines if not line.startswith("#")]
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
