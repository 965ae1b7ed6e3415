"""Tells the sidecar, once for each run and address, of a connection that does not lead through the proxy."""

from __future__ import annotations

import os
from _socket import SOCK_STREAM

from .. import proxy, runs
from ..patching import Harmless, Refused

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

ADDRESSES_MAX = 64
harmless = Harmless("a connection may be missing from its task's journal")
_served: set[object] = set()
"""The local addresses of the connections that this process has accepted."""


def note_accepted(connection: Any) -> None:
    """Notes a connection of this process's own server."""
    try:  # noqa: SIM105
        _served.add(proxy.Socket.getsockname(connection))
    except (OSError, TypeError):
        pass


def before_write(connection: Any) -> None:
    """Reports the peer of a socket that the current run is about to write to."""
    try:
        peer = connection.getpeername()
        if _is_new(peer) and connection.getsockname() not in _served:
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


def before_use(address: Any) -> None:
    """Reports that the current run is about to use an address, in the form that ``socket`` has it."""
    run = runs.current()
    if run is None or not _is_new(address):
        return
    if len(run.addresses) >= ADDRESSES_MAX and not _is_new(address := "further addresses"):
        return
    if type(address) is not tuple:
        text = os.fsdecode(address).replace("\0", "@")
    elif isinstance(address[0], (str, bytes)):
        host = os.fsdecode(address[0])
        text = f"[{host}]:{address[1]}" if ":" in host else f"{host}:{address[1]}"
    else:  # the kernel itself, as with netlink
        return
    try:
        proxy.report("unrecorded", "address", text, run.token)
    except Refused:
        raise
    except OSError:  # the connection must work without the sidecar
        pass
    run.addresses.add(address)  # only now, so that another thread's bytes wait too


def _is_new(address: Any) -> bool:
    """A pair of sockets has no address. A recorded function's connections are part of its step."""
    run = runs.current()
    if run is None or runs.in_store.get():
        return False
    if not address or type(address) not in (tuple, str, bytes) or address in run.addresses:
        return False
    return not (run.token.startswith("fn") or (type(address) is tuple and proxy.is_at(*address[:2])))
