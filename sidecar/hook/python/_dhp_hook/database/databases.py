"""A run's requests about its databases. ``sidecar/recorder/proxy/kinds/transactions.py`` describes them.

The coroutines here and in ``transactions`` serve blocking drivers too: see ``loops``.
"""

from __future__ import annotations

import json
from _thread import RLock
from contextlib import suppress
from itertools import count, groupby
from operator import itemgetter

from .. import proxy, runs
from ..lazy import TYPE_CHECKING, Any, Iterator, Lazy
from ..loops import Connection
from ..patching import Refused, finish

if TYPE_CHECKING:
    from .. import functions
    from ..uses import reports

    Read = tuple[int, "tuple[Database, int] | None", Any, str]
    """``(number, None, piece, "")`` for a transaction; ``(number, place, row, text)`` for a query outside one."""
else:
    functions = Lazy("functions")
    reports = Lazy("uses.reports")

BATCH_BYTES_MAX = 1 << 20
ROW_BYTES = 100
"""About what a statement takes besides its result."""
SHOWN_MAX = 2000
numbers = count()
"""Transactions are numbered as they begin."""

_UNAVAILABLE = "a statement was not run, because dhp-sidecar does not answer"
_encode = json.JSONEncoder(ensure_ascii=False, check_circular=False).encode
_PATH = "/.dhp/database"


def report(run: runs.Run, target: str) -> None:
    """Has the sidecar journal that a run uses a database in a way that is not recorded."""
    if target not in (reported := run.addresses):
        try:
            reports.send("unrecorded", "address", target, run.token)
        except Refused:
            raise
        except OSError:  # the database must work without the sidecar
            pass
        reported.add(target)


def refusal(message: str, code: str = "sidecar_unavailable") -> Exception:
    """Returns the error for a statement that is not run."""
    return functions.CallRefused(message, code)


def _connect() -> Connection:
    with suppress(OSError):
        connection = Connection(is_async=False)
        connection.write(proxy.request(_PATH, "", "1.1"))
        if b" 200 " in finish(connection.read(b"\r\n\r\n")):
            return connection
        connection.close()
    raise refusal(_UNAVAILABLE)


class Channel:
    """A connection to the sidecar. Leaving its block without an error keeps it for the next request."""

    def __init__(self, *, is_async: bool) -> None:
        self._connection = Connection.idle(_PATH, is_async=is_async) or _connect()
        self._connection.is_async = is_async

    def __enter__(self) -> Channel:  # noqa: PYI034
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self._connection.keep(_PATH) if kind is None else self.close()

    def close(self) -> None:
        """Closes the connection."""
        self._connection.close()

    def tell(self, request: dict[str, Any]) -> None:
        """Sends a request."""
        with suppress(OSError):  # the next read finds the connection closed
            self._connection.write(_encode(request).encode(errors="replace") + b"\n")

    async def answer(self) -> dict[str, Any]:
        """Returns the next answer, or raises the sidecar's refusal."""
        try:
            answer = dict(json.loads(await self._connection.read(b"\n")))
        except (OSError, ValueError):  # it has hung up
            raise refusal(_UNAVAILABLE) from None
        if "refused" in answer:
            raise refusal(answer["refused"], answer["code"])
        return answer


class Database:
    """One database, as one run knows it.

    Attributes:
        identity: tells it from another at the same address.
        replays: earlier runs have left transactions on it.
    """

    def __init__(self, target: str, identity: str, *, replays: bool) -> None:
        self.target, self.identity, self.replays = target, identity, replays


class RunDatabases:
    """The databases of one run in this process.

    Attributes:
        opened: by their targets and the hook's own identities. One that is not recorded has None.
        writes: how many transactions the run has committed, or replayed as committed.
        aliases: by an id that a re-run cannot make again, such as its task's, the one that the rows have for it.
            It is "" where that is not known.
        ids: those that the keys of earlier runs leave out, such as the id of a context that their server has made.
        unstored: timings of this run that the rows lack, because their write was replayed; see ``timings``.
        open: the shares of open transactions that have rows for the next ``flush``.
        bypasses: the unrecorded writes that the sidecar has let pass.
    """

    def __init__(self, token: str) -> None:
        self._token, self._lock = token, RLock()
        self.opened: dict[tuple[str, str], Database | None] = {}
        self.writes = self._size = 0
        self.aliases: dict[str, str] = {}
        self.ids: set[str] = set()
        self.unstored: set[str] = set()
        self.open: dict[Any, None] = {}
        self.bypasses: set[object] = set()
        self._reads: list[Read] = []
        self._flushes = 0  # how many flushes are under way

    @classmethod
    def of(cls, run: runs.Run) -> RunDatabases:
        """Returns a run's."""
        with runs.lock:
            found = run.databases = run.databases or cls(run.token)
        return found

    def as_seen(self, result: str) -> str:
        """Returns a stored result with the run's own ids in place of their aliases."""
        for own, alias in self.aliases.copy().items():
            result = result.replace(alias, own) if alias else result
        return result

    def note_read(self, number: int, read: dict[str, Any], size: int) -> None:
        """Keeps a transaction that wrote nothing for the next ``flush``."""
        self._reads.append((number, None, read, ""))
        runs.note_news(self._token)
        self._size += size

    def note_query(self, number: int, place: tuple[Database, int], row: tuple[str, ...], shown: str) -> None:
        """Keeps a query outside a transaction. ``place`` has its database, and ``writes`` at its start."""
        self._reads.append((number, place, row, shown))
        runs.note_news(self._token)
        self._size += len(row[1]) + ROW_BYTES
        if self._size >= BATCH_BYTES_MAX:
            self.flush()

    @property
    def has_news(self) -> bool:
        """Whether the sidecar may lack some of its reads."""
        return bool(self._reads or self.open or self._flushes)

    def flush(self, *, only_if_full: bool = False) -> None:
        """Has the reads journalled, before anything that may depend on them. It blocks, but not for a commit."""
        if not self.has_news or (only_if_full and self._size < BATCH_BYTES_MAX):
            return
        with self._lock:  # another thread's call must not overtake these reads
            self._flushes += 1
            try:
                self._send_reads()
            finally:
                self._flushes -= 1

    def _send_reads(self) -> None:
        reads, self._size = self._reads[:], 0
        del self._reads[: len(reads)]
        for share in [*self.open]:
            self.open.pop(share, None)
            reads += [(share.number, None, piece, "")] if (piece := share.next_piece()) else []
        if pieces := [*_pieces(reads)]:
            send_reads(self._token, pieces)


def send_reads(token: str, pieces: list[dict[str, Any]]) -> None:
    """Has reads journalled. If the token is in doubt, the sidecar takes them only from the one run at work."""
    statements = [*{each for piece in pieces for each in piece["shown"]}]
    request = {"op": "reads", "token": token, "reads": pieces, "statements": statements}
    if (run := runs.current()) and run.token == token and run.bursts and run.bursts.add_reads(request):
        return
    # After an error they run again, and the sidecar keeps them from seeing the run's own writes.
    with suppress(RuntimeError), Channel(is_async=False) as channel:
        channel.tell(request)
        finish(channel.answer())


def _pieces(reads: list[Read]) -> Iterator[dict[str, Any]]:
    """Yields reads in the order in which they began. Queries that follow each other become one series."""
    for place, group in groupby(sorted(reads, key=itemgetter(0)), itemgetter(1)):
        _, _, items, shown = zip(*group)
        if place is None:
            yield from items
        else:
            database, after = place
            yield {
                "target": database.target, "database": database.identity, "after": after, "at": 0,
                "is_series": True, "rows": items, "shown": [each[:SHOWN_MAX] for each in shown],
            }  # fmt: skip
