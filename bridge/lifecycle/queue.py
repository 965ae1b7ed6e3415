"""The durable queue: the entries that put a task into it, and the order in which sidecars take tasks out.

A task is queued by a second ``orphaned`` entry, whose body holds its ``Place``. It then has no owner, sweeps skip
it, and the store indexes it by that place. Any claim takes it out again. Older releases replicate these entries
like any other, but refuse to fold them, so they never run or show a queued task.

Tasks wait in *lanes*, one for each caller and depth in a tree. Each is served in order, and they take turns.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from hashlib import sha256
from itertools import chain, groupby, zip_longest
from typing import Final, NamedTuple

from bridge.entries import OrphanedBody
from bridge.journal import Draft, Kind
from bridge.jsontext import write

QUEUED: Final = "queued"
"""The reason in both ``orphaned`` entries."""

DEQUEUED: Final = "dequeued"
"""The reason of the claim that takes a task out of the queue."""

CHILDREN: Final = "children"
"""Stands for the caller of a running task's child. See ``next_tasks`` for the order of these lanes."""

PASSED_OVER_MAX: Final = 200
"""How many tasks of busy contexts a ``QueueQuery`` passes over in a lane, before it looks at other contexts."""


def label(text: str) -> str:
    """Returns a short index key for a group's name or a context id, which may be any text."""
    return sha256(text.encode(errors="surrogatepass")).hexdigest()[:24]


def lane_of(caller: str, home: str = "") -> str:
    """Returns the lane of a caller's tasks. With ``home``, that sidecar takes them for as long as it can."""
    return f"{caller}:{home and label(home)}"


def at_depth(caller: str, depth: int) -> str:
    """Returns the caller's part of a lane for tasks with that many ancestors. Deeper lanes sort later."""
    return f"~{min(depth, 9999):04}{caller}" if depth else caller


def is_of_children(lane: str) -> bool:
    """Returns whether a lane holds children of the group's own tasks."""
    return lane.partition(":")[0].endswith(CHILDREN)


class Place(NamedTuple):
    """A task's place in the queue. Times are Unix time in milliseconds.

    Attributes:
        group, context: the ``label`` of each.
        since: when it was first queued. It keeps this time when it is put back.
        not_before: when the ``Retry-After`` of a busy agent ends.
    """

    group: str
    lane: str
    context: str
    since: int
    not_before: int = 0

    @property
    def caller(self) -> str:
        """The caller's part of the lane."""
        return self.lane.partition(":")[0]

    def again(self, home: str, not_before: int) -> Place:
        """Returns the place of a task that is put back, with a new home if one is given."""
        lane = lane_of(self.caller, home) if home else self.lane
        return self._replace(lane=lane, not_before=max(self.not_before, not_before))


def queue_entries(place: Place, by: str, *, unsent: bool = False) -> list[Draft]:
    """Returns the entries that give a task up and queue it. ``unsent`` takes back a run that no agent began."""
    released = OrphanedBody(reason=QUEUED, by=by) | ({"unsent": True} if unsent else {})
    queued = OrphanedBody(reason=QUEUED, queue=place._asdict())
    return [Draft(Kind.ORPHANED, write(released)), Draft(Kind.ORPHANED, write(queued))]


def was_turned_away(orphaned: Mapping[str, object]) -> bool:
    """Returns whether an ``orphaned`` entry takes a run back. No re-run repeats what its rate limiter did."""
    return orphaned.get("reason") == QUEUED and "unsent" in orphaned


class QueueQuery(NamedTuple):
    """A request for the first tasks of some lanes. Its cost does not depend on the lanes' lengths.

    Attributes:
        group: the group's ``label``.
        after, lanes: the next ``lanes`` lanes in alphabetical order after this one are read.
        also: further lanes to read.
        depth: the number of tasks to read of each lane.
        now_ms: tasks whose ``not_before`` is later are passed over.
        but_contexts: so are the tasks of these contexts. Behind ``PASSED_OVER_MAX`` of them, it finds the first
            task of some other contexts, which need not be the oldest.
    """

    group: str
    after: str
    lanes: int
    also: Sequence[str]
    depth: int
    now_ms: int
    but_contexts: Sequence[str] = ()


class QueuedTask(NamedTuple):
    """A row of the queue."""

    lane: str
    since: int
    task: str


class QueuePage(NamedTuple):
    """The answer to a ``QueueQuery``.

    Attributes:
        lanes: the lanes that follow its ``after``, even those whose tasks were all passed over.
        tasks: by lane, and within a lane oldest first.
    """

    lanes: Sequence[str] = ()
    tasks: Sequence[QueuedTask] = ()


class QueueSize(NamedTuple):
    """The number of a group's queued tasks, and the ``since`` of the oldest; 0 if there is none."""

    length: int = 0
    oldest: int = 0


def merge_pages(pages: Sequence[QueuePage], query: QueueQuery) -> QueuePage:
    """Merges the pages of stores that each hold a part of the queue."""
    lanes = sorted({lane for page in pages for lane in page.lanes})[: query.lanes]
    tasks = dict.fromkeys(each for page in pages for each in page.tasks if each.lane in (*lanes, *query.also))
    return QueuePage(lanes, sorted(tasks, key=lambda each: each[:2]))


def merge_sizes(sizes: Sequence[QueueSize], copies: int = 1) -> QueueSize:
    """Adds up the sizes in stores of which ``copies`` hold each task."""
    oldest = min((each.oldest for each in sizes if each.length), default=0)
    return QueueSize(-(-sum(each.length for each in sizes) // copies), oldest)


def next_tasks(
    tasks: Iterable[QueuedTask],
    count: int,
    name: str,
    others: Collection[str],
    skipped: Collection[str] = (),
    *,
    children_first: bool = False,
) -> list[QueuedTask]:
    """Returns the tasks that a sidecar should take: one from each lane in turn.

    Within a lane a sidecar prefers its own share, so that sidecars rarely claim the same task.

    Args:
        tasks: the queued tasks of a ``QueuePage``.
        count: the sidecar's free slots.
        name: the sidecar's name.
        others: the names of the other sidecars that take tasks.
        skipped: tasks and lanes to pass over.
        children_first: children do not take turns, so that trees end before others begin.
    """
    names, foreign = sorted({name, *others}), {label(each) for each in others if each != name}
    children, turns = list[QueuedTask](), list[list[QueuedTask]]()
    for lane, rows in groupby(tasks, key=lambda each: each.lane):
        home = lane.partition(":")[2]
        if home in foreign or lane in skipped:
            continue
        usable = [each for each in rows if each.task not in skipped]
        if not home:
            usable.sort(key=lambda each: names[int(label(each.task), 16) % len(names)] != name)
        if children_first and is_of_children(lane):
            children[:0] = usable  # the deepest first
        else:
            turns.append(usable)
    return [*children, *filter(None, chain.from_iterable(zip_longest(*turns)))][:count]
