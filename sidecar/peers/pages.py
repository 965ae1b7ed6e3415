"""Merging of task listings from several stores, none of which holds every task.

A task appears in the listing of each of its voters, which may lag one another. The newest view of each task wins.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from bridge.placement import chosen
from bridge.states import FINAL
from sidecar.peers.shapes import Page
from sidecar.records import KeyRow, ListQuery, TaskView

_OVER = frozenset(map(str, FINAL))


def merged(pages: Sequence[Page], query: ListQuery) -> tuple[Page, bool]:
    """Merges the pages that several stores returned for the same query.

    Returns:
        The page, and whether its total is exact, which it is only if the page holds every match.
    """
    newest: dict[str, TaskView] = {}
    for views, _, _ in pages:
        for view in views:
            newest[view.task_id] = newer(newest.get(view.task_id), view) or view
    all_views = sorted(newest.values(), key=lambda view: (view.status_at, view.task_id), reverse=True)
    page = all_views[: query.page_size]
    more = len(all_views) > len(page) or any(after is not None for _, _, after in pages)
    total = max([len(all_views), *(total for _, total, _ in pages)])
    cursor = (page[-1].status_at, page[-1].task_id) if more and page else None
    return (page, total, cursor), not more and query.page_after is None


def merged_keys(rows: Iterable[Sequence[KeyRow]]) -> list[KeyRow]:
    """Merges the dispatches under one message key, oldest first. A row marked as answered wins."""
    known: dict[int, KeyRow] = {}
    for row in (row for some in rows for row in some):
        if row.generation not in known or row.answered:
            known[row.generation] = row
    return [known[generation] for generation in sorted(known)]


def counts(task: str, members: Sequence[str], at: Collection[str], voter: str) -> bool:
    """Returns whether ``voter`` counts this task: it must be the first of the task's voters that is in ``at``."""
    return next((each for each in chosen(task, members) if each in at), "") == voter


def settled(view: TaskView) -> bool:
    """Returns whether a view holds a state that the client has seen or will see, not just the dispatch."""
    return view.listed or view.state in _OVER


def newer(one: TaskView | None, other: TaskView | None) -> TaskView | None:
    """Returns the more advanced of two views of a task."""
    if one is None or other is None:
        return one or other
    return other if _age(one) < _age(other) else one


def _age(view: TaskView) -> tuple[bool, bool, int, bool]:
    return view.state in _OVER, view.listed, view.status_at, view.finished is not None
