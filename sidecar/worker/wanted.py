"""Dispatching: what is wanted is hashed, and its hash is the handoff.

Whoever dispatches the same again gets the same handoff, and a claimed one is provably what was dispatched. This
file must not know who will do it. The failure it prevents: one piece of work done twice because two processes
asked for it.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from bridge.a2a.refold import OF_CLIENTS
from bridge.budget import read_budget
from bridge.envelope import Contract, Intent
from bridge.errors import BadBudget
from bridge.journal import NO_FENCE, Draft, Kind, chain
from bridge.jsontext import parse, write
from bridge.quorum import Append, Refusal, Refused
from bridge.work import Work, dispatched_work, intent_of_work
from sidecar.errors import BadInput, NotNow
from sidecar.failpoints import reach
from sidecar.worker import given
from sidecar.worker.contract import check_schema
from sidecar.worker.moment import moment, passed
from sidecar.worker.row import row_after
from sidecar.worker.store import Store, check_store


def dispatch(  # noqa: PLR0913 - each is a word about what is wanted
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
) -> str:
    """Have something done, by whichever worker claims it. What is dispatched already is not dispatched again.

    Args:
        store: where.
        task_kind: what kind of work, as your workers call it.
        inputs: JSON object.
        output_schema: JSON Schema 2020-12 that the result must satisfy.
        budget: caps over all owners: ``max_attempts`` (5 if left out), ``max_steps``, ``max_spend_usd``,
            ``max_wallclock_s``.
        deadline: a moment with its time zone; nothing is accepted afterwards.
        key: tells apart what is otherwise the same: another key is another handoff.
        parent: id of the handoff that this one is part of.
        capabilities: what its workers may use, for ``TaskContext.require_capability``: lists of resources by
            domain. Nothing is allowed that is not listed.
        approvals: classes of actions that need a person's word, for ``TaskContext.require_approval``: words of
            yours, such as ``write`` and ``destructive``. Every class does if this is left out.

    Returns:
        The handoff's id: 64 hex digits, the same for the same arguments.

    Raises:
        BadInput: an argument cannot be taken; nothing was dispatched. NotNow: it was done, and was purged or
            erased since. StoreError: see it.
    """
    check_store(store)
    if given.name("task_kind", task_kind).startswith(OF_CLIENTS):
        raise BadInput(f"task_kind: {task_kind!r} is what clients send to agents", "name it otherwise")
    contract = Contract(output_schema=_schema(output_schema), budget=_caps(budget), deadline=moment(deadline))
    if capabilities is not None:
        contract["capabilities"] = _capabilities(capabilities)
    if approvals is not None:
        contract["approvals"] = given.names("approvals", approvals)
    intent = intent_of_work(
        task_kind,
        _inputs(inputs),
        contract,
        parent=None if parent is None else given.identity(parent),
        key=None if key is None else given.name("key", key),
    )
    return dispatched(store, intent)


def dispatched(store: Store, intent: Intent, receipts: Sequence[Mapping[str, Any]] = ()) -> str:
    """Begin what is wanted, unless that was begun before; its id. Errors as ``dispatch``."""
    body, deadline = dispatched_work(intent, receipts), intent["contract"]["deadline"]
    handoff: str = body["handoff"]
    task = body["task"]
    hold = store.held(task)
    if hold is not None and not hold.over and hold.work.handoff.terminal is None:
        return handoff  # what has ended may have been purged since
    if passed(deadline) and not store.voter.read(task):
        raise BadInput(f"deadline: {deadline} has passed", "nothing could be accepted any more")
    work = Work(task)
    start, now_ms = work.handoff.tip, time.time_ns() // 1_000_000
    entries = chain(start, NO_FENCE, now_ms, [Draft(Kind.DISPATCHED, write(body))])
    reach("accept.before_commit")
    append = Append(task, NO_FENCE, 0, start.hash, entries, 0)
    answer = store.voter.dispatch(append, row_after(work.handoff, entries))
    if not isinstance(answer, Refused):
        work.apply(entries[0], body, trusted=True)
        store.remember(work)
    elif answer.reason is Refusal.PURGED:
        raise NotNow(
            f"handoff {handoff[:12]} was done, and purged or erased since",
            "give another key= to have it done again",
        )
    return handoff


def _schema(schema: Mapping[str, Any] | bool | None) -> Any:
    if schema is None:
        return None
    whole = schema if isinstance(schema, bool) else given.mapping("output_schema", schema)
    plain = parse(given.json("output_schema", whole))
    check_schema(plain)
    return plain


def _capabilities(capabilities: object) -> Any:
    listed = given.mapping("capabilities", capabilities).items()
    return {
        given.name("capabilities", domain): given.names(f"capabilities: {domain}", of) for domain, of in listed
    }


def _inputs(inputs: object) -> Any:
    return parse(given.json("inputs", {} if inputs is None else given.mapping("inputs", inputs)))


def _caps(budget: object) -> Any:
    caps = {} if budget is None else given.mapping("budget", budget)
    try:
        read_budget(caps)
    except BadBudget as error:
        raise BadInput(f"budget: {error}") from None
    return parse(given.json("budget", caps))
