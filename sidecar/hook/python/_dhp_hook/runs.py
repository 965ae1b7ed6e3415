"""The runs that this process works for, and which of them the current code belongs to."""

import os
import sys
import time
from _contextvars import ContextVar
from _thread import RLock

from .lazy import Any, Callable
from .patching import Harmless

VARIABLE = "DHP_HOOK_RUN"
"""``TOKEN.RERUN.TRUST.SCOPE.FRESH``, where the last part lists the fresh values in the child's arguments.

TRUST is ``doubtful`` if the parent's own run is in doubt, ``own`` if it waits for the child, and else
``background``.
"""
COMMAND = "DHP_HOOK_COMMAND"
"""A random id that the processes of one tool command share."""
IS_COMMAND = COMMAND in os.environ
RECENT_MAX = 256
VALUES_MAX = 8192
"""How many keys of ids, texts and readings a run remembers of each."""

ORIGINALS = os.urandom, time.time_ns
"""The hook's own sources of randomness and time, from before they are patched."""
monotonic = time.monotonic
shift: "list[float]" = []
"""Holds how far the agent's monotonic clock is ahead of the real one, once it is; see ``drawn.monotonic``."""

at_request: "list[Callable[[], None]]" = []
at_first_message: "list[Callable[[], None]]" = []
at_message: "list[Callable[[Run], None]]" = []
"""``install`` fills these with the work that must precede each request, the first message, and each message."""
lock = RLock()
"""Guards all of the hook's tables. It is one lock, so that a forked child can reset it."""


class Run:
    """One run of a task, and the fresh values that it has made in this process.

    Attributes:
        scope: tells this process's keys from those of the run's other processes. It has a part for each key.
        recorded: the ids of earlier runs, by key. None until they are fetched.
        own_ids: the ids that the agent's own code has asked for.
        is_command: the process was started for this run, so its arguments tell it from its siblings.
        previous: the run of the turn before it, whose values the agent may remember.
        drawn: its ``draws.Draws``, once it has any.
        databases: its ``databases.RunDatabases``, once it has used one.
        bursts: its ``bursts.Bursts``, once it has written to one.
        sessions: the stored sessions that it has used; see ``sessions``.
        given: the recorded ids that this run has got again.
        ids: the run's ids by key, oldest first.
        server_ids: by key, the ids that its A2A server has made, such as the id of its task.
        unnamed: newer ids that have no keys yet, each with its caller and its working directory.
        texts: renderings of the clock, and ids that are not replayed, each with its longest run of digits, or
            None until that is needed.
        sent: the ids and texts that have occurred in a call. They are never forgotten.
        addresses: the databases and clients whose unrecorded use the sidecar has been told of in this round.
        round: it rises with each of its HTTP calls through the proxy; see ``reports.begin_round``.
        drivers: the loaded drivers that it has been told of.
        answers: its ``reports.Answers``, once it has reported a use to the gate.
        watched: the files that it must not read without the sidecar's word.
        dates: the objects that hold a clock reading, by ``patching.identity``.
        seconds: the readings of ``time.time()``, each with whether a library took it.
        ticks: the readings of ``time.perf_counter()``; see ``timings``.
        jobs: while it has recorded waits, its functions for other threads, each with its thread once it runs.
        has_other_processes: it has given work to a process, whose progress the hook cannot see.
    """

    def __init__(self, token: str, scope: str = "", *, rerun: bool = False) -> None:
        self.token, self.scope, self.rerun = token, scope, rerun
        self.is_rehearsal = token.startswith("e" * 12)  # see ``attribution.REHEARSAL`` in the sidecar's rules
        self.counters: dict[str, int] = {}
        self.recorded: dict[str, str] | None = None
        self.given: set[str] = set()
        self.ids: dict[str, str] = {}
        self.server_ids: dict[str, str] = {}
        self.unnamed: list[tuple[str, Any, str]] = []
        self.texts: dict[str, str | None] = {}
        self.sent: set[str] = set()
        self.addresses: set[object] = set()
        self.round = 0
        self.drivers: set[object] = set()
        self.watched: list[str] = []
        self.dates: dict[int, object] = {}
        self.seconds: dict[float, bool] = {}
        self.ticks: dict[float, None] = {}
        self.own_ids: dict[str, None] = {}
        self._indexed: set[str] = set()
        self.is_command = self.has_other_processes = False
        self.jobs: Any = None
        self.previous: Run | None = None
        self.answers: Any = None
        self.drawn: Any = None
        self.databases: Any = None
        self.bursts: Any = None
        self.sessions: Any = None

    def is_taken(self, text: str) -> bool:
        """Whether an earlier run's id has been given again, or is kept for the key under which it was sent."""
        return text in self.given or text in (self.recorded or {}).values()

    def remember(self, table: "dict[Any, Any]", key: object, value: object) -> None:
        """Adds to one of the run's tables. A full table loses its older half, except what has been sent."""
        table[key] = value
        if len(table) % VALUES_MAX == 0:
            for old in list(table)[: -VALUES_MAX // 2]:
                if old not in self.sent:
                    table.pop(old, None)

    def index_ids(self, ids: "set[str]") -> None:
        """Sets the reported ids by which ``with_ids`` finds it. One of them may yet turn out to name its task."""
        if _by_id is not None:
            for each in self._indexed - ids:
                if _by_id.get(each) is self:
                    _by_id.pop(each, None)
            for each in ids - self._indexed:
                _by_id[each] = self
            self._indexed = ids

    def adopt(self, header: str) -> None:
        """Adds the values in a ``DHP-Fresh`` header, in a child process that was given them."""
        import base64
        import json

        listed = json.loads(base64.urlsafe_b64decode(header + "=="))
        self.ids.update(listed["ids"])
        self.texts.update(dict.fromkeys(listed["varying"]))


class Work:
    """What a thread or an asyncio task is doing. It is mutable, since ``queues`` learns the run afterwards.

    Attributes:
        starts: the background code through which it has inherited its run, outermost first.
        request: the incoming request without a run that it descends from; see ``foreign``.
        visited: the queues from which it has tried to take an item.
        serves: the queues whose worker it has proved to be.
        suspended: the queue whose item made its run uncertain, and that run.
        holds: the queue of the items that it has taken since its last call, and where it took the first.
    """

    __slots__ = ("holds", "request", "run", "serves", "starts", "suspended", "visited")

    def __init__(self, run: "Run | None", starts: "tuple[Any, ...]" = (), request: Any = None) -> None:
        self.run, self.starts, self.request = run, starts, request
        self.visited: tuple[object, ...] = ()
        self.serves: tuple[object, ...] = ()
        self.suspended: tuple[object, Run | None] = (None, None)
        self.holds: tuple[object, object] = (None, None)


class ProcessStart:
    """Stands for the start of a process that its parent does not wait for; see ``background.Start``.

    Attributes:
        is_doubtful: the parent's own run was in doubt.
    """

    producers = ()

    def __init__(self, *, is_doubtful: bool) -> None:
        self.is_doubtful = is_doubtful


_of_process = Work(None)
"""The work of code that has none of its own. Only in a tool command does it have a run."""
work: "ContextVar[Work]" = ContextVar("dhp_work", default=_of_process)
in_store: "ContextVar[bool]" = ContextVar("dhp_in_store", default=False)
"""The code is inside a store or a client that is protected as a whole. Its connections and files do not count."""
unread: "ContextVar[list[bool] | None]" = ContextVar("dhp_unread", default=None)
"""It has an item until the server reads the request's body. The code before that is middleware, and no task's."""
starter: "ContextVar[str | None]" = ContextVar("dhp_starter", default=None)
"""The token of the run that starts a program, while asyncio does that for it."""
inherited: "list[Run]" = []
"""The run for which this process was started."""
before_fork = [""]
"""In a forked child, which may be about to become a program: the doubtful token of the run that has forked it."""
_known: Any = None
_by_id: Any = None
_recent: "list[Run]" = []  # a run goes on with its next message
_with_news: "set[str]" = set()


def current() -> "Run | None":
    """Returns the run that the calling code works for."""
    return work.get().run


def is_followed() -> bool:
    """Returns whether the calling code has a run or a request, which the work that it starts must inherit."""
    current_work = work.get()
    return current_work.run is not None or current_work.request is not None


def current_request() -> Any:
    """Returns the ``foreign.Request`` that the calling code is part of, or None. It need not be foreign."""
    current_work = work.get()
    request, starts = current_work.request, current_work.starts
    if current_work.run is not None or request is None:
        return None
    with Harmless("another user's request may count as a task's"):
        is_live = request.is_open or any(each.is_thread for each in starts[:1])
        return request if is_live and all(each.serves(request) for each in starts) else None
    return None


def foreign_token() -> str:
    """Returns the token of the foreign request that the calling code is part of, or ""."""
    return "" if (request := current_request()) is None else request.token()


def is_foreign(token: str) -> bool:
    """Returns whether a token is a foreign request's."""
    return len(token) == 34 and token.startswith("fr") and token.isascii() and token.isalnum()


def known() -> "list[Run]":
    """Returns the runs whose messages this process has received."""
    with lock:
        return [*_known.values()] if _known else []


def note_news(token: str) -> None:
    """Notes that a run has just kept a draw or a read for its next report."""
    if _known is not None:
        _with_news.add(token)


def with_news() -> "list[Run]":
    """Returns the known runs that have something to report."""
    found = []
    with lock:
        for token in _with_news.copy():
            _with_news.discard(token)  # first, because ``note_news`` takes no lock
            if (run := _known.get(token)) and any(each and each.has_news for each in (run.drawn, run.databases)):
                _with_news.add(token)
                found.append(run)
    return found


def with_ids(ids: "set[str]") -> "list[Run]":
    """Returns the known runs that have lately reported one of some ids, which have no hyphens."""
    return [*filter(None, map(_by_id.get, ids))]


def has_served() -> bool:
    """Returns whether this process has received a run's message."""
    return _known is not None


def of_call() -> "Run | None":
    """Returns the run of a call that is being made now."""
    current_work = work.get()
    current_work.holds = (None, None)
    return current_work.run


def enter(run: "Run | None", starts: "tuple[Any, ...]" = (), request: Any = None) -> None:
    """Makes the rest of this thread or task work for a run."""
    work.set(Work(run, starts, request))


class using:  # noqa: N801 - it reads as a function
    """Makes a block, and the threads and tasks that it starts, work for a run."""

    def __init__(self, run: "Run | None", starts: "tuple[Any, ...]" = (), request: Any = None) -> None:
        self._work = Work(run, starts, request)

    def __enter__(self) -> None:
        self._token = work.set(self._work)

    def __exit__(self, *_: object) -> None:
        # The garbage collector closes an abandoned coroutine in whatever context is current. A write there
        # would change another task's run, and can corrupt memory on Python 3.11. `reset` refuses to write.
        try:  # noqa: SIM105
            work.reset(self._token)
        except ValueError:
            pass


class inside_store:  # noqa: N801 - it reads as a function
    """Sets ``in_store`` for a block."""

    def __enter__(self) -> None:
        self._token = in_store.set(True)

    def __exit__(self, *_: object) -> None:
        try:  # noqa: SIM105
            in_store.reset(self._token)
        except ValueError:  # as in ``using``
            pass


def described(description: str) -> "tuple[Run, tuple[Any, ...]]":
    """Returns the run and the starts that a value of ``VARIABLE`` describes."""
    token, rerun, trust, scope, values = description.split(".")
    run = Run(token, scope, rerun=rerun == "1")
    if values:
        run.adopt(values)
    return run, () if trust == "own" else (ProcessStart(is_doubtful=trust != "background"),)


def enter_process(description: str) -> None:
    """Makes this process work for the run that started it, or for none."""
    run, starts = described(description) if description else (None, ())
    inherited[:] = [run] if run else []
    enter(run, starts)
    if IS_COMMAND and _known is None:
        _of_process.run, _of_process.starts = run, starts


def after_fork() -> None:
    """Resets a forked child. Another thread may have held the lock, and the child may be any kind of worker."""
    lock._at_fork_reinit()  # type: ignore[attr-defined]
    if IS_COMMAND or "multiprocessing" in str(sys._getframe(1).f_globals.get("__package__")):
        before_fork[0] = ""
    elif (run := current()) is not None:
        before_fork[0] = f"{run.token}?"
    enter_process("")


def of_message(token: "str | None", rerun: "str | None", after: "str | None" = None) -> "Run | None":
    """Returns the run that a request's ``DHP-Run``, ``DHP-Rerun`` and ``DHP-After`` headers describe."""
    global _known, _by_id
    for prepare in at_request:
        prepare()
    if (
        type(token) is not str
        or len(token) > 128
        or not (token.isascii() and token.isalnum())
        or is_foreign(token)
    ):
        return None
    from weakref import WeakValueDictionary

    with lock:
        if is_first := _known is None:
            _by_id, _known = WeakValueDictionary(), WeakValueDictionary()
        run: Run | None = _known.get(token)
        if run is None:
            run = _known[token] = Run(token)
            if (previous := _known.get(after)) not in (None, run):
                run.previous, previous.previous = previous, None
            _recent[:] = [*_recent[1 - RECENT_MAX :], run]
            if len(_with_news) > len(_known):
                with_news()  # it drops the runs that are gone
    if is_first:
        _of_process.run, _of_process.starts = None, ()
        with Harmless("the calls of this process may not be protected"):
            for prepare in at_first_message:
                prepare()
    if rerun == "1":
        run.rerun = True
    if run.databases is not None:  # the sidecar forgets between turns what their servers have told
        run.databases.opened = {}
    for announce in at_message:
        with Harmless("earlier turns may not be restored"):
            announce(run)
    return run
