"""The selection of the tasks that ListTasks shows to a caller.

The store scopes a list by principal. Tasks stored as ``anonymous`` may still belong to different credentials, so
they are filtered one by one: against the journal, and against the agent's own list for the caller.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace

from bridge.a2a.auth.access import Answer, CallerRelation, TaskAccess, caller_relation
from bridge.a2a.protocol.params import PAGE_SIZE_MAX
from sidecar.ports import TaskCatalog
from sidecar.records import Caller, ListQuery, TaskView, ViewPage
from sidecar.runtime.agent_state.inquiries import PAGES_MAX, Question, Reply, in_tenant
from sidecar.runtime.concurrency import KeyedLock
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.requests.access import ANONYMOUS, AccessControl
from sidecar.runtime.requests.reads import LISTED_AT_ONCE, LISTED_AT_ONCE_BYTES

COUNTED_MAX = 2000
"""Once a page is full, no more tasks than this are examined for ``totalSize``."""

FOLD_AGE_S = 2.0


class TaskLister:
    """Selects one page for one request.

    Args:
        access: decides about single tasks.
        headers: the request's headers, with its credentials.
    """

    def __init__(
        self, store: TaskCatalog, credentials: ClientCredentials, access: AccessControl, caller: Caller,
        headers: Mapping[str, str],
    ) -> None:  # fmt: skip
        self._store = store
        self._access, self._caller, self._headers = access, caller, headers
        self._credentials = credentials.credentials_of(headers)
        self._lists: dict[tuple[str, bool], Reply] = {}
        self._one_at_a_time = KeyedLock()
        self._concurrency = asyncio.Semaphore(LISTED_AT_ONCE)

    async def page(self, query: ListQuery) -> ViewPage:
        """Returns the page's tasks, the number of matches and the next page's cursor.

        Raises:
            RpcError: the agent refuses the caller.
        """
        store, caller = self._store, self._caller
        if not self._access.agent_decides:
            own = await store.list_tasks(query, caller, LISTED_AT_ONCE_BYTES)
            if caller.principal != ANONYMOUS:
                return _merge_page(query, own, await self._scan(query, self._is_creator))
            if await self._access.has_closed_groups():
                return _merge_page(query, ([], 0, None), await self._scan(query, _always))
            return own
        wide = replace(query, page_size=PAGE_SIZE_MAX)
        views, total, more = await store.list_tasks(wide, caller, LISTED_AT_ONCE_BYTES)
        closed = await self._access.has_closed_groups()
        public = all(await self._each(views, self._is_public))
        if not public or (self._credentials.exact and views):
            await self._check_caller()
        if (
            public
            and not (closed and more)
            and (views or not total)
            and all(await self._each(views, self._is_shown))
        ):
            # No sign that the agent separates its callers: the store's count will do.
            return _merge_page(query, (views, total, more), [])
        return _merge_page(query, ([], 0, None), await self._scan(query, self._is_shown))

    async def _scan(self, query: ListQuery, shown: Callable[[str, TaskAccess], Awaitable[bool]]) -> list[TaskView]:
        """Returns the anonymous tasks that the caller may see, newest first, beyond the end of its page."""
        found, examined = list[TaskView](), 0
        chunk = replace(query, page_size=PAGE_SIZE_MAX, page_after=None)
        while True:
            views, _, after = await self._store.list_tasks(chunk, Caller(self._caller.tenant), 0)
            found += [view for view, seen in zip(views, await self._each(views, shown), strict=True) if seen]
            examined += len(views)
            enough = self._caller.principal != ANONYMOUS or len(_after(found, query)) > query.page_size
            if after is None or (examined >= COUNTED_MAX and enough):
                return found
            chunk = replace(chunk, page_after=after)

    async def _each(
        self, views: Sequence[TaskView], test: Callable[[str, TaskAccess], Awaitable[bool]]
    ) -> list[bool]:
        async def one(task: str) -> bool:
            async with self._concurrency:
                creator = await self._access.owners.creator(task, exists=True)
                return creator is not None and not self._access.is_closed(creator) and await test(task, creator)

        return await asyncio.gather(*(one(view.task_id) for view in views))

    async def _is_creator(self, task: str, creator: TaskAccess) -> bool:
        return not creator.anonymous and self._access.is_creator(await self._current(task, creator), self._headers)

    async def _is_public(self, task: str, creator: TaskAccess) -> bool:
        return self._access.is_free(creator if creator.public else await self._current(task, creator))

    async def _is_shown(self, task: str, creator: TaskAccess) -> bool:
        if caller_relation(creator, self._credentials) is CallerRelation.OWNER:
            return True
        access = await self._current(task, creator)
        relation = caller_relation(access, self._credentials)
        if relation.is_recognised and not (access.anonymous and relation is CallerRelation.UNRESTRICTED):
            return True
        own = await self._agents_list(access, self._headers)
        if own.answer is Answer.SILENT:
            return relation.is_recognised
        listed = access.agent_task in own.tasks
        if (
            own.answer is not Answer.FOUND
            or relation is CallerRelation.SAME_SUBJECT
            or (listed and access.reusable_id)
        ):
            return await self._access.admits(task, creator, self._headers)
        # An agent may hide an anonymous caller's tasks from a known one.
        return listed or (
            relation.is_recognised and access.agent_task not in (await self._agents_list(access, {})).tasks
        )

    async def _current(self, task: str, creator: TaskAccess) -> TaskAccess:
        return await self._access.owners.current(task, creator, FOLD_AGE_S)

    async def _check_caller(self) -> None:
        """Raises the agent's refusal if it would list nothing for this caller."""
        question = Question(
            "ListTasks", in_tenant(self._caller.tenant, pageSize=1, historyLength=0), self._headers
        )
        reply = await self._access.query_agent(question, TaskAccess(), known=True)
        reply.raise_if_refused()
        if reply.answer is Answer.MISSING:  # the agent has no ListTasks
            await self._access.check_credentials(self._caller.tenant, self._headers)

    async def _agents_list(self, access: TaskAccess, headers: Mapping[str, str]) -> Reply:
        """Returns the list of the agent that has a task's run. Each agent is asked once."""
        key = (access.endpoint, headers is self._headers)
        async with self._one_at_a_time(access.endpoint):
            if key not in self._lists:
                params = in_tenant(self._caller.tenant, pageSize=PAGE_SIZE_MAX, historyLength=0)
                self._lists[key] = await self._access.query_agent(
                    Question("ListTasks", params, headers, PAGES_MAX), access
                )
        return self._lists[key]


async def _always(_task: str, _creator: TaskAccess) -> bool:
    return True


def page_cost(page: ViewPage) -> int:
    """Estimates the memory for a page's rows and for the Tasks parsed from them."""
    return 2 * sum(len(view.finished or b"") for view in page[0])


def _merge_page(query: ListQuery, page: ViewPage, others: Sequence[TaskView]) -> ViewPage:
    """Adds tasks to a page of the store, and cuts it to the query's size."""
    views, total, more = page
    views = sorted([*views, *_after(others, query)], key=_position, reverse=True)
    shown = views[: query.page_size]
    return shown, total + len(others), _position(shown[-1]) if more or len(views) > len(shown) else None


def _after(views: Sequence[TaskView], query: ListQuery) -> list[TaskView]:
    return [view for view in views if query.page_after is None or _position(view) < query.page_after]


def _position(view: TaskView) -> tuple[int, str]:
    return view.status_at, view.task_id
