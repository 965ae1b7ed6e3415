"""Dispatch of handoffs. A handoff's id is the hash of its intent: kind, inputs, contract, parent and key.

Dispatch is therefore idempotent, also across processes, and a worker can verify that it claimed what was
dispatched.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from datetime import datetime
from functools import lru_cache
from typing import Any

from bridge.a2a.task.journal_fold import OF_CLIENTS
from bridge.consensus.quorum import Append, Refusal, Refused
from bridge.errors import BadBudget
from bridge.journal import NO_FENCE, Draft, Kind, chain, genesis
from bridge.jsontext import parse, write
from bridge.lifecycle.budget import read_budget
from bridge.lifecycle.envelope import Contract, Intent
from bridge.lifecycle.states import State
from bridge.lifecycle.work import dispatched_work, intent_of_work
from sidecar.base.errors import BadInput, NotNow
from sidecar.base.failpoints import reach
from sidecar.worker import validation
from sidecar.worker.handoffs.contract import SCHEMA_CACHE_MAX, check_schema
from sidecar.worker.storage.journal import row_of
from sidecar.worker.storage.store import Store, check_store
from sidecar.worker.validation import has_passed, moment

DISPATCHER: ContextVar[int | None] = ContextVar("dispatcher", default=None)
"""The user for which the worker service dispatches, unless that is an operator."""


def dispatch(  # noqa: PLR0913 - each argument is part of the intent
    store: Store,
    task_kind: str,
    inputs: Mapping[str, Any] | None = None,
    output_schema: Mapping[str, Any] | bool | None = None,
    budget: Mapping[str, float] | None = None,
    *,
    deadline: datetime | str | None = None,
    key: str | None = None,
    parent: str | None = None,
    capabilities: Mapping[str, Sequence[str]] | None = None,
    approvals: Sequence[str] | None = None,
    max_stall_retries: int | None = None,  # noqa: ARG001
    created_by: str | None = None,  # noqa: ARG001
) -> str:
    """Creates a handoff for any worker to claim. Repeating a dispatch returns the existing handoff.

    Args:
        store: the store to dispatch to.
        task_kind: the kind of work; a name that your workers understand.
        inputs: a JSON object.
        output_schema: a JSON Schema 2020-12 that the result must satisfy.
        budget: caps summed over all owners: ``max_attempts`` (default 5), ``max_steps``, ``max_spend_usd``,
            ``max_wallclock_s``.
        deadline: a time with a time zone, after which nothing is accepted.
        key: distinguishes otherwise identical dispatches; a different key makes a different handoff.
        parent: the id of the parent handoff.
        capabilities: the resources that workers may use, as lists by domain, for
            ``TaskContext.require_capability``. Anything unlisted is denied.
        approvals: the action classes that need human approval, for ``TaskContext.require_approval``. You choose
            the names, such as ``write`` and ``destructive``. By default every class needs approval.
        max_stall_retries: ignored; programs written for dhp-protocol pass it.
        created_by: ignored likewise.

    Returns:
        The handoff's id: 64 hex digits, the same for the same arguments.

    Raises:
        BadInput: an argument is invalid; nothing was dispatched.
        NotNow: the same handoff has already ended and was purged or erased.
        StoreError: see its class.
    """
    check_store(store)
    if validation.name("task_kind", task_kind).startswith(OF_CLIENTS):
        raise BadInput(f"task_kind: {task_kind!r} is reserved for A2A clients' tasks", "choose another task_kind")
    contract = Contract(output_schema=_schema(output_schema), budget=_caps(budget), deadline=moment(deadline))
    if capabilities is not None:
        contract["capabilities"] = _capabilities(capabilities)
    if approvals is not None:
        contract["approvals"] = validation.names("approvals", approvals)
    intent = intent_of_work(
        task_kind,
        _inputs(inputs),
        contract,
        parent=None if parent is None else validation.identity(parent),
        key=None if key is None else validation.name("key", key),
    )
    if store.remote:
        fields = {"task_kind": task_kind, "inputs": intent["inputs"], "key": key, "parent": parent, **contract}
        return str(store.remote.call("dispatch", **fields)["handoff"])
    return dispatch_intent(store, intent)


def dispatch_intent(store: Store, intent: Intent, receipts: Sequence[Mapping[str, Any]] = ()) -> str:
    """Creates the journal for an intent unless it exists, and returns the handoff's id. Raises as ``dispatch``."""
    body, deadline = dispatched_work(intent, receipts), intent["contract"]["deadline"]
    if (uid := DISPATCHER.get()) is not None:
        body["uid"] = uid
    handoff: str = body["handoff"]
    task = body["task"]
    hold = store.owned_handoff(task)
    if hold is not None and hold.live:
        return handoff  # only while it is live: an ended handoff may have been purged
    if has_passed(deadline) and not store.voter.read(task):
        raise BadInput(f"deadline: {deadline} has passed", "give a deadline in the future")
    start, now_ms = genesis(task), validation.now_ms()
    entries = chain(start, NO_FENCE, now_ms, [Draft(Kind.DISPATCHED, write(body))])
    reach("accept.before_commit")
    append = Append(task, NO_FENCE, 0, start.hash, entries, 0)
    answer = store.voter.dispatch(append, row_of(task, State.DISPATCHED, now_ms))
    if not isinstance(answer, Refused):
        store.remember_dispatch(task, entries[0])
    elif answer.reason is Refusal.PURGED:
        raise NotNow(
            f"handoff {handoff[:12]} has already finished and was purged or erased",
            "give another key= to run it again",
        )
    return handoff


def _schema(schema: Mapping[str, Any] | bool | None) -> Any:
    if schema is None:
        return None
    whole = schema if isinstance(schema, bool) else validation.mapping("output_schema", schema)
    return _checked_schema(validation.json("output_schema", whole))


@lru_cache(SCHEMA_CACHE_MAX)
def _checked_schema(text: bytes) -> Any:
    """Most dispatches of a program repeat its schemas. The result is shared, so it must not be changed."""
    plain = parse(text)
    check_schema(plain)
    return plain


def _capabilities(capabilities: object) -> Any:
    listed = validation.mapping("capabilities", capabilities).items()
    return {
        validation.name("capabilities", domain): validation.names(f"capabilities: {domain}", members)
        for domain, members in listed
    }


def _inputs(inputs: object) -> Any:
    return parse(validation.json("inputs", {} if inputs is None else validation.mapping("inputs", inputs)))


def _caps(budget: object) -> Any:
    caps = {} if budget is None else validation.mapping("budget", budget)
    try:
        read_budget(caps)
    except BadBudget as error:
        raise BadInput(f"budget: {error}") from None
    return {**caps}
