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
from ..interfaces import require
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import finish, wrap
from ..work import foreign

if TYPE_CHECKING:
    from .. import redis
else:
    redis = Lazy("redis")


class _State:
    """The hook's state of one connection.

    Attributes:
        replies: those that the client has yet to read. An exception stands for a broken connection.
        watched: between WATCH and EXEC, the commands and replies that have been replayed; otherwise None.
        is_in_multi: the client sends a transaction's commands one by one, so they are no steps.
    """

    def __init__(self) -> None:
        self.replies: deque[Any] = deque()
        self.watched: list[Any] | None = None
        self.is_in_multi = False

    def note_sent(self, names: list[bytes]) -> None:
        for name in names:
            if name in (b"EXEC", b"DISCARD", b"RESET") or (name == b"UNWATCH" and not self.is_in_multi):
                self.watched, self.is_in_multi = None, False
            elif name == b"WATCH":
                self.watched = self.watched or []
            self.is_in_multi |= name == b"MULTI"


def _state_of(connection: Any) -> _State:
    state: _State = vars(connection).get("_dhp_state") or vars(connection).setdefault("_dhp_state", _State())
    return state


def _server_of(connection: Any) -> str:
    """Returns the target of a connection's steps, or "" if its server is not recorded."""
    if path := getattr(connection, "path", ""):
        return str(path) if proxy.IS_PRIVATE else ""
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


def patch(module: Any) -> None:
    """Covers one module of connections. The blocking ones share the asynchronous ones' code."""
    kind = getattr(module, "AbstractConnection", None) or module.Connection
    errors = sys.modules[f"{module.__name__.partition('.')[0]}.exceptions"]
    require(kind, "encoder", "db")
    read_response, is_async = kind.read_response, inspect.iscoroutinefunction(kind.read_response)
    foreign.marks_probes[:] = [True]
    finishing = None if is_async else finish

    async def result(returned: Any) -> Any:
        return await returned if is_async else returned

    async def exchange(connection: Any, send: Function, count: int, failures: list[Exception]) -> dict[str, Any]:
        """Sends commands, and returns their outcome."""
        replies = []
        try:
            with runs.inside_store():
                await result(send())
                for _ in range(count):
                    try:
                        replies.append(await result(read_response(connection, disable_decoding=True)))
                    except errors.ResponseError as error:
                        replies.append(error)
        except Exception as error:
            failures.append(error)
            return {"failed": [type(error).__name__, str(error)]}
        return {"replies": _written(replies)}

    async def record(original: Function, connection: Any, data: bytes, commands: Any, options: Any) -> bool:
        """Makes commands a step, and keeps their replies. Returns False if they are to be sent unrecorded."""
        state, failures = _state_of(connection), list[Exception]()
        request = {"server": _server_of(connection), "peer": _peer_of(connection), "db": str(connection.db or 0)}
        step = redis.Exchange(request | ({} if state.watched is None else {"watched": state.watched}), commands)

        async def send(others: Any) -> Any:
            if others is None:
                return await exchange(
                    connection, lambda: original(connection, [data], **options), len(commands), failures
                )
            return await exchange(
                connection, lambda: original(connection, [redis.packed(others)]), len(others), []
            )

        is_watching = state.watched is not None
        if (outcome := await step.carry_out(send, is_async=is_async)) is None:
            return False
        if "failed" in outcome:
            name, text = outcome["failed"]
            raise failures[0] if failures else getattr(errors, name, errors.ConnectionError)(text)
        state = _state_of(connection)  # the sidecar's commands may have broken the connection
        if is_watching and step.is_replayed and state.watched is not None:
            state.watched.append([step.request["commands"], outcome["replies"]])
        state.replies.extend(outcome["replies"])
        return True

    @wrap(kind, "send_packed_command", finishing)
    async def send_packed_command(
        original: Function, connection: Any, command: Any, check_health: bool = True
    ) -> Any:
        commands: list[list[bytes]] = []
        if isinstance(command, (list, tuple, bytes)) and _server_of(connection):
            with suppress(ValueError, TypeError):
                data = command if isinstance(command, bytes) else b"".join(command)
                commands = redis.commands_in(data)
        if not (commands and all(commands)):
            return await result(original(connection, command, check_health))
        role, names = redis.role_of(commands), [each[0].upper() for each in commands]
        is_whole = not _state_of(connection).is_in_multi and names.count(b"MULTI") == names.count(b"EXEC")
        options = {"check_health": check_health}
        if not (role == redis.STEP and is_whole and await record(original, connection, data, commands, options)):
            with runs.inside_store() if role == redis.OF_CONNECTION else nullcontext():
                await result(original(connection, command, check_health))
        return _state_of(connection).note_sent(names)

    @wrap(kind, "read_response", finishing)
    async def read(original: Function, connection: Any, *args: Any, **kwargs: Any) -> Any:
        if not (replies := _state_of(connection).replies):
            return await result(original(connection, *args, **kwargs))
        is_raw = args[0] if args else kwargs.get("disable_decoding")
        reply = _read(replies.popleft(), bytes if is_raw else connection.encoder.decode, errors)
        if isinstance(reply, Exception):
            raise reply
        return reply

    @wrap(kind, "disconnect", finishing)
    async def disconnect(original: Function, connection: Any, *args: Any, **kwargs: Any) -> Any:
        vars(connection).pop("_dhp_state", None)
        return await result(original(connection, *args, **kwargs))

    @wrap(kind, "connect_check_health" if hasattr(kind, "connect_check_health") else "connect", finishing)
    async def connect(original: Function, connection: Any, *args: Any, **kwargs: Any) -> Any:
        with runs.inside_store() if _server_of(connection) else nullcontext():
            return await result(original(connection, *args, **kwargs))
