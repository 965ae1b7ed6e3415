"""Ownership of the agent's contexts, where the sidecar authenticates callers.

The agent then sees one client, and would let any caller continue any conversation. The first caller to use a
context therefore reserves it, with a row among the message keys. Another caller who names it gets a context of its
own at the agent, under an id that clients never see.
"""

from __future__ import annotations

from bridge.lifecycle.envelope import MessageKey, key_hash, task_id
from sidecar.base.ports import TaskCatalog
from sidecar.base.records import Caller, KeyRow
from sidecar.runtime.agent_state.task_ids import generation_at


def reservation(caller: Caller, agent_context: str, task: str) -> KeyRow:
    """Returns the row that reserves a context for the caller whose task runs in it."""
    return KeyRow(_key(caller, agent_context), 0, task, _holder(caller), True)


async def is_foreign(store: TaskCatalog, caller: Caller, agent_context: str) -> bool:
    """Returns whether another caller has reserved a context."""
    return any(row.intent != _holder(caller) for row in await store.keys(_key(caller, agent_context)))


async def usable_context(store: TaskCatalog, caller: Caller, context: str) -> str:
    """Returns the agent's id for a context that the caller names: the same, unless another caller has it."""
    while await is_foreign(store, caller, context):
        context = private_id(caller, context)
    return context


def private_id(caller: Caller, name: str) -> str:
    """Returns the caller's own substitute for a context or task id."""
    return task_id(MessageKey(caller.tenant, caller.principal, name, ""), 0)


def reply_row(caller: Caller, context: str, task: str, at_ms: int) -> KeyRow:
    """Returns the row that ties a turn to its context if it ends in a Message, and so is in no list."""
    return KeyRow(reply_key(caller, context), generation_at(at_ms, task), task, "", True)


def reply_key(caller: Caller, context: str) -> str:
    """Returns the key of a context's ``reply_row``. No caller has its principal."""
    return key_hash(MessageKey(caller.tenant, f"files of {caller.principal}", None, context))


def _key(caller: Caller, context: str) -> str:
    return key_hash(MessageKey(caller.tenant, "context", None, context))  # no caller has this principal


def _holder(caller: Caller) -> str:
    return key_hash(MessageKey(caller.tenant, caller.principal, None, ""))
