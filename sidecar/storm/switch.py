"""A userspace Ethernet switch between simulated hosts, with configurable loss and delay in each direction.

Each host's namespace has one TAP interface, whose file descriptor this process holds, so the kernel's netem is not
needed. Frames are dropped silently, as with an unplugged cable: no connection is reset.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import random
import struct
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000
FRAME_BYTES = 65_536
ALL = b"\xff\xff\xff\xff\xff\xff"


class Way(NamedTuple):
    """The quality of the link from one host to another.

    Attributes:
        loss: the fraction of frames dropped, from 0 to 1.
        delay_s: the delay of each frame.
    """

    loss: float = 0.0
    delay_s: float = 0.0


CLEAR, CUT, SLOW = Way(), Way(loss=1.0), Way(loss=0.05, delay_s=0.1)
"""``SLOW`` in both directions adds 200 ms to a round trip and drops 5 % of the frames."""


class Switch:
    """Forwards all frames between the hosts.

    Args:
        seed: seeds the choice of dropped frames.

    Attributes:
        lost: the number of dropped frames.
        passed: the number of forwarded frames.
    """

    def __init__(self, seed: int) -> None:
        self.lost = self.passed = 0
        self._rng = random.Random(f"switch {seed}")
        self._files: dict[str, int] = {}
        self._at: dict[bytes, str] = {}
        self._ways: dict[tuple[str, str], Way] = {}

    def plug_in(self, host: str, interface: str) -> None:
        """Creates a TAP interface on this switch. The caller must move it into the host's namespace."""
        file = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(file, TUNSETIFF, struct.pack("16sH", interface.encode(), IFF_TAP | IFF_NO_PI))
        self._files[host] = file
        asyncio.get_running_loop().add_reader(file, partial(self._readable, host, file))

    def set(self, sources: Iterable[str], targets: Iterable[str], way: Way) -> None:
        """Sets the link quality from each source to each target."""
        targets = list(targets)
        for source in sources:
            self._ways.update(((source, target), way) for target in targets if target != source)

    def close(self) -> None:
        """Closes all interfaces."""
        for file in self._files.values():
            asyncio.get_running_loop().remove_reader(file)
            os.close(file)
        self._files.clear()

    def _readable(self, host: str, file: int) -> None:
        for _ in range(64):  # bounded, so that other hosts get a turn
            try:
                frame = os.read(file, FRAME_BYTES)
            except OSError:
                return
            self._at[frame[6:12]] = host
            known = self._at.get(frame[:6])
            for target in [known] if known and frame[:6] != ALL else self._files:
                if target != host:
                    self._pass(frame, target, self._ways.get((host, target), CLEAR))

    def _pass(self, frame: bytes, target: str, way: Way) -> None:
        if way.loss and self._rng.random() < way.loss:
            self.lost += 1
            return
        self.passed += 1
        if way.delay_s:
            asyncio.get_running_loop().call_later(way.delay_s, self._write, target, frame)
        else:
            self._write(target, frame)

    def _write(self, target: str, frame: bytes) -> None:
        file = self._files.get(target)
        if file is not None:
            with suppress(OSError):  # the interface is down or full: drop the frame
                os.write(file, frame)
