"""The mode ``token``: callers send a key, and a file holds each key's hash and its caller's name.

Keys are 256 random bits, so a fast, unsalted hash protects them as well as a password hash would.
"""

from __future__ import annotations

import logging
import os
import re
import secrets
import time
from hashlib import sha256
from pathlib import Path

from bridge.a2a.cards import security
from bridge.principals import principal
from sidecar.base.errors import ConfigError
from sidecar.base.util.reloading import file_version
from sidecar.base.util.text_files import decoded
from sidecar.relay.front.asgi import Scope
from sidecar.relay.front.auth.authenticator import Authenticator, bearer_token, invalid_token

log = logging.getLogger(__name__)

RECHECK_S = 0.25
"""How long a key may still work after its line was removed."""

_WORD = re.compile(r"\w\S*")
"""Any other name is in quotes, so that ``//`` or ``revoked`` before a name cannot leave its key valid."""
_LINE = re.compile(
    rf'(?:(?P<word>{_WORD.pattern})|"(?P<quoted>.+?)")\s+(?i:sha256:)?(?P<digest>[0-9A-Fa-f]{{64}})(?:\s+#.*)?'
)
_EXPECTED = 'NAME sha256:HASH, "A NAME" sha256:HASH, or a comment with #'
_MAKE_ONE = "add a key with: dhp-sidecar token NAME --auth-token-file FILE"


class TokenAuthenticator(Authenticator):
    """Accepts the keys of a token file, and follows changes to the file.

    Raises:
        ConfigError: the file cannot be read or has a malformed line.
    """

    scheme = security.bearer()

    def __init__(self, file: str) -> None:
        self._path = Path(file).expanduser()
        self._version, self._checked_at = file_version(self._path), time.monotonic()
        self._principals, problems = _read(self._path)
        if problems:
            raise ConfigError(problems[0], _MAKE_ONE)

    async def principal(self, scope: Scope) -> str:  # noqa: D102 - see the base class
        digest = sha256(bearer_token(scope)).digest()
        if digest not in self._principals or time.monotonic() > self._checked_at + RECHECK_S:
            self._reload()
        if found := self._principals.get(digest):
            return found
        raise invalid_token("the key is unknown or has been revoked")

    def _reload(self) -> None:
        # The last good content is not kept: a typo in one line must not undo the revocation of another.
        version, self._checked_at = file_version(self._path), time.monotonic()
        if version != self._version:
            self._version = version
            self._principals, problems = _read(self._path)
            for each in problems:
                log.error("%s; the keys concerned are refused", each)
            log.info("reloaded %s: %d keys", self._path, len(self._principals))


def add_key(file: str, name: str) -> str:
    """Makes a key for a caller, appends its hash to the token file, and returns the key.

    Raises:
        ConfigError: the name is unusable, or the file cannot be written.
    """
    if not file:
        raise ConfigError("no token file is configured", "give --auth-token-file FILE; it is created if missing")
    path, key = Path(file).expanduser(), f"dhp_{secrets.token_urlsafe(32)}"
    written = name.strip() if _WORD.fullmatch(name.strip()) else f'"{name.strip()}"'
    line = f"{written} sha256:{sha256(key.encode()).hexdigest()}"
    if not name.isprintable() or _entry(line) is None:
        raise ConfigError(f"{name!r:.80} cannot be a caller's name", "use a short, printable text")
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with os.fdopen(os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o600), "a+b") as stream:
            stream.seek(0)
            old = decoded(stream.read())
            gap = "" if not old or old.endswith("\n") else "\n"
            stream.write(f"{gap}{line}\n".encode())
    except OSError as error:
        raise ConfigError(f"auth.token_file {path} cannot be written: {error.strerror}") from error
    return key


def _read(path: Path) -> tuple[dict[bytes, str], list[str]]:
    """Returns the principals by the hash of their keys, and the file's problems. No problem quotes a line."""
    try:
        lines = decoded(path.read_bytes()).split("\n")
    except OSError as error:
        return {}, [f"auth.token_file {path} cannot be read: {error.strerror}"]
    principals: dict[bytes, str] = {}
    problems = []
    for number, line in enumerate(map(str.strip, lines), 1):
        if not line or line.startswith("#"):
            continue
        if (entry := _entry(line)) is None:
            problems.append(f"{path}, line {number}: expected {_EXPECTED}")
        elif principals.setdefault(*entry) != entry[1]:
            problems.append(f"{path}, line {number}: another caller has the same key")
    return principals, problems


def _entry(line: str) -> tuple[bytes, str] | None:
    found = _LINE.fullmatch(line)
    if found is None or (name := principal("token", found["word"] or found["quoted"])) is None:
        return None
    return bytes.fromhex(found["digest"]), name
