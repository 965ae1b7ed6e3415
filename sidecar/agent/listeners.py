"""Finds the processes of a local agent by their port, because A2A gives a process no identity."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice

import psutil

from sidecar.agent.address import split_address
from sidecar.config.options import is_loopback


def runs_as_this_user(url: str) -> bool:
    """Returns whether a process of this process's user listens at a loopback URL's port."""
    for process in listening_processes(url):
        with suppress(psutil.Error):
            if process.uids().effective == psutil.Process().uids().effective:
                return True
    return False


def listening_processes(url: str, born_before: float | None = None) -> frozenset[psutil.Process]:
    """Returns the processes that listen at a loopback URL's port. Those of other users and containers are hidden.

    A process that shuts down closes this socket first, and one that reuses its pid is not equal to it. With
    ``born_before`` (see ``process_clock``) only the youngest is returned, and only if it started before then.
    """
    address = split_address(url)  # a gRPC address has no scheme
    if not is_loopback(address.hostname or ""):
        return frozenset()
    found = _youngest_first(address.port or (443 if address.scheme == "https" else 80))
    if born_before is not None:
        return frozenset(each for each in islice(found, 1) if each.create_time() < born_before)
    return frozenset(found)


def _youngest_first(port: int) -> Iterator[psutil.Process]:
    """Yields the listeners at a port. Each process that has a socket costs a read of the host's socket table."""
    births: dict[psutil.Process, float] = {}
    for pid in psutil.pids():
        with suppress(psutil.Error):
            process = psutil.Process(pid)
            births[process] = process.create_time()
    for process in sorted(births, key=births.__getitem__, reverse=True):
        with suppress(psutil.Error):
            sockets = process.net_connections("tcp")
            if any(each.status == psutil.CONN_LISTEN and each.laddr.port == port for each in sockets):
                yield process


def process_clock() -> float:
    """Returns the time on the scale of ``create_time``, which on Linux counts from a rounded boot time."""
    clock = getattr(time, "CLOCK_BOOTTIME", None)
    return time.time() if clock is None else psutil.boot_time() + time.clock_gettime(clock)
