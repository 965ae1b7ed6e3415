"""A real Redis behind a relay that can hold a command back, and what its keys tell about a run."""

from __future__ import annotations

import asyncio
import json
import re
import shutil
from contextlib import closing, suppress

from tests.generator.programs import REDIS

NO_REDIS = "" if shutil.which("redis-server") and shutil.which("redis-cli") else "redis-server is not installed"
KEY = re.compile(rf"(?:{'|'.join(REDIS)}):(r[0-9a-f]{{8}})[.\w]+")
STEPS = {
    "INCR": "write", "INCRBY": "write", "RPUSH": "write", "GET": "read", "LRANGE": "read",
    "SET": "take", "EVAL": "release", "EVALSHA": "release",
}  # fmt: skip
"""The step of its word that each command is."""


class Relay:
    """Passes bytes between the agents and a server.

    Attributes:
        listeners: for each run, a coroutine function that gets a key, a step, and whether the server has carried
            that out. It returns whether the command's sender has been killed meanwhile.
    """

    def __init__(self, server):
        self.listeners, self._server = {}, server

    async def serve(self, reader, writer):
        async def pipe(source, sink, *, is_reply):
            nonlocal command
            with closing(sink), suppress(ConnectionError):
                while data := await source.read(2**20):
                    command = command if is_reply else data.decode(errors="replace")
                    if await self._is_dropped(command, is_reply):
                        return
                    sink.write(data)

        command = ""
        replies, commands = await asyncio.open_connection("127.0.0.1", self._server.port)
        with suppress(asyncio.CancelledError):
            await asyncio.gather(pipe(reader, commands, is_reply=False), pipe(replies, writer, is_reply=True))

    async def _is_dropped(self, command, has_landed):
        key = KEY.search(command)
        if not key or key[1] not in self.listeners or "sha1hex" in command:  # the sidecar's look at a key
            return False
        step = STEPS.get("".join(command.split("\r\n")[2:3]).upper())
        return await self.listeners[key[1]](key[0], step, has_landed)

    async def keys(self, run):
        """Returns a run's keys: the number of each counter, the entries of each history, and True for a lock."""

        def value(key):
            if key.startswith("history"):
                return [*map(json.loads, self._server("LRANGE", key, 0, -1).splitlines())]
            return key.startswith("lock") or int(self._server("GET", key))

        def read():
            return {key: value(key) for key in sorted(self._server("KEYS", f"*:{run}.*").split())}

        return await asyncio.to_thread(read)


def writes(keys, words):
    """Returns the label and ``seen`` of each write that has landed. A count too many is the last word's."""
    found = []
    for key, value in keys.items():
        if key.startswith("history"):
            found += [(each["at"], each["seen"]) for each in value]
        elif key.startswith("counter"):
            labels = _labels(key, words)
            found += [(labels[min(index, len(labels) - 1)], []) for index in range(value)]
    return found


def truth(word, keys, words):
    """Returns a list with the reply to a word's ``doubted`` step if that has landed, or else an empty one."""
    key = word["key"]
    if word["do"] == "lock":
        if word["doubted"] == "take":
            return ["OK"] if key in keys else []
        return [] if key in keys else [1]
    place = _labels(key, words).index(word["at"]) + 1
    size = keys.get(key, 0) if word["do"] == "counter" else len(keys.get(key, ()))
    return [place] if size >= place else []


def _labels(key, words):
    return [at for at, word in words.items() if word.get("key") == key]
