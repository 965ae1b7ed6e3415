"""Makes a Redis client's commands a recorded call; see ``sidecar/recorder/proxy/kinds/redis.py``."""

from __future__ import annotations

import json
import re
from base64 import b64decode, b64encode
from contextlib import suppress
from hashlib import sha256
from typing import Any

from . import bursts, frames, loops, runs
from .drawn import draws, fresh
from .functions import PAUSE_S, Conversation
from .uses import own_writes, reports
from .work import background

STEP, OF_CONNECTION, UNRECORDED = "step", "of the connection", "unrecorded"
REPLY_BYTES_MAX = 16 << 10
"""A read with a longer reply is made again as a step, and so are the run's further ones of its name."""
NAMES_MAX = 10
"""How many words of a read are kept with its reply."""

_OF_CONNECTION = frozenset(
    (
        b"ASKING", b"AUTH", b"CLIENT", b"CLUSTER", b"COMMAND", b"DISCARD", b"ECHO", b"HELLO", b"INFO", b"MODULE",
        b"PING", b"QUIT", b"READONLY", b"READWRITE", b"RESET", b"ROLE", b"SELECT", b"SENTINEL", b"UNWATCH",
        b"WATCH",
    )
)  # fmt: skip
"""Each process sends these as it needs them, and they change no data."""
_OF_CHANNELS = re.compile(rb"[PS]?(UN)?SUBSCRIBE|MONITOR")
_NEVER_IN_STEP = re.compile(rb"AUTH|HELLO|MONITOR|QUIT|RESET|SELECT|WATCH|[PS]?(UN)?SUBSCRIBE")
"""A replay would not change the connection as these do."""
_TAKING = re.compile(rb"B?([LR]POP|RPOPLPUSH|LMOVE|[LZ]MPOP|ZPOPM(IN|AX))|XREAD(GROUP)?")
_OF_CELERY = re.compile(rb"_kombu\.binding|celery-task-meta-")
"""A process declares its queues once. A job's result is read live, because a replay would miss its message."""
_PRIORITY_MARK = b"\x06\x16"
"""It is in the names of the lists that Celery measures when it declares a queue."""
_queues: dict[bytes, None] = {}
"""The arguments with which this process's workers take jobs."""


def commands_in(data: bytes) -> list[list[bytes]]:
    """Returns the commands in the bytes that a client is about to send.

    Raises:
        ValueError: they are not whole commands.
    """
    commands, at = list[list[bytes]](), 0

    def number(mark: bytes) -> int:
        nonlocal at
        line, at = data[at : (end := data.index(b"\r\n", at))], end + 2
        return int(line.removeprefix(mark))

    while at < len(data):
        commands.append(command := [])
        for _ in range(number(b"*")):
            length = number(b"$")
            command.append(data[at : at + length])
            at += length + 2
    return commands


def packed(commands: list[list[Any]]) -> bytes:
    """Returns the bytes of the sidecar's commands."""
    lines = []
    for command in commands:
        lines.append(b"*%d" % len(command))
        lines += [line for each in map(bytes_of, command) for line in (b"$%d" % len(each), each)]
    return b"\r\n".join([*lines, b""])


def text_of(data: bytes) -> Any:
    """Returns an argument, or a string of a reply, as JSON."""
    try:
        return data.decode()
    except UnicodeError:
        return {"bytes": b64encode(data).decode()}


def bytes_of(text: Any) -> bytes:
    """Undoes ``text_of``."""
    return text.encode() if isinstance(text, str) else b64decode(text["bytes"])


def note_loads(server: str, commands: list[list[bytes]]) -> None:
    """Reports the keys that the calling code reads, if it is start-up code."""
    if runs.has_served() or not own_writes.is_own_code():
        return
    for name, *arguments in commands:
        for key in arguments if re.search(rb"(?i)GET|RANGE|MEMBERS|VALS", name) else ():
            own_writes.report(server, key.decode(errors="replace"), "select", str)


def _role(command: list[bytes]) -> str:
    name, second = command[0].upper(), b"".join(command[1:2])
    is_loading = name == b"SCRIPT" and second.upper() in (b"LOAD", b"EXISTS")
    if name in _OF_CONNECTION or is_loading or _OF_CELERY.search(second[:200]):
        return OF_CONNECTION
    return UNRECORDED if _OF_CHANNELS.fullmatch(name) else STEP


def _channels_of(run: Any) -> dict[object, bool]:
    """Returns the table that has the name and the channel of each command with which a run publishes tokens."""
    return drawn.read_names if run and (drawn := draws.of(run)) else {}


def role_of(commands: list[list[bytes]]) -> str:
    """Returns how the commands that the calling code sends together are treated."""
    names, run = [each[0].upper() for each in commands], runs.current()
    if len(commands) == 1 and (*commands[0][:2],) in _channels_of(run):
        return OF_CONNECTION
    inner = [each for each, name in zip(commands, names) if name not in (b"MULTI", b"EXEC")]
    roles = {*map(_role, inner)}
    if {*names} - {b"MULTI", b"EXEC"} in ({b"LLEN"}, {b"EXISTS"}) and _PRIORITY_MARK in inner[-1][-1]:
        return OF_CONNECTION
    if STEP not in roles:
        return OF_CONNECTION if roles == {OF_CONNECTION} else UNRECORDED
    if (request := runs.current_request()) is not None and request.is_probe:  # as for a rate limiter in middleware
        return OF_CONNECTION
    takes = [each for each in inner if _TAKING.fullmatch(each[0].upper())]
    if takes and (run is None or background.token_of(run).endswith("?")):
        for each in (argument for command in takes for argument in command[1:]):
            if not re.fullmatch(rb"[\d.$>-]*|[A-Z]+", each):
                reports.remember(_queues, each, None)
        return UNRECORDED
    # A recorded function, a tool's process and a framework's stored session are protected as a whole.
    is_inside = run is None or run.is_command or run.token.startswith("fn") or runs.in_store.get()
    return UNRECORDED if is_inside or any(map(_NEVER_IN_STEP.fullmatch, names)) else STEP


class Reads:
    """Lets a first run send a read directly, once the sidecar has classified its command as read-only.

    Every exchange is counted, so that a re-run finds the same replies without knowing that. A read that has an id
    of the A2A server's stays a step, because only a step matches although the re-run has another id.
    """

    def __init__(self, server: str, db: str, data: bytes, names: tuple[bytes, ...]) -> None:
        run: Any = runs.current()
        drawn: Any = draws.of(run)
        self._drawn, self._is_rerun, self._names = drawn, run.rerun, (server, names)
        self._key = self._drawn.counted("redis:" + sha256(f"{server}/{db}".encode() + data).hexdigest()[:24])
        self._has_server_id = any(each[:8].encode() in data for each in run.server_ids.copy().values())

    @property
    def may_pass(self) -> bool:
        """Whether the commands may be sent without a step."""
        is_read = self._drawn.read_names.get(self._names) is True
        return is_read and not (self._has_server_id or background.is_in_doubt())

    def earlier(self) -> Any:
        """Returns an earlier run's outcome, or None."""
        return None if background.is_in_doubt() else self._drawn.earlier_reply(self._key)

    def allow(self) -> None:
        """Notes that the sidecar has called the commands reads. A re-run's miss must still reach the sidecar."""
        if not self._is_rerun:
            self._drawn.read_names.setdefault(self._names, True)

    def note_live_write(self) -> None:
        """Notes that the run may have changed what earlier runs have read."""
        self._drawn.forget_replies()

    def keep(self, outcome: dict[str, Any], commands: list[list[bytes]]) -> bool:
        """Keeps the outcome of commands that have passed. Returns False if it is too long for that."""
        outcome["of"] = [[*map(text_of, each[:NAMES_MAX])] for each in commands]
        if (size := len(repr(outcome))) > REPLY_BYTES_MAX:
            self._drawn.read_names[self._names] = False
            return False
        self._drawn.note_reply(self._key, outcome, size + len(self._key))
        return True


class Exchange(Conversation):
    """One command, pipeline or transaction.

    Args:
        request: the members that describe its connection.

    Attributes:
        is_replayed: its outcome is a recorded one.
        is_read: commands of these names are always reads.
    """

    path = "/.dhp/redis"

    def __init__(self, request: dict[str, Any], commands: list[list[bytes]]) -> None:
        super().__init__("a Redis command")
        self._commands, self.is_replayed, self.is_read = commands, False, False
        self._target, self._bursts = f"{request['server']}/{request['db']}", bursts.of(runs.current())  # type: ignore[arg-type]
        self._asked: dict[str, Any] = {}
        self.request = request | {"commands": [[*map(text_of, each)] for each in commands]}

    def _request(self) -> dict[str, Any]:
        self._asked = self._asked or self._described()
        self._asked |= self._bursts.ask()
        return self._asked

    def _described(self) -> dict[str, Any]:
        arguments = [each for command in self._commands for each in command[1:]]
        queue = {"queue": True} if not _queues.keys().isdisjoint(arguments) else {}
        tags = fresh.header(self._run, "", b"\n".join(arguments)) if self._run else ""
        return self.request | queue | {"fresh": tags, "token": self._run_token}

    async def carry_out(self, send: Any, *, is_async: bool) -> dict[str, Any] | None:
        """Returns the outcome, live or from a recording; None if the commands are to be sent unrecorded.

        Args:
            send: is given the sidecar's commands, or None for the agent's own. It returns their outcome.
            is_async: the calling code awaits this.

        Raises:
            CallRefused: the commands were not sent.
        """
        if (go := self._bursts.permit(self._target)) and (mark := self._begin_in_burst(go["names"])):
            return await self._send_in_burst(send, mark, go["probe"])
        idle = loops.Connection.idle(self.path, is_async=is_async)
        connection, self._is_accepted = idle or await self._connect(is_async=is_async), idle is not None
        try:
            outcome = await self._converse(connection, send)
        except BaseException:
            connection.close()
            raise
        connection.keep(self.path)
        return outcome

    def _begin_in_burst(self, names: list[str]) -> dict[str, Any] | None:
        """Returns the mark of ``Bursts.begin``, or None if the commands must wait for the sidecar."""
        inner = self._inner()
        if "watched" in self.request or not all(each[1:] and str(each[0]).upper() in names for each in inner):
            return None
        self._asked = self._described()
        is_plain = not ("queue" in self._asked or self._run_token.endswith("?"))
        return self._bursts.begin(self._target, self._asked) if is_plain else None

    def _inner(self) -> list[list[Any]]:
        return [each for each in self.request["commands"] if str(each[0]).upper() not in ("MULTI", "EXEC")]

    async def _send_in_burst(self, send: Any, mark: dict[str, Any], probe: list[str] | None) -> dict[str, Any]:
        report: dict[str, Any] = {"interrupted": True}
        try:
            outcome: dict[str, Any] = await send(None)
            report = {**outcome}
            if probe and "replies" in outcome:
                self._bursts.note_reply(mark, report)
                keys = {str(each[1]): each[1] for each in self._inner()}
                report["states"] = (await send([[*probe, key] for key in keys.values()])).get("replies", ())
            return outcome
        finally:
            has_failed = any(type(each) is dict and "error" in each for each in report.get("replies", ()))
            self._bursts.end(mark, report, has_failed=has_failed or "replies" not in report)

    async def _converse(self, connection: loops.Connection, send: Any) -> dict[str, Any] | None:
        outcome: dict[str, Any] | None = None
        with self.using(connection.write):
            while True:
                line = b""
                with suppress(OSError):
                    line = await connection.read(b"\n")
                kind = line[:1] if self._is_accepted and line.endswith(b"\n") else b""
                if kind == frames.EXECUTE:
                    self._send(frames.OUTCOME, await send(json.loads(line[1:])))
                elif kind == frames.GO:
                    self.is_read = (go := json.loads(line[1:])) is True
                    self._bursts.note_go(self._target, self._asked, go if type(go) is dict else {})
                    self._send(frames.OUTCOME, outcome := await self._send_own(send))
                elif kind == frames.TOKENS:
                    _channels_of(self._run)[(*self._commands[0][:2],)] = True
                    return None
                elif kind in (frames.RECORDED, frames.COMMITTED, frames.UNRECORDED):
                    self.is_replayed = self._has_begun = kind == frames.RECORDED
                    if self.is_replayed:
                        self._send(frames.RECEIVED)
                    return dict(json.loads(line[1:]) or {}) or outcome
                elif outcome is not None:  # the sidecar is gone
                    connection.close()
                    return outcome
                else:
                    self.take(line)

    async def _connect(self, *, is_async: bool) -> loops.Connection:
        while True:
            with suppress(OSError):
                return loops.Connection(is_async=is_async)
            self.check_deadline()
            await loops.pause(PAUSE_S, is_async=is_async)

    async def _send_own(self, send: Any) -> Any:
        self._has_begun = True
        try:
            return await send(None)
        except BaseException:  # cancelled or exiting, at an unknown point
            self._send(frames.INTERRUPTED)
            raise
