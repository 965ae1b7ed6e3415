"""Claims: starting a new journal, and taking an existing one under a higher fence.

A sidecar can die after it was promised a fence and before it wrote anything. ``begin_journal`` then retries with a
higher fence, so that the message can still be dispatched.

``claim`` obtains a higher fence, catches up to the granted tip, and commits the claim. If the journal has advanced
since it was read, a binding decided on the old state is not written.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import NamedTuple

from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.calls.stored.ledger import FORMAT
from bridge.consensus.quorum import Append, Claim, Granted, Refusal, Refused
from bridge.entries import PushBody, claimed_draft
from bridge.journal import Draft, Entry, Fence, Kind, chain, genesis
from bridge.jsontext import write
from bridge.lifecycle.envelope import Intent
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.push import Outbox, with_default_id
from bridge.lifecycle.work import is_worker_journal
from sidecar.base.failpoints import reach
from sidecar.base.ports import JournalStore
from sidecar.base.records import Json, KeyRow, TaskView
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.views import ViewBuilder
from sidecar.runtime.sessions import OwnLease

CLAIM_TRIES = 4


class LoadedHandoff(NamedTuple):
    """A handoff and the complete journal that it was folded from.

    Attributes:
        binding: the ``bound`` entry of a planned new run. It is committed with the claim, unless the journal has
            advanced in the meantime.
    """

    handoff: Handoff
    entries: list[Entry]
    binding: Draft | None = None


class ClaimedHandoff(NamedTuple):
    """A committed claim and the state that its owner needs. ``bound`` is true if the binding was committed too."""

    handoff: Handoff
    entries: list[Entry]
    shown: ShownOutput
    viewer: ViewBuilder
    bound: bool


def shown_in(entries: Sequence[Entry]) -> ShownOutput:
    """Returns the output that a journal's clients have seen. A worker's journal has none."""
    return ShownOutput() if is_worker_journal(entries) else ShownOutput.fold(entries)


class Claimer:
    """Creates and claims journals for this session."""

    def __init__(self, env: Environment, lease: OwnLease, agent: LocalAgent, store: JournalStore) -> None:
        self._env, self._lease, self._agent, self._store = env, lease, agent, store

    def dispatched_body(self, task: str, intent: Intent, handoff: str, key: Json) -> Json:
        """Returns the body of a ``dispatched`` entry.

        ``handoff`` is the hash of the intent, and ``key`` is the message key with its generation.
        """
        return {
            "task": task,
            "handoff": handoff,
            "key": key,
            "intent": intent,
            "protocol": "1.0",
            "group": self._lease.group,
            "context": None,
            "extensions": [],
            **self.acceptance_fields(task),
        }

    def acceptance_fields(self, task: str) -> Json:
        """Returns the fields of a ``dispatched`` entry that depend on the sidecar that writes it."""
        return {
            **self._store.names(task),
            "accepted": {
                "host": self._store.voter_id,
                "boot": self._env.clock.boot,
                "ms": int(self._env.clock.monotonic() * 1000),
                "format": FORMAT,
            },
        }

    def new_run(self, *, is_rerun: bool = False) -> Draft:
        """Returns the ``bound`` entry for a new run at the local agent."""
        body = {"endpoint": self._agent.endpoint, "task": "", "context": "", "fresh": True}
        return Draft(Kind.BOUND, write(body | self._agent.run_members(is_rerun=is_rerun)))

    def first_entries(
        self, body: Json, receiver: PushBody | None, *, ready: bool, given_up: bool, to: str = ""
    ) -> list[Draft]:
        """Returns the entries of a journal's first commit.

        Args:
            body: the body of the ``dispatched`` entry.
            receiver: the webhook that came with the message, if any.
            ready: the first run starts on this sidecar.
            given_up: the task is orphaned at once, for another sidecar to claim.
            to: the name of the preferred sidecar, or "" for any.
        """
        drafts = [
            Draft(Kind.DISPATCHED, write(body)),
            claimed_draft(self._lease.name, 0, "accepted"),
        ]
        if receiver is not None:
            drafts.append(Outbox().draft(len(drafts) + 1, with_default_id(receiver, body["task"])))
        if ready:
            drafts.append(self.new_run())
        elif given_up:
            orphan_body: Json = {"reason": "context", "to": to} if to else {"reason": "no_agent_here"}
            drafts.append(Draft(Kind.ORPHANED, write({**orphan_body, "by": self._lease.name})))
        return drafts

    async def begin_journal(
        self,
        task: str,
        drafts: Sequence[Draft],
        view_of: Callable[[Handoff], TaskView],
        keys: Sequence[KeyRow] = (),
    ) -> LoadedHandoff | None:
        """Writes a journal's first entries. Returns None if the journal exists or another session is creating it.

        Raises:
            StoreError: the write failed, or its outcome is unknown.
        """
        start, n = genesis(task), 1
        for _ in range(CLAIM_TRIES):
            fence = Fence(n, self._lease.session)
            entries = chain(start, fence, self._env.clock.wall_ms(), drafts)
            handoff = Handoff.absent(task)
            for entry in entries:
                handoff.apply(entry, trusted=True)
            append = Append(task, fence, start.seq, start.hash, entries, 0)
            answer = await self._store.voter.dispatch(append, view_of(handoff), keys)
            if not isinstance(answer, Refused):
                return LoadedHandoff(handoff, entries)
            promised = answer.promised.n
            if answer.reason is not Refusal.FENCED or answer.tip.seq or promised < n:
                return None
            n = promised + 1
        return None

    async def claim(self, known: LoadedHandoff, seen: Fence, reason: str) -> ClaimedHandoff | None:
        """Claims a handoff for this session. Returns None if another session has it or it was never accepted.

        Args:
            known: the journal as just read; its handoff is advanced in place.
            seen: the newest fence of an entry that this sidecar has seen (``quorum.Claim``).
            reason: the reason recorded in the ``claimed`` entry.

        Raises:
            StoreError: the claim failed, or its outcome is unknown.
        """
        task, n = known.handoff.task_id, known.handoff.fence.n + 1
        for _ in range(CLAIM_TRIES):
            fence = Fence(n, self._lease.session)
            answer = await self._store.voter.claim(Claim(task, fence, self._lease.session, seen), known.entries)
            if isinstance(answer, Granted):
                reach("claim.granted")
                adopted = await self._adopt(known, answer)
                return None if adopted is None else await self._open(adopted, fence, reason)
            if answer.reason is not Refusal.FENCED:
                return None
            n = answer.promised.n + 1
        return None

    async def _adopt(self, known: LoadedHandoff, granted: Granted) -> LoadedHandoff | None:
        """Advances the fold to exactly the granted tip. Returns None if it cannot."""
        handoff, tip = known.handoff, granted.tip
        if tip.seq > handoff.tip.seq:
            more = await self._store.voter.read(handoff.task_id, handoff.tip.seq, tip.seq - handoff.tip.seq)
            for entry in more:
                handoff.apply(entry)
            known = LoadedHandoff(handoff, [*known.entries, *more])
        return known if known.entries and (handoff.tip.seq, handoff.tip.hash) == (tip.seq, tip.hash) else None

    async def _open(self, known: LoadedHandoff, fence: Fence, reason: str) -> ClaimedHandoff | None:
        """Commits the ``claimed`` entry. The owner may act only after this commit."""
        handoff, entries, binding = known
        task, tip = handoff.task_id, handoff.tip
        worker = handoff.owner if is_worker_journal(entries) else ""  # a sidecar only settles such a journal
        drafts = [
            claimed_draft(worker or self._lease.name, handoff.attempts, reason),
            *([binding] if binding else []),
        ]
        opening = chain(tip, fence, self._env.clock.wall_ms(), drafts)
        for entry in opening:
            handoff.apply(entry, trusted=True)
        viewer = ViewBuilder.from_journal(handoff, entries, self._env.clock)
        view = viewer.current_row(handoff)
        reach("claim.before_commit")
        answer = self._store.voter.append_soon(Append(task, fence, tip.seq, tip.hash, opening, tip.seq), view)
        await asyncio.sleep(0)  # lets the append go out to the voters
        shown = shown_in(entries)  # overlaps with the disk writes
        if isinstance(await answer, Refused):
            return None
        reach("claim.after_commit")
        return ClaimedHandoff(handoff, [*entries, *opening], shown, viewer, bound=binding is not None)
