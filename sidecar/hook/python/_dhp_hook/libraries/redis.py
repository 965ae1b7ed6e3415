"""Covers the connections of redis-py and valkey-py, with and without asyncio.

A step's replies are all read when its commands are sent, and are kept for ``read_response``. So the client applies
its own callbacks to a recorded reply, which therefore has the same type as a live one.
"""

from __future__ import annotations

import inspect
import sys
from collections import deque
from contextlib import nullcontext, suppress

from .. import proxy, runs
from ..drawn import caches
from ..interfaces import require
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import finish, wrap
from ..uses import reports
from ..work import foreign

if TYPE_CHECKING:
    from .. import redis
else:
    redis = Lazy("redis")


class _State:
    """The hook's state of one connection.

    Attributes:
        server: the target of its steps, or "" if it is not recorded. It changes only with a new socket.
        db: the selected database. A pooled connection keeps it.
        replies: those that the client has yet to read.
        watched: between WATCH and EXEC, the commands and replies that have been replayed; otherwise None.
        is_in_multi: the client sends a transaction's commands one by one, so they are no steps.
        user: the last run that has sent a step, with its round. That use has been reported.
    """

    def __init__(self, connection: Any) -> None:
        self.server, self.db = _server_of(connection), str(connection.db or 0)
        self.replies: deque[Any] = deque()
        self.watched: list[Any] | None = None
        self.is_in_multi = False
        self.user: object = self
        if self.server and not self.server.startswith("/"):
            reports.claim(self.server)  # the system check also sees the client's own traffic

    def sending(self) -> Any:
        """Returns the block in which the client sends. After a round's first, the other adapters can skip it."""
        return runs.using(None) if self.user == _user() else nullcontext()

    def note_sent(self, commands: list[list[bytes]]) -> None:
        for command in commands:
            name = command[0].upper()
            if name in (b"EXEC", b"DISCARD", b"RESET") or (name == b"UNWATCH" and not self.is_in_multi):
                self.watched, self.is_in_multi = None, False
            elif name == b"WATCH":
                self.watched = self.watched or []
            elif name == b"SELECT":
                self.db = command[-1].decode(errors="replace")
            self.is_in_multi |= name == b"MULTI"


def _user() -> object:
    return (run := runs.current()) and (run, run.round)


def _state_of(connection: Any) -> _State:
    if (state := vars(connection).get("_dhp_state")) is None:
        state = connection._dhp_state = _State(connection)
    return state  # type: ignore[no-any-return]


def _server_of(connection: Any) -> str:
    """Returns the target of a connection's steps, or "" if its server is not recorded."""
    if path := getattr(connection, "path", ""):
        return str(path)
    host, port = str(getattr(connection, "host", "")).lower(), int(getattr(connection, "port", 0))
    return (f"[{host}]:{port}" if ":" in host else f"{host}:{port}") if host and proxy.records(host, port) else ""


def _peer_of(connection: Any) -> str:
    with suppress(AttributeError, OSError, TypeError, ValueError):
        writer = getattr(connection, "_writer", None)
        host, port = (writer.get_extra_info("peername") if writer else connection._sock.getpeername())[:2]
        return f"{host}:{port}" if type(port) is int else ""
    return ""


def _written(reply: Any) -> Any:
    """Returns a reply as JSON."""
    if isinstance(reply, bytes):
        return redis.text_of(reply)
    if isinstance(reply, list):
        return [*map(_written, reply)]
    if isinstance(reply, dict):
        return {"map": [[_written(name), _written(each)] for name, each in reply.items()]}
    if isinstance(reply, (set, frozenset)):
        return {"set": sorted(map(_written, reply), key=str)}
    if isinstance(reply, Exception):  # the parser removes the codes that it has a class for
        name, code = type(reply).__name__, getattr(reply, "status_code", None)
        code = code or name.upper().removesuffix("ERROR")
        return {"error": f"{code} {reply}", "class": name, "text": str(reply)}
    is_plain = reply is None or isinstance(reply, bool) or (isinstance(reply, int) and abs(reply) < 2**53)
    return reply if is_plain else {type(reply).__name__: str(reply)}


def _read(reply: Any, decode: Function, errors: Any) -> Any:
    """Undoes ``_written``, with strings as the client decodes them."""
    if isinstance(reply, list):
        return [_read(each, decode, errors) for each in reply]
    if isinstance(reply, str) or (isinstance(reply, dict) and "bytes" in reply):
        return decode(redis.bytes_of(reply))
    if not isinstance(reply, dict):
        return reply
    if "error" in reply:
        error = getattr(errors, reply["class"], errors.ResponseError)(reply["text"])
        if hasattr(error, "status_code") and (code := reply["error"].split()[0]) != "RESPONSE":
            error.status_code = code
        return error
    [(kind, value)] = reply.items()
    if kind == "map":
        return {_read(name, decode, errors): _read(each, decode, errors) for name, each in value}
    if kind == "set":
        return {*_read(value, decode, errors)}
    return {"int": int, "float": float}.get(kind, str)(value)


class _Client:
    """The unpatched functions of one module of connections. Blocking ones share the asynchronous ones' code."""

    def __init__(self, kind: Any, errors: Any) -> None:
        self._send, self._read, self.errors = kind.send_packed_command, kind.read_response, errors
        self.is_async = inspect.iscoroutinefunction(kind.read_response)

    async def result(self, returned: Any) -> Any:
        return await returned if self.is_async else returned

    async def _exchange(self, connection: Any, data: bytes, count: int, failures: list[Exception]) -> Any:
        """Sends commands, and returns their outcome. The error of a broken connection is added to ``failures``."""
        replies, state = [], _state_of(connection)
        try:
            with runs.inside_store(), state.sending():
                await self.result(self._send(connection, [data]))
                for _ in range(count):
                    try:
                        replies.append(await self.result(self._read(connection, disable_decoding=True)))
                    except self.errors.ResponseError as error:
                        replies.append(error)
        except Exception as error:
            failures.append(error)
            is_loading = count == 1 and isinstance(error, self.errors.BusyLoadingError)
            return {"failed": [type(error).__name__, str(error)], "refused": is_loading}
        state.user = _user()
        return {"replies": _written(replies)}

    async def record(self, connection: Any, data: bytes, commands: list[list[bytes]]) -> bool:
        """Records commands, and keeps their replies. Returns False if they are to be sent unrecorded."""
        state, failures = _state_of(connection), list[Exception]()
        reads = redis.Reads(state.server, state.db, data, (*(each[0] for each in commands),))
        if b"GET" in commands[0][0].upper():
            caches.note_read(runs.current(), repr(commands[0][1:3]))
        outcome = None if state.watched is not None else reads.earlier()
        if state.watched is None and reads.may_pass:
            live = await self._exchange(connection, data, len(commands), failures)
            outcome = live if reads.keep(live, commands) else None
        if (outcome := outcome or await self._step(connection, data, commands, reads, failures)) is None:
            return False
        if "failed" in outcome:
            name, text = outcome["failed"]
            raise failures[0] if failures else getattr(self.errors, name, self.errors.ConnectionError)(text)
        _state_of(connection).replies.extend(outcome["replies"])
        return True

    async def _step(
        self, connection: Any, data: bytes, commands: Any, reads: Any, failures: list[Exception]
    ) -> Any:
        """Returns the outcome of a step, or None."""
        server, watched = _state_of(connection).server, _state_of(connection).watched
        request = {"server": server, "peer": _peer_of(connection), "db": _state_of(connection).db}
        step = redis.Exchange(request | ({} if watched is None else {"watched": watched}), commands)

        async def send(others: Any) -> Any:
            if others is not None:
                return await self._exchange(connection, redis.packed(others), len(others), [])
            if watched is not None and _state_of(connection).watched is None:
                return {"failed": ["ConnectionError", "the connection broke while keys were watched"]}
            return await self._exchange(connection, data, len(commands), failures)

        outcome = await step.carry_out(send, is_async=self.is_async)
        if step.is_read:
            reads.allow()
        elif not step.is_replayed:
            reads.note_live_write()
        if watched is not None and step.is_replayed and outcome is not None:
            watched.append([step.request["commands"], outcome.get("replies")])
        return outcome


def _commands_of(connection: Any, packed: Any) -> tuple[bytes, list[list[bytes]]]:
    """Returns the bytes that a client is about to send, and their commands; none if they cannot be a step."""
    if isinstance(packed, (list, tuple, bytes)) and _state_of(connection).server:
        with suppress(ValueError, TypeError):
            data = packed if isinstance(packed, bytes) else b"".join(packed)
            if all(commands := redis.commands_in(data)):
                return data, commands
    return b"", []


def patch_cache(module: Any) -> None:
    """Covers the client-side cache. No server would invalidate a replayed reply."""

    @wrap(module.DefaultCache, "set")
    def set_entry(original: Function, cache: Any, entry: Any) -> Any:
        if (run := runs.current()) is not None and run.rerun:
            caches.note_entry((id(cache), entry.cache_key), lambda: cache.delete_by_cache_keys([entry.cache_key]))
        return original(cache, entry)


def patch(module: Any) -> None:
    """Covers one module of connections."""
    kind = getattr(module, "AbstractConnection", None) or module.Connection
    require(kind, "encoder", "db")
    client = _Client(kind, sys.modules[f"{module.__name__.partition('.')[0]}.exceptions"])
    result, finishing = client.result, None if client.is_async else finish
    run = finishing or (lambda coroutine: coroutine)
    foreign.marks_probes[:] = [True]

    async def send(
        original: Function, connection: Any, data: bytes, commands: Any, *args: Any, **kwargs: Any
    ) -> None:
        role, names = redis.role_of(commands), [each[0].upper() for each in commands]
        is_whole = not _state_of(connection).is_in_multi and names.count(b"MULTI") == names.count(b"EXEC")
        if not (is_whole and role == redis.STEP and await client.record(connection, data, commands)):
            role = redis.role_of(commands) if role == redis.STEP else role  # it may have turned out to be progress
            redis.note_loads(_state_of(connection).server, commands)
            with runs.inside_store() if role == redis.OF_CONNECTION else nullcontext():
                await result(original(connection, [data], *args, **kwargs))
        _state_of(connection).note_sent(commands)

    async def kept_reply(connection: Any, *args: Any, **kwargs: Any) -> Any:
        decode = bytes if (args[0] if args else kwargs.get("disable_decoding")) else connection.encoder.decode
        if isinstance(reply := _read(_state_of(connection).replies.popleft(), decode, client.errors), Exception):
            raise reply
        return reply

    # These two are no coroutines, so that a command which passes costs little.
    @wrap(kind, "send_packed_command")
    def send_packed_command(original: Function, connection: Any, command: Any, *args: Any, **kwargs: Any) -> Any:
        data, commands = _commands_of(connection, command)
        if not commands:
            return original(connection, command, *args, **kwargs)
        return run(send(original, connection, data, commands, *args, **kwargs))

    @wrap(kind, "read_response")
    def read_response(original: Function, connection: Any, *args: Any, **kwargs: Any) -> Any:
        if _state_of(connection).replies:
            return run(kept_reply(connection, *args, **kwargs))
        return original(connection, *args, **kwargs)

    @wrap(kind, "disconnect", finishing)
    async def disconnect(original: Function, connection: Any, *args: Any, **kwargs: Any) -> Any:
        vars(connection).pop("_dhp_state", None)
        return await result(original(connection, *args, **kwargs))

    @wrap(kind, "connect_check_health" if hasattr(kind, "connect_check_health") else "connect", finishing)
    async def connect(original: Function, connection: Any, *args: Any, **kwargs: Any) -> Any:
        with runs.inside_store() if _state_of(connection).server else nullcontext():
            return await result(original(connection, *args, **kwargs))
