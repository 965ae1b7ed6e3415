"""Listening sockets, the connection limit, and HTTP servers that install no signal handlers.

Ports are bound before the session is registered. Otherwise a second sidecar that cannot even listen would fence
the one that holds the port. The limits on each single connection are in ``connection``.
"""

from __future__ import annotations

import errno
import logging
import resource
import socket
from collections.abc import Awaitable, Callable, Generator, MutableMapping
from contextlib import contextmanager, suppress
from typing import Any

import uvicorn

from sidecar.connection import BoundedHttp
from sidecar.errors import ConfigError

BACKLOG = 2048
CLOSE_WITHIN_S = 2
DESCRIPTORS_MAX = 1 << 20
DESCRIPTORS_KEPT = 64
"""File descriptors reserved for the store, the control listener and the logs."""
_CLOSED = "the handler is closed"
"""The text of uvloop's error for a write to a closed connection, raised before it reports the disconnect."""
_NOT_OURS = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)

App = Callable[
    [
        MutableMapping[str, Any],
        Callable[[], Awaitable[MutableMapping[str, Any]]],
        Callable[[MutableMapping[str, Any]], Awaitable[None]],
    ],
    Awaitable[None],
]


def bind(host: str, port: int, what: str) -> socket.socket:
    """Returns a bound, listening socket.

    Args:
        host: an address or a host name.
        port: 0 picks a free port.
        what: the listener's name, for the error message.

    Raises:
        ConfigError: the address cannot be bound.
    """
    raise_descriptor_limit()
    bare = host.strip("[]")
    try:
        family, kind, protocol, _, address = socket.getaddrinfo(bare, port, type=socket.SOCK_STREAM)[0]
        listener = socket.socket(family, kind, protocol)
        try:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind(address)
            listener.listen(BACKLOG)
        except OSError:
            listener.close()
            raise
    except OSError as error:
        raise ConfigError(
            f"{what} cannot listen on {host}:{port}: {error.strerror or error}",
            _hint(error),
        ) from error
    listener.setblocking(False)
    return listener


def _hint(error: OSError) -> str:
    if isinstance(error, socket.gaierror) or error.errno in _NOT_OURS:
        return "set --host to an address of this machine"
    if error.errno in (errno.EACCES, errno.EPERM):
        return "use a port above 1023, or grant permission to bind this one"
    return "stop the process that uses the port, or choose another port"


def raise_descriptor_limit() -> int:
    """Raises the file descriptor limit as far as allowed, and returns the new limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = DESCRIPTORS_MAX if hard == resource.RLIM_INFINITY else min(hard, DESCRIPTORS_MAX)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        with suppress(OSError, ValueError):  # macOS allows less than its hard limit
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            soft = wanted
    return DESCRIPTORS_MAX if soft == resource.RLIM_INFINITY else soft


def connections_max() -> int:
    """Returns the connection limit for each of the two servers. Each client may also need an agent connection."""
    return max(16, (raise_descriptor_limit() - DESCRIPTORS_KEPT) // 3)


class Server(uvicorn.Server):
    """An HTTP server whose process handles signals elsewhere."""

    @contextmanager
    def capture_signals(self) -> Generator[None, None, None]:
        """Leave signal handlers as they are."""
        yield


def for_who_is_there(app: App) -> App:
    """Wraps an ASGI application so that a client's disconnect during a write does not raise an error."""

    async def served(
        scope: MutableMapping[str, Any],
        receive: Callable[[], Awaitable[MutableMapping[str, Any]]],
        send: Callable[[MutableMapping[str, Any]], Awaitable[None]],
    ) -> None:
        gone = False

        async def to_who_is_there(message: MutableMapping[str, Any]) -> None:
            nonlocal gone
            try:
                if not gone:
                    await send(message)
            except RuntimeError as fault:
                if _CLOSED not in str(fault):
                    raise
                gone = True

        await app(scope, receive, to_who_is_there)
        while gone and (await receive())["type"] != "http.disconnect":
            pass

    return served


def _unforeseen(record: logging.LogRecord) -> bool:
    """Filters out uvicorn's error about responses that the sidecar aborts on purpose (decision 0005)."""
    return record.msg != "ASGI callable returned without completing response."


def server(app: App) -> Server:
    """Creates a server for an ASGI application. Its socket is passed when it is run."""
    logging.getLogger("uvicorn.error").addFilter(_unforeseen)
    return Server(
        uvicorn.Config(
            for_who_is_there(app),
            http=BoundedHttp,
            ws="none",
            lifespan="off",
            access_log=False,
            log_config=None,
            server_header=False,
            proxy_headers=False,  # the client's address is never used
            limit_concurrency=connections_max(),
            timeout_keep_alive=75,
            timeout_graceful_shutdown=CLOSE_WITHIN_S,
        )
    )
