"""The selection of the tasks that ListTasks shows to a caller.

The store scopes a list by principal. Tasks stored as ``anonymous`` may still belong to different credentials, so
they are filtered one by one: against the journal, and against the agent's own list for the caller. A list gives
away task ids, so a group's tasks are listed only if its agent would answer that caller's ListTasks too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from bridge.a2a.auth.access import Answer, CallerRelation, TaskAccess, caller_relation
from bridge.a2a.protocol.faults import A2AFault
from bridge.a2a.protocol.params import PAGE_SIZE_MAX
from sidecar.base.errors import AgentUnavailable, StoreError
from sidecar.base.records import Caller, ListQuery, TaskView, ViewPage
from sidecar.runtime.agent_state.cards import listing_key
from sidecar.runtime.agent_state.inquiries import PAGES_MAX, Question, Reply, in_tenant
from sidecar.runtime.concurrency import KeyedLock
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.requests.access import ANONYMOUS, AccessControl
from sidecar.runtime.requests.reads import LISTED_AT_ONCE, LISTED_AT_ONCE_BYTES, RequestStore

COUNTED_MAX = 2000
"""Once a page is full, no more tasks than this are examined for ``totalSize``."""

FOLD_AGE_S = 2.0


def _key_of_note(group: str, *, has_credentials: bool) -> str:
    return listing_key(group, "with credentials" if has_credentials else "anonymously")


async def note_listed(store: RequestStore, group: str, *, has_credentials: bool) -> None:
    """Notes that a group's agent has answered a client's own ListTasks, for when it is down."""
    name = _key_of_note(group, has_credentials=has_credentials)
    with suppress(StoreError):
        if await store.get_value(name) != Answer.FOUND:
            await store.put_value(name, Answer.FOUND.value)


class TaskLister:
    """Selects one page for one request.

    Args:
        group: this sidecar's. If its agent lists nothing for the caller, the request fails.
        access: decides about single tasks.
        headers: the request's headers, with its credentials.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, group: str, store: RequestStore, credentials: ClientCredentials,
        access: AccessControl, caller: Caller, headers: Mapping[str, str],
    ) -> None:  # fmt: skip
        self._env, self._group, self._store = env, group, store
        self._answers: dict[tuple[str, bool], Reply] = {}
        self._access, self._caller, self._headers = access, caller, headers
        self._credentials = credentials.credentials_of(headers)
        self._lists: dict[tuple[str, bool], Reply] = {}
        self._one_at_a_time = KeyedLock()
        self._concurrency = asyncio.Semaphore(LISTED_AT_ONCE)

    async def page(self, query: ListQuery) -> ViewPage:
        """Returns the page's tasks, the number of matches and the next page's cursor.

        Raises:
            RpcError: the agent refuses the caller.
            A2AFault, AgentUnavailable: the agent lists no tasks, or may not.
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
        if views:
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
        if not await self._is_listing(creator.group, self._headers):
            return False
        if caller_relation(creator, self._credentials) is CallerRelation.OWNER:
            return True
        access = await self._current(task, creator)
        relation = caller_relation(access, self._credentials)
        if relation.is_recognised and not (access.anonymous and relation is CallerRelation.UNRESTRICTED):
            return True
        own = await self._agents_list(access, self._headers)
        # This caller has credentials, and may get the task of an anonymous one only as an anonymous one would.
        is_open = relation.is_recognised and await self._is_listing(creator.group, {})
        if own.answer is Answer.SILENT:
            return is_open
        listed = access.agent_task in own.tasks
        if (
            own.answer is not Answer.FOUND
            or relation is CallerRelation.SAME_SUBJECT
            or (listed and access.reusable_id)
        ):
            return await self._access.admits(task, creator, self._headers)
        # An agent may hide an anonymous caller's tasks from a known one.
        return listed or (is_open and access.agent_task not in (await self._agents_list(access, {})).tasks)

    async def _current(self, task: str, creator: TaskAccess) -> TaskAccess:
        return await self._access.owners.current(task, creator, FOLD_AGE_S)

    async def _check_caller(self) -> None:
        """Raises the reason why this sidecar's agent lists nothing for the caller, if there is one."""
        reply = await self._answer(self._group, self._headers)
        reply.raise_if_refused()
        if reply.answer is Answer.MISSING:
            await self._access.check_credentials(self._caller.tenant, self._headers)
            raise A2AFault("UnsupportedOperation", "The agent does not list tasks; ask for a task by its id.")
        if reply.answer is Answer.SILENT:
            raise AgentUnavailable("the agent cannot be asked whether it lists tasks for this caller")

    async def _is_listing(self, group: str, headers: Mapping[str, str]) -> bool:
        return (await self._answer(group or self._group, headers)).answer is Answer.FOUND

    async def _answer(self, group: str, headers: Mapping[str, str]) -> Reply:
        """Returns how a group's agent answers a ListTasks with these headers. Each is asked once."""
        key = (group, bool(headers and self._credentials.exact))
        async with self._one_at_a_time(listing_key(group)):
            if key not in self._answers:
                self._answers[key] = await self._ask(group, headers, has_credentials=key[1])
        return self._answers[key]

    async def _ask(self, group: str, headers: Mapping[str, str], *, has_credentials: bool) -> Reply:
        """Asks a group's agent, and notes its answer. While it is silent, the last noted answer stands."""
        name = _key_of_note(group, has_credentials=has_credentials)
        noted = await self._store.get_value(name)
        question = Question("ListTasks", in_tenant(self._caller.tenant, pageSize=1, historyLength=0), headers)
        reply = await self._access.query_agent(question, TaskAccess(group=group), known=noted == Answer.FOUND)
        if reply.answer is Answer.SILENT:
            is_old = not (noted or self._env.config.peer_urls or await self._store.get_value(listing_key(group)))
            return Reply(Answer.FOUND) if is_old or noted == Answer.FOUND else reply
        # A refusal of one caller's credentials says nothing about another's.
        if reply.answer != noted and not (has_credentials and reply.answer is Answer.REFUSED):
            with suppress(StoreError):
                await self._store.put_value(name, reply.answer.value)
        return reply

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
