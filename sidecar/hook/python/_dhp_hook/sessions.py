"""Gives a re-run a framework's stored session as it was when the task first used it.

Before a task's first write to a session, the sidecar commits a *mark* of where the session stands, and before each
write a note of what that adds. A re-run undoes what the notes name, or asks for a review. Each framework has a
subclass of ``Session`` in ``libraries``, and ``bridge/calls/stored/sessions.py`` describes the entries.

The code is written once, as coroutines. For a store's blocking method they never suspend.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import threading
import time
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from hashlib import sha256

from . import loops, proxy, runs
from .lazy import TYPE_CHECKING, Function, Lazy
from .patching import adapt, finish, like, log_once, replace, without_own_frames

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator, Mapping
    from typing import Any, TypeVar

    from .drawn import occurrences
    from .uses import presence
    from .work import background

    Note = dict[str, Any]
    S = TypeVar("S", bound="Session")
else:
    background = Lazy("work.background")
    occurrences = Lazy("drawn.occurrences")
    presence = Lazy("uses.presence")

MEMORY, RECORDED = "memory", "recorded"
"""The places of stores that end with the process, and of those whose calls the proxy replays."""
FOREIGN = "has been changed by another task or program since this task began"
MISSING = "lacks what it held when this task began"
NOTE_BYTES_MAX = 1 << 20
RECONNECT_S = 30.0
PAUSE_S = 0.1
SAVE_S, SAVE_POLL_S = 30.0, 0.002

_IDLE_TURNS = 8
"""A write that waits for the previous one begins within this many turns of the event loop."""
_PATH = "/.dhp/session"
_WRITES = ("put", "aput", "append_event", "add_items", "write")
_IN_MEMORY = ("InMemorySaver", "MemorySaver", "InMemorySessionService", "InMemoryStorage")
_OVER_HTTP = ("OpenAIConversationsSession", "S3SessionManager", "S3Storage", "VertexAiSessionService")
_INNER = ("_delegate", "_storage")
_LOCATIONS = ("db_path", "_db_path", "db_engine", "_engine", "messages_table", "_messages", "_key_prefix")


class Unsafe(Exception):
    """A session cannot be set back. The message completes "the session", and quotes none of its content."""


class SessionRefused(RuntimeError):
    """The store was not called, because the run has been stopped or its sidecar does not answer."""


def digest(value: object) -> str:
    """Returns a digest that a value keeps when it is stored as JSON."""
    plain = json.loads(json.dumps(value, default=str))
    return sha256(json.dumps(plain, sort_keys=True).encode()).hexdigest()[:20]


# --- wrapping a store --------------------------------------------------------------------------------------------


class Call:
    """One call of a store's method. Calling it runs the original."""

    def __init__(
        self, original: Function, args: tuple[Any, ...], kwargs: dict[str, Any], *, is_async: bool
    ) -> None:
        self.original, self.store, self.is_async = original, args[0], is_async
        self.args, self.kwargs = [*args[1:]], kwargs

    def argument(self, position: int, name: str) -> Any:
        """Returns an argument, or None."""
        return self.args[position] if position < len(self.args) else self.kwargs.get(name)

    def replace(self, position: int, name: str, value: object) -> None:
        """Replaces an argument."""
        if position < len(self.args):
            self.args[position] = value
        else:
            self.kwargs[name] = value

    async def __call__(self) -> Any:
        return await self.result(self.original(self.store, *self.args, **self.kwargs))

    async def result(self, value: Any) -> Any:
        """Returns the result of another of the store's methods, which is of the same kind."""
        return await value if self.is_async and inspect.isawaitable(value) else value


def cover(kind: type, handlers: Mapping[str, Function | None], base: type = object) -> None:
    """Hands a class's methods to coroutines that take a ``Call``. With None, a method only counts as the store's.

    A store's calls of itself and of other stores pass untouched. The methods of the framework's base class stay
    as they are, because frameworks tell by them what a store supports.
    """
    for name, handler in handlers.items():
        original = inspect.getattr_static(kind, name, None)
        if original is inspect.getattr_static(base, name, None) or (name == "__init__" and name not in vars(kind)):
            continue
        if inspect.isfunction(original) and vars(original).get("_dhp_covers") is not original:
            replacement = like(original, _covered(original, handler or Call.__call__))
            replacement._dhp_covers = replacement
            for alias in {name, *(each for each, value in vars(kind).items() if value is original)}:
                replace(kind, alias, replacement)


def cover_subclasses(base: Any, prepare: Function) -> None:
    """Calls a function with each class that is derived from a framework's base class."""
    own = vars(base).get("__init_subclass__")

    def on_subclass(kind: Any, /, **options: Any) -> None:
        (own.__get__(None, kind) if own else super(base, kind).__init_subclass__)(**options)
        adapt(kind.__module__, lambda: prepare(kind))

    replace(base, "__init_subclass__", classmethod(on_subclass))


@contextmanager
def _counted() -> Iterator[None]:
    """Keeps a block in its run's ``open_calls``."""
    state, call = getattr(runs.current(), "sessions", None), object()
    calls = set() if state is None else state.open_calls
    calls.add(call)
    try:
        yield
    finally:
        calls.discard(call)


def _covered(original: Function, handler: Function) -> Function:
    def call(*args: Any, **kwargs: Any) -> Any:
        try:
            if runs.in_store.get():
                return original(*args, **kwargs)
            with runs.inside_store(), _counted():
                return finish(handler(Call(original, args, kwargs, is_async=False)))
        except BaseException as error:
            without_own_frames(error)
            raise

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        try:
            if runs.in_store.get():
                return await original(*args, **kwargs)
            with runs.inside_store(), _counted():
                return await handler(Call(original, args, kwargs, is_async=True))
        except BaseException as error:
            without_own_frames(error)
            raise

    if inspect.isasyncgenfunction(original) or inspect.isgeneratorfunction(original):
        return _covered_listing(original, handler)
    return call_async if inspect.iscoroutinefunction(original) else call


def _covered_listing(original: Function, handler: Function) -> Function:
    """Within a run a listing is read at once, because ``in_store`` must not stay set between its items."""

    async def read_async(*args: Any, **kwargs: Any) -> list[Any]:
        return [each async for each in original(*args, **kwargs)]

    async def items_async(*args: Any, **kwargs: Any) -> Any:
        if runs.current() is None:
            async for each in original(*args, **kwargs):
                yield each
        else:
            for each in await _covered(read_async, handler)(*args, **kwargs):
                yield each

    def items(*args: Any, **kwargs: Any) -> Any:
        read = original if runs.current() is None else _covered(lambda *a, **k: [*original(*a, **k)], handler)
        yield from read(*args, **kwargs)

    return items_async if inspect.isasyncgenfunction(original) else items


def place_of(store: Any) -> str:
    """Returns ``MEMORY``, ``RECORDED``, or a text that tells a store from others as far as its attributes show."""
    members, kinds = getattr(store, "__dict__", {}), type(store).__mro__
    for name in _INNER:
        if any(hasattr(members.get(name), each) for each in _WRITES):
            return place_of(members[name])
    writer = next((each for each in kinds if not vars(each).keys().isdisjoint(_WRITES)), object)
    if any(each.__name__ in _OVER_HTTP for each in kinds):
        return RECORDED
    if writer.__name__ in _IN_MEMORY and type(members.get("storage")).__name__ != "PersistentDict":
        return MEMORY
    found = [str(getattr(each := members[name], "url", each)) for name in _LOCATIONS if name in members]
    is_memory = any(":memory:" in each or "%3Amemory%3A" in each or "mode=memory" in each for each in found)
    if is_memory or any(each.startswith("sqlite") and each.rstrip("/").endswith(":") for each in found):
        return MEMORY
    return " ".join([type(store).__name__, *(each for each in found if not each.startswith("<"))])


# --- a run's sessions --------------------------------------------------------------------------------------------


class Session:
    """One stored session as one run uses it. It holds no reference to the store, which may be short-lived.

    Attributes:
        FRAMEWORK: the name in reviews and keys.
        EMPTY: the mark of a session that does not exist.
        start: the task's mark, or None before its first write.
        notes: the notes of the task's earlier runs and processes. The current run's notes have ``own``.
    """

    FRAMEWORK: str
    EMPTY: Note

    def __init__(self, state: _RunState, key: str) -> None:
        self._state, self._key = state, key
        self.start: Note | None = None
        self.notes: list[Note] = []
        self._is_open = self._was_read = False
        self._lock = threading.Lock()
        self._async_lock: tuple[object, asyncio.Lock] | None = None

    @classmethod
    async def place(cls, call: Call) -> str:
        """See ``place_of``."""
        return place_of(call.store)

    async def mark(self, call: Call) -> Note:
        """Returns where the session stands."""
        raise NotImplementedError

    def check(self, call: Call) -> None:
        """Checks that the store and the framework have all that ``undo`` will need.

        Raises:
            Unsafe, AttributeError, TypeError: they do not; see ``interfaces.require``.
        """

    def _obstacle(self, call: Call) -> str:
        try:
            self.check(call)
        except Exception as error:
            return str(error) if isinstance(error, Unsafe) else f"cannot be set back with this store ({error})"
        return ""

    async def undo(self, call: Call, start: Note) -> None:
        """Takes back what ``notes`` name. It must work again after a kill at any point.

        Raises:
            Unsafe: that would lose or keep something else.
        """
        raise NotImplementedError

    def is_undone(self) -> bool:
        """Whether another process of this run has already gone on from the mark."""
        return any("own" in each and "undoing" not in each for each in self.notes)

    @classmethod
    async def of(cls: type[S], call: Call, name: object) -> S | None:  # noqa: PYI019
        """Returns the current run's session of a name, or None if there is nothing to protect."""
        run = runs.current()
        if run is None or run.token.startswith("fn"):  # a recorded function's writes are not made again
            return None
        place = type(call.store).__name__
        with suppress(Exception):  # the call itself will meet a broken store
            place = await cls.place(call)
        with runs.lock:
            state = run.sessions = run.sessions or _RunState(run)
        if place not in (MEMORY, RECORDED):
            return state.session(cls, name, place)
        if place not in state.reported:
            state.reported.add(place)
            with suppress(SessionRefused):
                await state.ask(call, {"place": place}, patience_s=0)
        return None

    async def before_read(self, call: Call) -> None:
        """Sets the session back, at a re-run's first use of it.

        Raises:
            SessionRefused: it cannot be.
        """
        if not self._is_open:
            async with self._locked(call):
                await self._open(call)
        self._was_read = True

    async def before_write(self, call: Call, describe: Function | None = None, *, clears: bool = False) -> None:
        """Like ``before_read``. Also commits the mark if there is none, and the note that a coroutine returns.

        Args:
            call: the write.
            describe: is called with it.
            clears: the write empties the session. If the run has not read that, it need not get it back.
        """
        async with self._locked(call):  # it also keeps concurrent writes in their order
            await self._open(call)
            start, notes = self.start, list[dict[str, object]]()
            if start is None and (obstacle := self._obstacle(call)):
                self._warn(call, obstacle)
            try:
                if start is None:
                    start = self.EMPTY if clears and not self._was_read else await self.mark(call)
                    notes.append({"mark": start})
                notes += [await describe(call)] if describe else []
                if len(json.dumps(notes)) > NOTE_BYTES_MAX:
                    raise Unsafe("is too large for its earlier state to be saved")
            except Exception as error:  # the agent's write must work as it does alone
                start, notes = start or self.EMPTY, [{"unsafe": _reason(error)}]
            await self.note(call, *notes)
            self.start = start

    def _warn(self, call: Call, obstacle: str) -> None:
        """Tells the log and the task's verdict what a kill would cost, before there is one."""
        log_once(f"a kill will need a review, because the {self.FRAMEWORK} session {obstacle}")
        if (run := runs.current()) is not None:
            with suppress(OSError):  # the note that follows is refused too
                presence.note_use(run, f"the driver {type(call.store).__name__}")

    async def note(self, call: Call, *notes: Note) -> None:
        """Commits notes.

        Raises:
            SessionRefused: the run must not write.
        """
        if notes:
            await self._state.ask(call, {"notes": [{"key": self._key, **each} for each in notes]})

    async def review(self, call: Call, error: Exception) -> None:
        """Stops the run for a review.

        Raises:
            SessionRefused: always.
        """
        reason = f"the {self.FRAMEWORK} session {_reason(error)}"
        await self._state.ask(call, {"doubt": reason})
        raise SessionRefused(reason)

    async def _open(self, call: Call) -> None:
        if self._is_open:
            return
        self.notes = await self._state.notes(call, self._key)
        start = next((each["mark"] for each in self.notes if "mark" in each), None)
        try:
            if self.notes and not self.is_undone():
                for each in self.notes:
                    if "unsafe" in each:
                        raise Unsafe(each["unsafe"])
                if start is None:
                    raise Unsafe("holds steps of a lost run, and its state before them is not known")
                # A store behind the proxy gets the first run's answer here, and so is left alone.
                if await self.mark(call) != start:
                    if obstacle := self._obstacle(call):
                        raise Unsafe(obstacle)
                    await self.undo(call, start)
        except SessionRefused:
            raise
        except Exception as error:
            await self.review(call, error)
        self.start, self._is_open = start, True

    @asynccontextmanager
    async def _locked(self, call: Call) -> AsyncIterator[None]:
        """A blocking call must not wait for a coroutine, which may need the same thread."""
        if not call.is_async:
            with self._lock:
                yield
            return
        loop, held = asyncio.get_running_loop(), self._async_lock
        if held is None or held[0] is not loop:
            held = self._async_lock = loop, asyncio.Lock()
        async with held[1]:
            yield


def _reason(error: Exception) -> str:
    return str(error) if isinstance(error, Unsafe) else f"cannot be read or set back ({type(error).__name__})"


class _RunState:
    """The sessions of one run in this process, and its line to the sidecar."""

    def __init__(self, run: runs.Run) -> None:
        self._token, self._is_rerun = run.token, run.rerun
        self._sessions: dict[str, dict[str, Any]] = {}
        self._notes: list[Note] | None = None
        self.reported: set[str] = set()
        self.open_calls: set[object] = set()

    async def before_output(self, data: object) -> None:
        """Holds a question back while the framework is still saving it, which the notes have slowed down.

        Otherwise a quick answer, or one after a kill, would find a session that has not asked.
        """
        if self._sessions and isinstance(data, bytes) and occurrences.Output(data).is_question:
            deadline, idle = time.monotonic() + SAVE_S, 0
            while idle < _IDLE_TURNS and time.monotonic() < deadline:
                idle = 0 if self.open_calls else idle + 1
                await loops.pause(0 if idle else SAVE_POLL_S, is_async=True)

    def session(self, kind: type[S], name: object, place: str) -> S:
        """Stores with a session of the same name count in the order of their use, since a deploy may move them."""
        key = digest([kind.FRAMEWORK, name])
        with runs.lock:
            places = self._sessions.setdefault(key, {})
            if place not in places:
                places[place] = kind(self, f"{key}-{len(places)}")
            found: S = places[place]
        return found

    async def notes(self, call: Call, key: str) -> list[Note]:
        """Returns the journal's notes of a session."""
        if self._notes is None:
            self._notes = (await self.ask(call, {"fetch": True})).get("notes", []) if self._is_rerun else []
        return [each for each in self._notes if each["key"] == key]

    async def ask(self, call: Call, request: Note, patience_s: float = RECONNECT_S) -> Note:
        """Returns the sidecar's answer. It waits for one that is being restarted.

        Raises:
            SessionRefused: there is none, or the run has been stopped.
        """
        token = self._token + "?" * background.is_in_doubt()
        data, deadline = proxy.request(_PATH, token, body=json.dumps(request).encode()), None
        while True:
            with suppress(OSError, ValueError):
                head, _, body = (await _exchange(data, is_async=call.is_async)).partition(b"\r\n\r\n")
                if head[8:13] == b" 200 ":
                    answer: Note = json.loads(body)
                    if "refused" in answer:
                        raise SessionRefused(f"dhp-sidecar refused this use of a session: {answer['refused']}")
                    return answer
            deadline = deadline or time.monotonic() + patience_s
            if time.monotonic() >= deadline:
                raise SessionRefused("the session was not used, because dhp-sidecar does not answer")
            await loops.pause(PAUSE_S, is_async=call.is_async)


async def _exchange(data: bytes, *, is_async: bool) -> bytes:
    with closing(loops.Connection(is_async=is_async)) as connection:  # the sidecar limits the wait for its store
        connection.write(data)
        return await connection.read()
