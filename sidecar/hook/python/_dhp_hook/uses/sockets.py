"""Reports the connections that do not lead through the proxy."""

from __future__ import annotations

import os
from _contextvars import ContextVar
from _socket import SOCK_STREAM
from _weakrefset import WeakSet

from .. import proxy, runs
from ..lazy import Any
from ..patching import Harmless, Refused
from . import reports

harmless = Harmless("a connection may be missing from its task's journal")
is_probing = ContextVar("dhp_probing", default=False)
"""Set while it is tried whether a connection opens. Nothing is sent meanwhile."""
_served: set[object] = set()
"""The local addresses of the connections that this process has accepted."""
_accepted: WeakSet[Any] = WeakSet()
"""Their sockets, so that a streamed response costs no system calls. TLS wraps one in another object."""


def note_accepted(connection: Any) -> None:
    """Notes a connection of this process's own server."""
    try:
        _served.add(proxy.Socket.getsockname(connection))
        _accepted.add(connection)
    except (OSError, TypeError):
        pass


def before_write(connection: Any) -> None:
    """Reports the peer of a socket that the current run is about to write to."""
    if type(connection).__module__ == "socket" and connection in _accepted:
        return
    try:
        peer = connection.getpeername()
        if _is_foreign(peer) and connection.getsockname() not in _served:
            before_use(peer)
    except Refused:
        raise
    except OSError:  # it is not connected, so the write fails
        pass


def on_audit(event: str, connection: Any, address: Any) -> None:
    """Takes one of Python's events about sockets. Connecting a datagram socket sends nothing."""
    if address is None:
        before_write(connection)
    elif event != "socket.connect" or connection.type == SOCK_STREAM:
        before_use(address)


class Opening:
    """A block that connects. Its address is reported once it is open, and so not at all if that fails.

    In a test, no connection may leave, so it is reported before.
    """

    def __init__(self, connection: Any, address: Any) -> None:
        self.is_open, self._connection, self._address = True, connection, address

    def __enter__(self) -> Opening:  # noqa: PYI034
        self._before = is_probing.set(is_probing.get() or not proxy.OFFLINE)
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        try:
            is_probing.reset(self._before)
        except ValueError:  # see ``runs.using``
            return
        # The end of a connect that does not block may never be seen.
        if failure is BlockingIOError or (failure is None and self.is_open):
            with harmless:
                on_audit("socket.connect", self._connection, self._address)


def before_use(address: Any) -> None:
    """Reports that the calling code is about to use an address, in the form that ``socket`` has it."""
    if not _is_foreign(address) or is_probing.get():
        return
    if type(address) is not tuple:
        text = os.fsdecode(address).replace("\0", "@")
    elif isinstance(address[0], (str, bytes)):
        host = os.fsdecode(address[0])
        text = f"[{host}]:{address[1]}" if ":" in host else f"{host}:{address[1]}"
    else:  # the kernel itself, as with netlink
        return
    reports.report("address", text)


def _is_foreign(address: Any) -> bool:
    """A pair of sockets has no address. A recorded function's connections are part of its step."""
    if not address or type(address) not in (tuple, str, bytes):
        return False
    is_in_function = (run := runs.current()) is not None and run.token.startswith("fn")
    is_sidecars = (
        proxy.is_at(*address[:2]) if type(address) is tuple else os.fsdecode(address).endswith(proxy.CHANNEL)
    )
    return not (is_in_function or is_sidecars)
