"""Unix sockets that outlast the process which listens at them."""

from __future__ import annotations

import asyncio
import os
import secrets
import socket
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from sidecar.base.errors import ConfigError
from sidecar.base.util import host
from sidecar.base.util.files import opened

BACKLOG = 4096
"""``socket.SOMAXCONN`` is 128 in portable builds of Python, so a crowd of the agent's calls would fail."""


def listen_at(path: Path) -> socket.socket:
    """Listens at a path, for every user who can enter its directory.

    An earlier socket is replaced in one step, so a client may be refused, but never misses the file.

    Raises:
        ConfigError: the directory cannot be written, or another process listens there.
    """
    try:
        with (
            opened(path.parent, os.O_RDONLY | os.O_DIRECTORY) as descriptor,
            socket.socket(socket.AF_UNIX) as probe,
        ):
            directory = Path(host.socket_directory(path.parent, descriptor))
            probe.setblocking(False)
            if not path.is_symlink() and not probe.connect_ex(str(directory / path.name)):
                raise ConfigError(f"another sidecar listens at {path}", "give each its own --attach directory")
            partial = directory / f"{host.SOCKET_PREFIX}{secrets.token_hex(4)}"
            listener = socket.create_server(str(partial), family=socket.AF_UNIX, backlog=BACKLOG)
            _open_to_all(partial)
            partial.replace(directory / path.name)
    except OSError as error:
        hint = "let the sidecar's user write to that directory"
        raise ConfigError(f"the socket {path} cannot be made: {error.strerror}", hint) from None
    return listener


async def serve_at(
    listener: socket.socket, accept: Callable[[asyncio.StreamReader, asyncio.StreamWriter], None]
) -> asyncio.Server:
    """Serves a socket from ``listen_at``. Its name leads through a closed descriptor, and must not be used."""
    options: dict[str, Any] = {"cleanup_socket": False} if sys.version_info >= (3, 13) else {}
    return await asyncio.start_unix_server(accept, sock=listener, backlog=BACKLOG, **options)


def _open_to_all(path: Path) -> None:
    """Changes a mode without following a link that the agent has put in the file's place."""
    if host.PORTABLE:
        path.chmod(0o666)
        return
    with opened(path, os.O_PATH | os.O_NOFOLLOW) as descriptor:
        Path(f"/proc/self/fd/{descriptor}").chmod(0o666)
