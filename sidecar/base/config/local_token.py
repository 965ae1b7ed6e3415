"""The local token: the operator's credential of a process that was given none, in a file for its own user.

A refusal names the file in a header, so a client needs only the port. Each token is new with its process and names
the address at which it is valid. So a client never presents the content of another file, whatever a server names.
"""

from __future__ import annotations

import ipaddress
import logging
import os
import re
import secrets
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Self
from urllib.parse import quote, unquote_to_bytes

from sidecar.base.config import Config
from sidecar.base.config.options import LOOPBACK_FOR_WILDCARD
from sidecar.base.config.paths import state_home
from sidecar.base.config.workspace import CONTEXT

log = logging.getLogger(__name__)

HEADER = "dhp-token-file"
_TOKEN = re.compile(r"dhp_([0-9a-f.-]+)_(\d+)_[0-9a-f]{64}")


class LocalToken:
    """A listener's token and its file.

    Args:
        host, port: the listener's IP address and port.
        stems: the beginnings of the paths at which to try to store it, in order.

    Attributes:
        value: the token.
        file: where it was last stored, or None.
    """

    def __init__(self, host: str, port: int, stems: Sequence[Path]) -> None:
        address = LOOPBACK_FOR_WILDCARD.get(host, host).replace(":", "-")
        self.value = f"dhp_{address}_{port}_{secrets.token_hex(32)}"
        self.file: Path | None = None
        self._paths = [Path(f"{each}-{port}.token").absolute() for each in stems]
        self._tried = False

    @classmethod
    def for_listener(cls, config: Config, address: Sequence[str | int], env: Mapping[str, str]) -> Self:
        """Returns a token to be stored beside the store, or else in the first usable directory of this user."""
        directories = (state_home(env) / "dhp-sidecar", Path(env.get("TMPDIR") or "/tmp"), Path("/dev/shm"))  # noqa: S108
        stems = [*([] if config.store.remote else [config.store_path]), *(d / "dhp-operator" for d in directories)]
        if config.saves_files:  # a workspace's files are journalled
            workspace = Path(config.workspace.directory.replace(CONTEXT, "context")).resolve()
            stems = [each for each in stems if not each.resolve().is_relative_to(workspace)]
        return cls(str(address[0]), int(address[1]), stems)

    def store(self) -> Path | None:
        """Writes the file unless it holds the token, and returns it; None if no directory is usable."""
        if self.file is not None and _read(self.file) == self.value:
            return self.file
        # Containers that share a volume may have the same port. The newer one gets the plain name.
        taken = self.file if self.file is not None and os.path.lexists(self.file) else None
        names = (
            name for each in self._paths for name in (each, each.with_suffix(f".{secrets.token_hex(4)}.token"))
        )
        found = next((each for each in names if each != taken and self._write(each)), None)
        if found is not None:
            log.info("operators on this host need the token in %s; commands of this user find it", found)
        elif self.file is not None or not self._tried:
            log.warning(
                "cannot store an operator token in %s, so commands cannot use it; give --operator-token-file",
                " or ".join(str(each.parent) for each in self._paths),
            )
        self.file, self._tried = found, True
        return found

    def headers(self) -> dict[str, str]:
        """Returns the header that tells a refused client where the token is."""
        return {HEADER: quote(os.fsencode(file))} if (file := self.store()) else {}

    def remove(self) -> None:
        """Deletes the file, unless another process has replaced it."""
        if self.file is not None and _read(self.file) == self.value:
            with suppress(OSError):
                self.file.unlink()

    def _write(self, path: Path) -> bool:
        fresh = ""
        try:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            descriptor, fresh = tempfile.mkstemp(prefix=f"{path.name}.", dir=path.parent)
            with os.fdopen(descriptor, "w", encoding="ascii") as file:
                if os.fstat(descriptor).st_mode & 0o077:
                    raise PermissionError("the file system ignores permissions")
                file.write(self.value + "\n")
            Path(fresh).replace(path)
        except OSError:
            with suppress(OSError):
                os.unlink(fresh)  # noqa: PTH108 - may be ""
            return False
        return True


class Found(NamedTuple):
    """A local token, and the IP address to which it may be sent."""

    token: str
    host: str


def find(headers: Mapping[str, str], host: str, port: int) -> Found | None:
    """Returns the token that a refusal names, if this user can read it and it was made for this address."""
    match = _TOKEN.fullmatch(_read(os.fsdecode(unquote_to_bytes(headers.get(HEADER, "")))))
    if match is None or int(match[2]) != port:
        return None
    with suppress(ValueError):
        own = ipaddress.ip_address(match[1].replace("-", ":"))
        if own.is_loopback and (host == "localhost" or ipaddress.ip_address(host) == own):
            return Found(match[0], str(own))
    return None


def _read(path: str | Path) -> str:
    """Returns the start of a regular file's text; "" if there is none that this user can read."""
    if not os.path.isfile(path):  # noqa: PTH113 - it does not raise
        return ""
    try:
        with os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            return (file.read(256) or b"").decode("ascii", "replace").strip()
    except OSError:
        return ""
