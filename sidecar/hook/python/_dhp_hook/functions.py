"""Makes the call of a ``@recorded`` function a recorded call.

The decorator imports this module at a function's first call. ``Recorded`` is their interface across releases.
"""

from __future__ import annotations

import inspect
import json
import os
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

from . import frames, loops, proxy, runs, system
from .drawn import fresh
from .encoding import clients, values
from .lazy import TYPE_CHECKING, Lazy
from .patching import log_once

if TYPE_CHECKING:
    from .work import background
else:
    background = Lazy("work.background")

RECONNECT_S = 30.0
"""How long a call waits for a sidecar that is being restarted."""
PAUSE_S = 0.1
_NATIVE_METHODS = {name: getattr(proxy.Socket, name) for name in ("connect", "sendall", "recv_into")}

_CONTEXTS = {
    "pydantic_ai": ("RunContext",), "agents": ("RunContextWrapper",), "google": ("ReadonlyContext",),
    "strands": ("ToolContext",), "langgraph": ("ToolRuntime", "Runtime"), "langchain": ("ToolRuntime",),
    "langchain_core": ("BaseCallbackManager", "BaseRunManager"), "mcp": ("Context",), "fastmcp": ("Context",),
    "ag2": ("Context", "ConversationContext"), "autogen": ("Context", "ConversationContext"),
}  # fmt: skip
"""The classes, by package, of the objects that frameworks pass to a tool besides the model's arguments."""


class CallRefused(RuntimeError):
    """The function was not called. ``code`` is one of the proxy's refusals, or ``sidecar_unavailable``."""

    def __init__(self, message: str, code: str = "sidecar_unavailable") -> None:
        super().__init__(message)
        self.code = code


class Recorded:
    """Calls one function through the sidecar."""

    def __init__(self, function: Callable[..., Any], *, repeatable: bool, ignore: tuple[str, ...]) -> None:
        self.function, self.repeatable, self._ignore = function, repeatable, ignore
        self.name = function.__qualname__.rpartition("<locals>.")[2]

    def call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Returns the function's result or raises its exception, live or from a recording.

        Raises:
            CallRefused: the function was not called.
        """
        if runs.foreign_token():
            return self.function(*args, **kwargs)
        call = _Call(self, args, kwargs)
        with call.deciding():
            if call.may_run:
                with call.running():
                    call.result = self.function(*args, **kwargs)
                call.await_commit()
        return call.outcome()

    async def call_async(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Like ``call``, for a coroutine function."""
        if runs.foreign_token():
            return await self.function(*args, **kwargs)
        call = _Call(self, args, kwargs)
        while (connection := _connect_async(call)) is None:
            await loops.pause(PAUSE_S, is_async=True)
        with closing(connection), call.using(connection.write):
            while not call.is_decided:
                call.take(await connection.read(b"\n"))
            if call.may_run:
                with call.running():
                    call.result = await self.function(*args, **kwargs)
                with suppress(OSError):
                    await connection.read(b"\n")
        return call.outcome()

    def arguments(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Returns the description of each argument that counts, or the reason why it has none."""
        signature = inspect.signature(self.function)
        try:
            bound = dict(signature.bind(*args, **kwargs).arguments)
        except TypeError:  # another decorator may supply some
            bound = {**kwargs, "*": args}
        if inspect.ismethod(self.function):
            bound["self"] = self.function.__self__
        found = {}
        for name, value in bound.items():
            annotation = str(getattr(signature.parameters.get(name), "annotation", ""))
            if name in self._ignore or "RunnableConfig" in annotation:
                continue
            try:
                found[name] = _described(_dependencies(value) if is_context(value) else value)
            except values.Unsupported as error:
                found[name] = error
        return found

    def identity(self) -> list[str]:
        """Returns the names of the function's file and of the function."""
        code = getattr(inspect.unwrap(self.function), "__code__", None)
        return [os.path.basename(getattr(code, "co_filename", "")), self.function.__qualname__]

    def captured(self) -> dict[str, Any]:
        """Returns the state that tells the function from others of the same code: its closure and its defaults.

        The strings and numbers of the closure are under ``*``, as older hooks have recorded them. Any other
        variable has its description, or the reason why it has none.
        """
        function = inspect.unwrap(self.function)
        closure = _closure(function)
        state: dict[str, Any] = {"*": values.described([*map(_plain, closure.values())])}
        others = {name: each for name, each in closure.items() if _plain(each) is not each}
        for name, value in (others | _defaults(function)).items():
            if name not in self._ignore:
                try:
                    state[name] = _described(_state(value, (function,)))
                except values.Unsupported as error:
                    state[name] = error
        return state


def _described(value: object) -> Any:
    return values.described(value, _client_state)


def _client_state(value: object) -> Any:
    """Returns the settings of an HTTP client, or None. Its callbacks count, since one may sign its requests."""
    return _with_callbacks(clients.settings(value))


def _with_callbacks(value: Any) -> Any:
    if type(value) is dict:
        return {name: _with_callbacks(each) for name, each in value.items()}
    if type(value) in (list, tuple):
        return type(value)(map(_with_callbacks, value))
    if inspect.isfunction(value) and value.__name__ == "<lambda>":  # its name does not tell it from others
        return [_state(value, ()), value.__code__.co_names, value.__code__.co_consts]
    return _state(value, ()) if inspect.isroutine(value) else value


def _closure(function: Any) -> dict[str, Any]:
    found = {}
    names = getattr(getattr(function, "__code__", None), "co_freevars", ())
    for name, cell in zip(names, getattr(function, "__closure__", None) or ()):
        with suppress(ValueError):  # not assigned yet
            found[name] = cell.cell_contents
    return found


def _defaults(function: Any) -> dict[str, Any]:
    """Returns the defaults of a nested function, which may hold a variable as a closure does."""
    if "<locals>" not in getattr(function, "__qualname__", "") or not inspect.isfunction(function):
        return {}
    parameters = inspect.signature(function, follow_wrapped=False).parameters.values()
    return {
        each.name: each.default
        for each in parameters
        if each.default is not None and each.default is not each.empty
    }


def _state(value: Any, within: tuple[Any, ...]) -> Any:
    """Returns a captured value with data in place of code, which ``values`` does not describe."""
    if inspect.ismodule(value) or type(value).__module__ == "logging":
        return [type(value).__name__, getattr(value, "__name__", getattr(value, "name", ""))]
    if inspect.ismethod(value):
        return [value.__qualname__, value.__self__]
    if inspect.isbuiltin(value):
        return [value.__qualname__, _state(value.__self__, within)]
    if inspect.isfunction(value):
        inner = {} if (value := inspect.unwrap(value)) in within else _closure(value) | _defaults(value)
        return [value.__qualname__, {name: _state(each, (*within, value)) for name, each in inner.items()}]
    return _dependencies(value) if is_context(value) else value


def _holds_object(described: object) -> bool:
    return f'"{values.TAG}": "object"' in json.dumps(described)


def is_context(value: object) -> bool:
    """Whether a value is one that a framework passes to a tool besides the model's arguments."""
    return any(
        each.__name__ in _CONTEXTS.get(each.__module__.partition(".")[0], ()) for each in type(value).__mro__
    )


class _Dependencies:
    def __init__(self, plain: object) -> None:
        self.plain = plain


def _dependencies(context: Any) -> object:
    """Returns the values that the agent has put into a framework's context. They may name the account."""
    own = getattr(context, "__dict__", {})
    held = own.get("deps", own.get("context"))
    members = held if type(held) is dict else getattr(held, "__dict__", None)
    return _Dependencies(held if members is None else {name: _state(each, ()) for name, each in members.items()})


def _plain(value: object) -> object:
    is_plain = type(value) in (str, int, float, bool) or type(value).__module__ in ("uuid", "decimal")
    return value if is_plain else None


def _connect(call: Conversation) -> socket.socket | None:
    # A detector of blocking calls wraps the methods of Python's socket. A green thread's socket must keep its own.
    is_native = issubclass(socket.socket, proxy.Socket)
    connection: socket.socket = type("socket", (socket.socket,), _NATIVE_METHODS if is_native else {})()
    try:
        connection.connect((proxy.HOST, proxy.PORT))
    except OSError:
        connection.close()
        call.check_deadline()
        return None
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def _connect_async(call: _Call) -> loops.Connection | None:
    try:
        return loops.Connection(is_async=True)
    except OSError:
        call.check_deadline()
        return None


class Conversation:
    """One call's side of the conversation with the sidecar.

    Attributes:
        is_decided: the sidecar has let the function run, or has given its recorded outcome.
    """

    path = "/.dhp/function"

    def __init__(self, name: str) -> None:
        self._name = name
        self._run, self._deadline = runs.of_call(), time.monotonic() + RECONNECT_S
        self._run_token = background.token_of(self._run) if self._run else runs.foreign_token()
        self._write: Callable[[bytes], object] = len
        self._read: Callable[[], bytes] = bytes
        self._status, self._token, self._is_accepted, self._has_begun = b"", "", False, False
        self._error: BaseException | None = None
        self.result: Any = None
        self.is_decided = False

    @property
    def may_run(self) -> bool:
        return bool(self._token)

    def check_deadline(self) -> None:
        if time.monotonic() > self._deadline:
            raise self._unavailable()

    def _unavailable(self) -> CallRefused:
        return CallRefused(f"{self._name} was not called, because dhp-sidecar does not answer")

    @contextmanager
    def deciding(self) -> Iterator[None]:
        """Blocks until the sidecar has decided, and keeps the connection for the block."""
        while (connection := _connect(self)) is None:
            system.sleep(PAUSE_S)
        with closing(connection), connection.makefile("rb") as lines, self.using(connection.sendall):
            self._read = lines.readline
            while not self.is_decided:
                self.take(lines.readline())
            yield

    def await_commit(self) -> None:
        """Blocks until the sidecar has confirmed a frame, or is gone."""
        with suppress(OSError):
            self._read()

    @contextmanager
    def using(self, write: Callable[[bytes], object]) -> Iterator[None]:
        """Opens the conversation. If the caller gives up before the function begins, it tells the sidecar."""
        self._write = write
        try:
            if self._is_accepted:  # the connection has served an earlier call
                self._send(frames.CALL, self._request())
            else:
                write(proxy.request(self.path, self._run_token, "1.1"))
            yield
        except BaseException as error:
            if not self._has_begun:
                self._send(frames.GAVE_UP)
                if isinstance(error, ConnectionError):
                    raise self._unavailable() from None
            raise

    def _send(self, kind: bytes, value: object = None) -> None:
        with suppress(OSError, RuntimeError):  # the next read finds the connection closed
            self._write(kind + json.dumps(value, separators=(",", ":")).encode() + b"\n")

    def take(self, line: bytes) -> None:
        """Takes a line of the response's head, or a frame."""
        if not line.endswith(b"\n"):
            raise self._unavailable()
        if not self._is_accepted:
            self._status = self._status or line
            if b" 200 " not in self._status:
                raise self._unavailable()
            self._is_accepted = not line.strip()
            if self._is_accepted:
                self._send(frames.CALL, self._request())
            return
        kind, value = line[:1], json.loads(line[1:])
        if kind == frames.REFUSAL:
            raise CallRefused(value["message"], value["code"])
        if kind == frames.GO:
            self._token, self.is_decided = value, True
        else:
            self._replay(value)

    def _request(self) -> dict[str, Any]:
        raise NotImplementedError

    def _replay(self, outcome: dict[str, Any]) -> None:
        try:
            if "raised" in outcome:
                self._error = values.read(outcome["raised"])
            else:
                self.result = outcome["given"] if "given" in outcome else values.read(outcome["returned"])
        except Exception as error:
            log_once(f"the recorded outcome of {self._name} cannot be rebuilt: {type(error).__name__}")
            self._send(frames.UNUSABLE)
            return
        self.is_decided = True
        self._send(frames.RECEIVED)

    def outcome(self) -> Any:
        """Returns the result, or raises the exception."""
        if self._error is not None:
            raise self._error
        return self.result


class _Call(Conversation):
    """One call of a function."""

    def __init__(self, function: Recorded, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        super().__init__(function.name)
        self._function, self._raw_arguments = function, (args, kwargs)
        self._arguments = function.arguments(args, kwargs)

    def _request(self) -> dict[str, Any]:
        function = self._function
        body: dict[str, Any] = {"function": function.identity(), "state": function.captured()}
        for name, value in body["state"].items():
            if isinstance(value, values.Unsupported):
                body["state"][name] = self._unmatched("variable", name, value)
        for name, value in self._arguments.items():
            if isinstance(value, values.Unsupported):
                value = self._unmatched("argument", name, value)  # noqa: PLW2901
            # The sidecar shows a call's arguments, but the agent's own objects may hold secrets under any name.
            is_state = name == "self" or _holds_object(value)
            (body["state"] if is_state else body)[f"arg_{name}"] = value
        text = json.dumps(body, separators=(",", ":"))
        tags = fresh.header(self._run, "", text.encode()) if self._run else ""
        return {"name": function.name, "repeatable": function.repeatable, "fresh": tags, "body": text}

    def _unmatched(self, kind: str, name: str, reason: Exception) -> str:
        """Returns a description that equals no recording, for a value that has none."""
        log_once(
            f"a re-run cannot recognize a call of {self._function.name} by its {kind} {name} ({reason}), so it "
            f"needs a review. If the {kind} does not tell calls apart, add :ignore={name} to its "
            f'--record-function, or use @recorded(ignore="{name}")'
        )
        return os.urandom(16).hex()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Runs the function under the call's own token, and sends its outcome."""
        self._has_begun = True
        try:
            with runs.using(runs.Run(self._token)):
                yield
        except Exception as error:
            self._error = error
        except BaseException:  # cancelled or exiting, at an unknown point
            self._send(frames.INTERRUPTED)
            raise
        name, value = ("returned", self.result) if self._error is None else ("raised", self._error)
        try:
            self._check_arguments()
            self._send(frames.OUTCOME, {name: values.written(value)})
        except values.Unsupported as error:
            log_once(f"a call of {self._function.name} cannot be replayed: {error}")
            self._send(frames.UNSTORABLE, str(error))

    def _check_arguments(self) -> None:
        after = self._function.arguments(*self._raw_arguments)
        for name, before in self._arguments.items():
            if not isinstance(before, values.Unsupported) and after[name] != before:
                raise values.Unsupported(f"it changed its argument {name}")
