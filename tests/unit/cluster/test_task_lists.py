"""Merged task lists hold each task once, in its newest version, with no gaps between pages."""

from __future__ import annotations

from dataclasses import replace

from bridge.consensus.placement import choose_voters
from sidecar.base.records import ListQuery, TaskView
from sidecar.cluster.reads.routing import merge_pages, newer_view

VOTERS = ("v1", "v2", "v3", "v4", "v5")


def view(task: str, at: int, state: str = "running", *, listed: bool = True) -> TaskView:
    return TaskView(task, "", "anonymous", "c", state, "", at, listed)


def query(size: int, after: tuple[int, str] | None = None) -> ListQuery:
    return ListQuery(None, None, None, size, after)


def test_of_several_rows_of_a_task_the_newest_counts() -> None:
    late, done = view("t", 5), view("t", 7, "completed")
    for pages in ([([late], 1, None), ([done], 1, None)], [([done], 1, None), ([late], 1, None)]):
        assert merge_pages(pages, query(10)) == (([done], 1, None), True)
    back = replace(done, status_at=3)  # an agent's clock may go back; an end does not
    assert newer_view(late, back) is back
    assert newer_view(None, None) is None
    assert newer_view(late, None) is late


def test_pages_hold_everything_once_and_in_order() -> None:
    tasks = {f"t{number:02}": view(f"t{number:02}", number // 2) for number in range(20)}
    files = {each: sorted(name for name in tasks if each in choose_voters(name, VOTERS)) for each in VOTERS}
    seen: list[str] = []
    after: tuple[int, str] | None = None
    while True:
        asked = query(3, after)
        pages = []
        for names in files.values():
            rows = sorted(
                (tasks[name] for name in names), key=lambda row: (row.status_at, row.task_id), reverse=True
            )
            rows = [row for row in rows if after is None or (row.status_at, row.task_id) < after]
            more = (rows[2].status_at, rows[2].task_id) if len(rows) > 3 else None
            pages.append((rows[:3], len(names), more))
        (page, total, after), whole = merge_pages(pages, asked)
        assert not whole
        assert total >= max(len(names) for names in files.values())
        seen += [row.task_id for row in page]
        if after is None:
            break
    assert seen == sorted(tasks, key=lambda name: (tasks[name].status_at, name), reverse=True)
