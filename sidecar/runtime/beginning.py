"""How a journal is begun: its first entries under the first fence that nobody else was promised.

The failure it prevents: a message that nobody can dispatch any more, because whoever was promised its task died
before it had written anything.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from bridge.envelope import Intent
from bridge.handoff import Handoff
from bridge.journal import Draft, Fence, Kind, chain, genesis
from bridge.jsontext import write
from bridge.push import Outbox, named
from bridge.quorum import Append, Refusal, Refused
from sidecar.records import Json, KeyRow, TaskView
from sidecar.runtime.node import Node

CLAIM_TRIES = 4


def dispatched_body(node: Node, task: str, intent: Intent, handoff: str, key: Json) -> Json:
    """What a ``dispatched`` entry says, whatever has led to it.

    Args:
        node: what this sidecar holds in common.
        task: the public task id.
        intent: what is wanted.
        handoff: its hash.
        key: of the message, with its generation.
    """
    return {
        "task": task,
        "handoff": handoff,
        "key": key,
        "intent": intent,
        **node.store.names(task),
        "protocol": "1.0",
        "group": node.group,
        "context": None,
        "extensions": [],
        "accepted": {
            "host": node.store.voter_id,
            "boot": node.clock.boot,
            "ms": int(node.clock.monotonic() * 1000),
        },
    }


def new_run(node: Node) -> Draft:
    """The ``bound`` of a run that this sidecar's agent is about to be asked for."""
    return Draft(Kind.BOUND, write({"endpoint": node.endpoint, "task": "", "context": "", "fresh": True}))


def first_entries(
    node: Node, body: Json, receiver: Json | None, *, ready: bool, given_up: bool, to: str = ""
) -> list[Draft]:
    """What a journal begins with, in one commit.

    Args:
        node: what this sidecar holds in common.
        body: of the ``dispatched`` entry.
        receiver: who is to be told of the task's events.
        ready: its first run begins here.
        given_up: another sidecar is to have it.
        to: which one should, "" if any.
    """
    drafts = [
        Draft(Kind.DISPATCHED, write(body)),
        Draft(Kind.CLAIMED, write({"owner": node.name, "attempt": 0, "reason": "accepted"})),
    ]
    if receiver is not None:
        drafts.append(Outbox().draft(len(drafts) + 1, named(receiver, body["task"])))
    if ready:
        drafts.append(new_run(node))
    elif given_up:
        why = {"reason": "context", "to": to} if to else {"reason": "no_agent_here"}
        drafts.append(Draft(Kind.ORPHANED, write({**why, "by": node.name})))
    return drafts


async def begin(
    node: Node,
    task: str,
    drafts: Sequence[Draft],
    view_of: Callable[[Handoff], TaskView],
    keys: Sequence[KeyRow] = (),
) -> Handoff | None:
    """Write a journal's first entries; None if it has been begun, or is promised to somebody at this moment.

    Raises:
        StoreError: nothing was written, or nobody knows.
    """
    start, n = genesis(task), 1
    for _ in range(CLAIM_TRIES):
        fence = Fence(n, node.session)
        entries = chain(start, fence, node.clock.wall_ms(), drafts)
        handoff = Handoff.absent(task)
        for entry in entries:
            handoff.apply(entry, trusted=True)
        append = Append(task, fence, start.seq, start.hash, entries, 0)
        answer = await node.store.voter.dispatch(append, view_of(handoff), keys)
        if not isinstance(answer, Refused):
            return handoff
        promised = answer.promised.n
        if answer.reason is not Refusal.FENCED or answer.tip.seq or promised < n:
            return None
        n = promised + 1
    return None
