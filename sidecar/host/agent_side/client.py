"""The sidecar's end of the connection to a keeper. ``sidecar.launch.keeper`` lists the messages.

The keeper trusts its sidecar, so orders are pickled. The sidecar does not trust the keeper: it reads only JSON,
and checks each result against the return type of the function that it has called.
"""

from __future__ import annotations

import asyncio
import copy
import itertools
import json
import logging
import os
import pickle
import socket
from collections.abc import Callable
from functools import cache, partial
from typing import Any, ParamSpec, TypeVar, get_type_hints

import msgspec

from sidecar.base.errors import ConfigError, WorkspaceError
from sidecar.base.util.background import spawn
from sidecar.base.util.users import SIDECAR, User
from sidecar.host.agent_side.namespace import Namespace
from sidecar.host.agent_side.orders import Call, Order, Sockets
from sidecar.host.agent_side.tree import ProcessTree

log = logging.getLogger(__name__)

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")

MESSAGE_BYTES_MAX = 64 << 20
EVENTS_MAX = 16
_ERRORS = {each.code: each for each in (ConfigError, WorkspaceError)}


class KeeperLost(ConnectionError):
    """The connection to the keeper has ended, and with it the agent."""

    def __init__(self) -> None:
        super().__init__("the agent's keeper is gone")


class _Answer(msgspec.Struct):
    """The keeper's answer to a ``Call``: its result, the arguments of an ``OSError``, or one of our errors."""

    result: Any = None
    os_error: tuple[int | None, str, str | None] | None = None
    error: tuple[str, str, str] | None = None


class Channel:
    """One connection to a keeper.

    Attributes:
        stopping: set when the keeper has been told to stop.
        on_signal: called when it has passed another signal on to the agent.
        namespace: the keeper's network namespace, if it is not the sidecar's.
    """

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer, self._numbers = reader, writer, itertools.count()
        self._calls: dict[int, asyncio.Future[Any]] = {}
        self._events: asyncio.Queue[Any] = asyncio.Queue()
        self.loop, self.stopping, self.is_open = asyncio.get_running_loop(), asyncio.Event(), True
        self.on_signal: Callable[[], None] = lambda: None
        self.namespace: Namespace | None = None
        self._reading = spawn(self._read())

    def send(self, order: Order) -> None:
        """Sends an order, unless the connection has ended."""
        if not self._writer.is_closing():
            self._writer.write(_frame(order))

    def open_namespace(self) -> None:
        """Sets ``namespace``. It writes past the stream's buffer, so it must come before any order.

        Raises:
            KeeperLost: the connection has ended.
        """
        if not self.is_open:
            raise KeeperLost
        ours, theirs = socket.socketpair()
        self.namespace = Namespace(ours)
        with theirs, self._writer.get_extra_info("socket").dup() as connection:
            try:
                connection.sendall(_frame(Sockets()))
                socket.send_fds(connection, [b"\0"], [theirs.fileno()])
            except ConnectionError:
                raise KeeperLost from None

    async def receive(self, kind: type[Result]) -> Result:
        """Returns the next message that answers no call. Raises ``KeeperLost``."""
        if (not self.is_open and self._events.empty()) or (event := await self._events.get()) is None:
            raise KeeperLost
        return self._checked(event, kind)

    async def call(self, work: Callable[[], Result], kind: type[Result]) -> Result:
        """Has the keeper call a function. Raises that function's error, or ``KeeperLost``."""
        if not self.is_open:
            raise KeeperLost
        number = next(self._numbers)
        self._calls[number] = self.loop.create_future()
        try:
            self.send(Call(number, pickle.dumps(work)))
            received = await self._calls[number]
        finally:
            del self._calls[number]
        if received is None:
            raise KeeperLost
        answer = self._checked(received, _Answer)
        if answer.os_error is not None:
            raise OSError(*answer.os_error)
        if answer.error is not None:
            code, message, hint = answer.error
            raise (
                _ERRORS[code](message, hint) if code in _ERRORS else RuntimeError(f"the keeper failed: {message}")
            )
        return self._checked(answer.result, kind)

    def close(self) -> None:
        """Ends the connection, and fails the calls that wait."""
        self.is_open = False
        self._writer.close()
        self._events.put_nowait(None)
        if self.namespace is not None:
            self.namespace.close()
        for each in self._calls.values():
            if not each.done():
                each.set_result(None)

    def _checked(self, value: object, kind: type[Result]) -> Result:
        try:
            return msgspec.convert(value, kind)
        except msgspec.ValidationError as error:
            log.warning("the agent's keeper is disconnected, because its message is malformed: %s", error)
            self.close()
            raise KeeperLost from None

    async def _read(self) -> None:
        try:
            while self._events.qsize() < EVENTS_MAX:
                message = dict(json.loads(await self._reader.readuntil()))
                if "stopping" in message:
                    self.stopping.set()
                elif "signalled" in message:
                    self.on_signal()
                elif "number" not in message:
                    self._events.put_nowait(message)
                elif (call := self._calls.get(message["number"])) is not None and not call.done():
                    call.set_result(message)
        except (ValueError, TypeError, RecursionError, asyncio.LimitOverrunError):
            log.warning("the agent's keeper is disconnected, because its message is too long or malformed")
        except (OSError, EOFError):
            pass
        finally:
            self.close()


class AgentSideClient:
    """Calls functions where the agent runs: in its keeper, or in this process if the agent has none.

    Attributes:
        user: the user that ``--user`` names.
        uid: the keeper's user.
        channel: leads to the newest keeper, which may be gone.
        tree: that keeper's processes.
        pid: the process that it has started last, or 0.
        home, directory: the home and the working directory of an attached agent, or "".
        outputs: the files of its standard output and error.
        container: names the agent's container, whose files end with it; "" if it is the sidecar's.
        is_unattached: the agent should have a keeper, but serves without one.
        stop_began_at: the monotonic time at which the last planned stop began, or 0.
        started_ns: the Unix time at which the agent was last started or attached, or 0.
    """

    def __init__(self, user: User = SIDECAR) -> None:
        self.user, self.uid = user, os.geteuid()
        self.channel: Channel | None = None
        self.tree, self.pid = ProcessTree(), 0
        self.home = self.directory = self.container = ""
        self.is_unattached, self.outputs = False, list[str]()
        self.stop_began_at, self.started_ns = 0.0, 0

    @property
    def namespace(self) -> Namespace | None:
        """The network namespace of the newest keeper, if it is not the sidecar's."""
        return self.channel.namespace if self.channel else None

    def use_keeper(self, channel: Channel, tree: ProcessTree) -> None:
        """Sends all later calls to a new keeper."""
        self.channel, self.tree, self.pid, self.is_unattached = channel, tree, 0, False

    def forget_keeper(self) -> None:
        """Notes that the agent serves without a keeper."""
        self.channel, self.tree, self.pid, self.is_unattached = None, ProcessTree(), 0, True

    def pinned(self) -> AgentSideClient:
        """Returns a copy that stays with the present keeper. In a new container, a pid means another process."""
        return copy.copy(self)

    async def ask(
        self, function: Callable[Arguments, Result], /, *args: Arguments.args, **kwargs: Arguments.kwargs
    ) -> Result:
        """Returns a function's result. Raises its error, or ``KeeperLost``."""
        return await self._run(function, partial(function, *args, **kwargs))

    async def ask_as_agent(
        self, function: Callable[Arguments, Result], /, *args: Arguments.args, **kwargs: Arguments.kwargs
    ) -> Result:
        """Like ``ask``, with only the agent's access to files."""
        return await self._run(function, partial(self.user.call, partial(function, *args, **kwargs)))

    async def ask_or(
        self, if_gone: Result, function: Callable[Arguments, Result], /, *args: Arguments.args,
        **kwargs: Arguments.kwargs,
    ) -> Result:  # fmt: skip
        """Like ``ask``, but returns ``if_gone`` if the keeper is gone."""
        try:
            return await self.ask(function, *args, **kwargs)
        except KeeperLost:
            return if_gone

    def call(
        self, function: Callable[Arguments, Result], /, *args: Arguments.args, **kwargs: Arguments.kwargs
    ) -> Result:
        """Like ``ask``, for another thread than the event loop's. It blocks."""
        if (channel := self.channel) is None:
            return function(*args, **kwargs)
        if not channel.is_open:
            raise KeeperLost
        return asyncio.run_coroutine_threadsafe(self.ask(function, *args, **kwargs), channel.loop).result()

    async def _run(self, function: Callable[..., Result], work: Callable[[], Result]) -> Result:
        if self.channel is None:
            return await asyncio.to_thread(work)
        return await self.channel.call(work, _result_type(getattr(function, "__func__", function)))


def _frame(order: Order) -> bytes:
    data = pickle.dumps((type(order).__name__.lower(), order._asdict()))
    return len(data).to_bytes(4) + data


@cache
def _result_type(function: Callable[..., object]) -> Any:
    return get_type_hints(function)["return"]
