"""Runs a test in Linux namespaces: without a network, and with copies mounted over the agent's directories.

The test runs in a child process, so the parent can still reach the addresses that the user has allowed, and can
remove the copies without meeting a mount.
"""

from __future__ import annotations

import asyncio
import fcntl
import ipaddress
import os
import pickle
import signal
import socket
import struct
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple, TypeVar

import psutil

from sidecar.base.errors import ConfigError
from sidecar.base.util.background import cancel_and_wait, spawn
from sidecar.tools.regression import barrier
from sidecar.tools.regression.barrier import BIND, RECURSIVE, Overlay, call
from sidecar.tools.regression.refusals import name_servers

T = TypeVar("T")

_NEWNS, _NEWUSER, _NEWNET = 0x20000, 0x10000000, 0x40000000
_RDONLY, _REMOUNT, _PRIVATE = 0x1, 0x20, 0x40000
_LOCKED = 0x2 | 0x4 | 0x8
"""nosuid, nodev and noexec, which ``statvfs`` and ``mount`` number alike. An ordinary user must keep them."""
_SET_FLAGS, _SET_ADDRESS, _SET_NETMASK, _UP = 0x8914, 0x8916, 0x891C, 0x1
_DEATH_SIGNAL = 1
_STAND_IN = ipaddress.IPv4Address("127.77.0.1")


class Mount(NamedTuple):
    """A directory that is shown at another place."""

    source: Path
    target: Path
    is_read_only: bool = False


class Address(NamedTuple):
    """A server that a test may reach."""

    host: str
    port: int


class Barrier(NamedTuple):
    """The paths that a test may really change, and overlays for the rest. Without any, Landlock denies writes."""

    real: Sequence[Path]
    overlays: Sequence[Overlay] = ()


@cache
def is_available() -> bool:
    """Returns whether the system lets this user have the namespaces."""
    return _succeeds(lambda root: _enter([Mount(root, root, is_read_only=True)], ()))


@cache
def has_overlays() -> bool:
    """Returns whether it also lets this user mount overlays."""

    def write(root: Path) -> None:
        (lower := root / "lower").mkdir()
        _enter((), (), Barrier([root / "own"], [Overlay(lower, root / "own" / "upper").create()]))
        (lower / "file").touch()

    return _succeeds(write)


def _succeeds(probe: Callable[[Path], None]) -> bool:
    if sys.platform != "linux":
        return False
    with tempfile.TemporaryDirectory() as name:
        if not (child := os.fork()):
            try:
                probe(Path(name))
                os._exit(0)
            finally:
                os._exit(1)
        return os.waitpid(child, 0)[1] == 0


def run_inside(
    work: Callable[[], T], root: Path, mounts: Sequence[Mount], allowed: Sequence[Address],
    files: Barrier | None = None,
) -> T | None:  # fmt: skip
    """Returns the result of some work, or None if it was interrupted. This process must have no other thread.

    Args:
        work: its result and its errors must be fit for ``pickle``.
        root: a temporary directory.
        mounts: are made in this order.
        allowed: can be reached under their own names.
        files: keeps it from the user's files, also on a system without namespaces.
    """
    outer, inner = socket.socketpair()
    with outer, inner, tempfile.TemporaryFile() as result:
        if not (child := os.fork()):
            try:
                try:
                    listeners = _prepare(root, mounts, allowed, files) if is_available() else []
                    if files and not files.overlays:
                        barrier.deny_writes([*files.real, *(each.target for each in mounts)])
                    socket.send_fds(inner, [b"."], [each.fileno() for each in listeners])
                    outcome: object = work()
                except Exception as error:  # noqa: BLE001 - the parent raises it
                    outcome = error
                pickle.dump(outcome, result)
                result.flush()
                os._exit(0)
            except KeyboardInterrupt:
                os._exit(0)
            finally:
                os._exit(1)
        inner.close()
        status = asyncio.run(_relay_until_end(child, socket.recv_fds(outer, 1, len(allowed))[1], allowed))
        result.seek(0)
        found: T | Exception | None = pickle.loads(data) if (data := result.read()) else None  # noqa: S301 - our own
    if status and -status not in (signal.SIGINT, signal.SIGTERM):
        raise ConfigError(f"the test's own process has died (status {status})", "check the machine's memory")
    if isinstance(found, Exception):
        raise found
    return found


# --- the child ---------------------------------------------------------------------------------------------------


def _mount(source: Path | None, target: Path, flags: int) -> None:
    call("mount", bytes(source) if source else None, os.fsencode(target), None, flags, None)


def _enter(mounts: Sequence[Mount], addresses: Sequence[str], files: Barrier | None = None) -> None:
    sockets = barrier.unix_sockets() if files else []
    user, group = os.geteuid(), os.getegid()
    try:
        call("unshare", _NEWNS | _NEWNET)
    except PermissionError:
        call("unshare", _NEWNS | _NEWNET | _NEWUSER)
        for name, text in (
            ("setgroups", "deny"),
            ("uid_map", f"{user} {user} 1"),
            ("gid_map", f"{group} {group} 1"),
        ):
            Path(f"/proc/self/{name}").write_text(text)
    _mount(None, Path("/"), RECURSIVE | _PRIVATE)
    if files and files.overlays:
        barrier.mount_overlays(files.overlays, files.real, sockets)
    for source, target, is_read_only in mounts:
        _mount(source, target, BIND | RECURSIVE)
        if is_read_only:
            _mount(None, target, _REMOUNT | BIND | _RDONLY | os.statvfs(target).f_flag & _LOCKED)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        fcntl.ioctl(control, _SET_FLAGS, struct.pack("16sh22x", b"lo", _UP))
        for number, address in enumerate(dict.fromkeys(addresses)):
            for request, value in ((_SET_ADDRESS, address), (_SET_NETMASK, "255.255.255.255")):
                packed = struct.pack("16sH2x4s16x", b"lo:%d" % number, socket.AF_INET, socket.inet_aton(value))
                fcntl.ioctl(control, request, packed)


def _prepare(
    root: Path, mounts: Sequence[Mount], allowed: Sequence[Address], files: Barrier | None
) -> list[socket.socket]:
    """Enters the namespaces, and returns a listener for each allowed address."""
    names = {each.host for each in allowed if not _is_address(each.host)} - {"localhost"}
    local = {name: str(_STAND_IN + number) for number, name in enumerate(sorted(names))} | {
        "localhost": "127.0.0.1"
    }
    hosts = [local.get(each.host, each.host) for each in allowed]
    # An agent may listen at its machine's own address.
    own = (
        each.address for found in psutil.net_if_addrs().values() for each in found if each.family == socket.AF_INET
    )
    try:
        if names:
            lines = "".join(f"{local[name]} {name}\n" for name in names)
            (root / "hosts").write_text(lines + Path("/etc/hosts").read_text())
            mounts = [Mount(root / "hosts", Path("/etc/hosts")), *mounts]
        _enter(
            mounts,
            [each for each in (*own, *hosts, *name_servers()) if ":" not in each and not each.startswith("127.")],
            files,
        )
        call("prctl", _DEATH_SIGNAL, signal.SIGTERM)
        return [
            socket.create_server((host, each.port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
            for host, each in zip(hosts, allowed, strict=True)
        ]
    except OSError as error:
        hint = "--uncontained runs it without that, and lets the agent reach any address"
        raise ConfigError(f"the test cannot be given its own network and directories: {error}", hint) from None


def _is_address(host: str) -> bool:
    with suppress(ValueError):
        return bool(ipaddress.ip_address(host))
    return False


# --- the parent --------------------------------------------------------------------------------------------------


async def _relay_until_end(child: int, listeners: Sequence[int], allowed: Sequence[Address]) -> int:
    loop, relays = asyncio.get_running_loop(), list[asyncio.Task[None]]()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, os.kill, child, number)

    def accept(address: Address, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        relays.append(spawn(_relay(address, reader, writer)))

    servers = [
        await asyncio.start_server(partial(accept, address), sock=socket.socket(fileno=listener))
        for listener, address in zip(listeners, allowed, strict=False)
    ]
    _, status = await asyncio.to_thread(os.waitpid, child, 0)
    for each in servers:
        each.close()
    await cancel_and_wait(*relays)
    return os.waitstatus_to_exitcode(status)


async def _relay(address: Address, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        answers, requests = await asyncio.open_connection(*address)
        with closing(requests):
            await asyncio.gather(_copy(reader, requests), _copy(answers, writer))


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while data := await source.read(1 << 16):
            target.write(data)
            await target.drain()
    with suppress(OSError, RuntimeError):
        target.write_eof()
