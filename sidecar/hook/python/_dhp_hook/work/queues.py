"""Carries the run with the items of queues: a worker takes the run of its item's producer.

Queues also serve as pools of connections and as channels for replies, and taking from those must not change the
run. ``_Channel`` tells these uses apart. Where it cannot, the consumer has no run rather than a wrong one.
"""

from __future__ import annotations

import functools
import sys
from _thread import get_ident
from contextvars import Context
from types import BuiltinMethodType, MethodType
from weakref import WeakSet, WeakValueDictionary

from .. import runs
from ..lazy import Any, Callable, Function
from ..patching import Harmless, caller, like, replace, without_own_frames, wrap

QUEUES_MAX = 16
"""How many queues a thread or task remembers."""
ITEMS_MAX = 65536
"""How many items a queue remembers. The oldest may have been removed in a way that the hook does not see."""

blocking_gets: list[Function] = []
_harmless = Harmless("a call's task may not be known")


class _Entry:
    """An item in a queue, with the run, the starts and the request of its producer.

    Attributes:
        item: is kept, so that its ``id`` is not used again.
        count: how often the queue holds this same object.
    """

    __slots__ = ("count", "is_put_back", "item", "request", "run", "starts")

    def __init__(self, item: object, producer: runs.Work, *, is_put_back: bool = False) -> None:
        self.item, self.is_put_back, self.count = item, is_put_back, 1
        self.run, self.starts, self.request = producer.run, producer.starts, producer.request


class _Channel:
    """What the hook knows about one queue. The items themselves are not changed."""

    def __init__(self, creator: runs.Run | None) -> None:
        self._creator = creator and creator.token
        self._items: dict[int, _Entry] = {}  # by the item's id
        self._producers: WeakSet[runs.Run] = WeakSet()
        self._lent: WeakValueDictionary[int, object] = WeakValueDictionary()
        self._waited_first: WeakSet[runs.Run] = WeakSet()
        self.mark = object()
        self._used = False

    def __reduce__(self) -> tuple[Any, ...]:
        return _Channel, (None,)

    def put(self, item: object) -> None:
        """Notes an item before it is put."""
        work = runs.work.get()
        self._used = True
        if work.suspended[0] is self.mark:  # it was a pool
            work.run, work.suspended = work.suspended[1], (None, None)
            if work.run is None:
                work.serves, work.starts = (), ()
        with _harmless, runs.lock:
            entry = self._items.get(id(item))
            if entry is not None:
                entry.run, entry.count = work.run if entry.run is work.run else None, entry.count + 1
            elif (work.run is not None or _is_mcp_message(item)) and item is not None:
                put_back = self.mark in work.visited or self._lent.get(id(item)) is item
                self._items[id(item)] = _Entry(item, work, is_put_back=put_back)
                if len(self._items) > ITEMS_MAX:
                    del self._items[next(iter(self._items))]
            if work.run is not None and item is not None and not self._items[id(item)].is_put_back:
                self._producers.add(work.run)

    def remove(self, item: object) -> _Entry:
        """Forgets an item that has left the queue, and returns its entry."""
        with runs.lock:
            entry = self._items.get(id(item)) or _Entry(item, runs.Work(None))
            entry.count -= 1
            if not entry.count:
                self._items.pop(id(item), None)
            return entry

    def before_get(self, *, waits: bool) -> Callable[[object], None]:
        """Returns the function to call with the item.

        The caller gets a ``Work`` of its own, which the tasks that it has started earlier do not share.
        """
        before = runs.work.get()
        work = runs.Work(before.run, before.starts, before.request)
        work.serves, work.suspended = before.serves, before.suspended
        work.visited = _with(before.visited, self.mark)
        if waits and not self._used and work.run is not None and work.run.token != self._creator:
            self._waited_first.add(work.run)
        runs.work.set(work)
        # A worker that collects a batch takes the further items without waiting, or in another place.
        frame = caller()
        place = frame and (frame.f_code, frame.f_lineno)
        collects = before.holds[0] is self.mark and (not waits or before.holds[1] != place)

        def got(item: object) -> None:
            with _harmless:
                self._assign(work, item)
            work.holds = before.holds if collects else (self.mark, place)
            if collects and self.mark in work.serves and work.run is not before.run:
                work.run = None

        return got

    def _assign(self, work: runs.Work, item: object) -> None:
        """Decides for which run the consumer of an item works from now on."""
        entry = self.remove(item)
        producer, put_back, starts, request = entry.run, entry.is_put_back, entry.starts, entry.request
        if type(item).__weakrefoffset__:
            self._lent[id(item)] = item
        own = work.suspended[1] if work.suspended[0] is self.mark else work.run
        if _is_mcp_message(item):  # its consumer is a transport or a session, which serves every request
            work.request = request
            work.serves = _with(work.serves, self.mark) if request and not producer else work.serves
        elif self.mark in work.serves:
            work.request = None
        if self.mark in work.serves:
            work.run, work.starts = producer, starts
        elif put_back or item is None or producer is own:
            work.run = own
            for start in work.starts if own and producer is own and not put_back else ():
                if start not in starts:  # the item has come from outside the code of this start
                    start.producers = self._producers
        elif own is None or own in self._producers or (producer is not None and own in self._waited_first):
            work.run, work.serves = producer, _with(work.serves, self.mark)
            is_handler = own is None and work.request is not None and not work.starts  # it may have used a pool
            work.suspended, work.starts = (self.mark if is_handler else None, None), starts
        elif producer is not None:
            work.run, work.suspended = None, (self.mark, own)


def _is_mcp_message(item: object) -> bool:
    return type(item).__name__ in ("SessionMessage", "RequestResponder")


def _with(marks: tuple[object, ...], mark: object) -> tuple[object, ...]:
    return marks if mark in marks else (*marks[1 - QUEUES_MAX :], mark)


def channel_of(queue: Any, creator: runs.Run | None = None) -> _Channel:
    members = getattr(queue, "__dict__", {})
    shared = members.get("_state")  # by both ends of an anyio stream
    holder = getattr(shared, "__dict__", members) if type(shared).__module__.startswith("anyio.") else members
    return holder.get("_dhp_channel") or holder.setdefault("_dhp_channel", _Channel(creator))  # type: ignore[no-any-return]


def note_creator(kind: Any, method: str = "__init__") -> None:
    @wrap(kind, method)
    def create(original: Function, queue: Any, *args: Any, **kwargs: Any) -> None:
        original(queue, *args, **kwargs)
        if (run := runs.current()) is not None:
            channel_of(queue, run)


def patch_put(kind: Any, name: str, unless_from: Any = None) -> None:
    original = getattr(kind, name)

    def put(queue: Any, item: Any, *args: Any, **kwargs: Any) -> Any:
        if unless_from is not None and sys._getframe(1).f_code is unless_from:
            return original(queue, item, *args, **kwargs)
        channel = channel_of(queue)
        channel.put(item)
        try:
            return original(queue, item, *args, **kwargs)
        except BaseException as error:
            channel.remove(item)
            without_own_frames(error)
            raise

    replace(kind, name, like(original, put))


def patch_get(kind: Any, name: str, unless_from: Any = None) -> None:
    original = getattr(kind, name)

    def get(queue: Any, *args: Any, **kwargs: Any) -> Any:
        if unless_from is not None and sys._getframe(1).f_code is unless_from:
            return original(queue, *args, **kwargs)
        waits = name == "get" and (args[0] if args else kwargs.get("block", True))
        got = _delegated.pop(get_ident(), None) or channel_of(queue).before_get(waits=waits)
        item = original(queue, *args, **kwargs)
        got(item)
        return item

    replace(kind, name, like(original, get))


_delegated: dict[int, Callable[[object], None]] = {}
"""By thread: the consumer on whose behalf that thread is about to take an item."""


def on_behalf(job: Function) -> Function:
    """Makes the item of ``to_thread(jobs.get)`` or ``run_in_executor(None, jobs.get)`` count for the caller."""
    target = job
    while type(target) is functools.partial:
        is_run = type(target.func) is BuiltinMethodType and type(target.func.__self__) is Context
        target = target.args[0] if is_run and target.args else target.func
    if type(target) is not MethodType or target.__func__ not in blocking_gets:
        return job
    got = channel_of(target.__self__).before_get(waits=True)

    def take(*args: Any, **kwargs: Any) -> Any:
        _delegated[get_ident()] = got
        return job(*args, **kwargs)

    return take


def patch_async_get(kind: Any, name: str) -> None:
    original = getattr(kind, name)

    @functools.wraps(original)
    async def receive(queue: Any, got: Function, *args: Any, **kwargs: Any) -> Any:
        item = await original(queue, *args, **kwargs)
        got(item)
        return item

    # Not a coroutine function: it must see the caller's context, and ``wait_for`` awaits in another task.
    def get(queue: Any, *args: Any, **kwargs: Any) -> Any:
        return receive(queue, channel_of(queue).before_get(waits=True), *args, **kwargs)

    import asyncio.coroutines
    import inspect

    vars(get)["_is_coroutine"] = getattr(asyncio.coroutines, "_is_coroutine", None)
    replace(kind, name, getattr(inspect, "markcoroutinefunction", lambda same: same)(like(original, get)))
