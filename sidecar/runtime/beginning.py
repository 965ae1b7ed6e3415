"""Creation of a journal: its first entries and its first fence.

A sidecar can die after it was promised a fence and before it wrote anything. ``begin`` then retries with a higher
fence, so that the message can still be dispatched.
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
    """Returns the body of a ``dispatched`` entry, for a new message or an adopted task.

    Args:
        node: the sidecar's shared state.
        task: the public task id.
        intent: the requested work.
        handoff: the hash of the intent.
        key: the message key, with its generation.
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
    """Returns the ``bound`` entry for a new run at the local agent."""
    return Draft(Kind.BOUND, write({"endpoint": node.endpoint, "task": "", "context": "", "fresh": True}))


def first_entries(
    node: Node, body: Json, receiver: Json | None, *, ready: bool, given_up: bool, to: str = ""
) -> list[Draft]:
    """Returns the entries of a journal's first commit.

    Args:
        node: the sidecar's shared state.
        body: the body of the ``dispatched`` entry.
        receiver: the webhook that came with the message, if any.
        ready: the first run starts on this sidecar.
        given_up: the task is orphaned at once, for another sidecar to claim.
        to: the name of the preferred sidecar, or "" for any.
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
    """Writes a journal's first entries. Returns None if the journal exists or another session is creating it.

    Raises:
        StoreError: the write failed, or its outcome is unknown.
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
