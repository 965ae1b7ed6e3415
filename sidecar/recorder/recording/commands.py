"""What the commands of one run have in common: the model's orders, and what they have left on this machine."""

from __future__ import annotations

import asyncio
import logging
import os
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from bridge.calls.identity.keys import COMMANDS, Effect
from bridge.calls.stored.ledger import CallPhase, content_of
from bridge.lifecycle.coverage import NOT_SEEN, SEEN_LATE
from bridge.protection import writes_files_again
from bridge.step_kinds import StepKind, kind_of_entry
from bridge.steps.history import History
from bridge.steps.kinds.command import PROCESSES
from bridge.steps.model import Step
from bridge.steps.orders import Orders, is_quoted_in, ordered, orders_in
from bridge.steps.records import Recording
from bridge.workspace.tree import unescaped
from sidecar.base.config.recording import ANSWER_BYTES_LIMIT
from sidecar.base.util.encoding import decoded
from sidecar.host.agent_side import leftovers
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.recorder.recording.journal import CallJournal

log = logging.getLogger(__name__)

ANSWERS_KEPT = 16
"""Sub-agents work side by side, so a command may be ordered by an answer that is not the newest."""
TRACKED_MAX = 2_000
_UNREAD = "a coding agent has started a shell, and the sidecar cannot read what its model has ordered"
_UNSEEN = "the model has ordered a command that the sidecar has not seen"


class RunningCommand(Protocol):
    """A live command, for as long as it has processes."""

    def note_prompt(self, prompt: object, answer: int) -> None:
        """Notes a model call that the agent makes meanwhile, and the call whose answer it has got last."""
        ...

    async def settle(self) -> None:
        """Notes that the agent has gone on. If it has killed the command, this waits for the outcome's entry."""
        ...

    async def release(self, *, is_question: bool) -> None:
        """Ends the command's step because its turn ends. Its processes may go on."""
        ...


@dataclass(eq=False, slots=True)
class _Answer:
    recording: Recording
    so_far: Callable[[], tuple[str, bytes]] | None = None
    orders: Orders | None = None
    is_checked: bool = False
    seen: set[str] = field(default_factory=set)  # its orders that have reached the sidecar
    overdue: dict[str, int] = field(default_factory=dict)  # by order, the call that journals it as not seen


class RunCommands:
    """The commands of one run, over all of its turns.

    Attributes:
        running: those that have processes.
        shares_engine: the journal says that a coding agent has worked for this run or for another.
        agents: the steps of those that call a model, and so are part of the agent.
        model_calls, steps: how many of each the agent has asked for.
        edits, servers: see ``Orders``; of all answers that have been read.
        named: the temporary files that belong to its replayed commands. The sidecar writes those.
        rewritten: the paths outside the snapshots that this run has set back to an earlier command's state.
        has_rewritten_more: there are more of those than are known.
        may_be_bypassed: a coding agent may have started a shell that the sidecar has not recognized.
    """

    def __init__(self, side: AgentSideClient) -> None:
        self._side = side
        self.running: set[RunningCommand] = set()
        self.shares_engine = False
        self.agents: set[int] = set()
        self.model_calls = self.steps = 0
        self._unread = self._maybe_unread = 0  # the calls that journal a shell whose order is not known
        self.may_be_bypassed = self.has_rewritten_more = False
        self.edits, self.servers = set[str](), set[str]()
        self.named: set[str] = set()
        self.rewritten: set[str] = set()
        self._writes_again: bool | None = None
        self._has_lost_orders = False  # an answer was dropped unread
        self._answers: deque[_Answer] = deque(maxlen=ANSWERS_KEPT)
        self._new_answer = asyncio.Event()
        self._begun: set[str] = set()  # the texts of the model's orders that have begun
        self._tracked: dict[tuple[int, str], tuple[str, int]] = {}  # by call and stored path: the path and time
        self._news: list[tuple[int, str]] = []
        self._gone: set[tuple[int, str]] | None = None
        self._late: set[int] = set()

    # --- the model's orders -----------------------------------------------------------------------------------

    def note_answer(self, recording: Recording, so_far: Callable[[], tuple[str, bytes]] | None = None) -> None:
        """Notes a model's answer that the agent gets. If it is live, ``so_far`` returns its type and content."""
        known = next((each for each in self._answers if each.recording is recording), None)
        if known is None:
            self._has_lost_orders |= len(self._answers) == ANSWERS_KEPT and self._answers[0].orders is None
            self._answers.append(_Answer(recording, so_far))
            self._new_answer.set()
        else:
            known.so_far = so_far

    async def answer_given(self, call: int) -> None:
        """Returns when the agent gets the answer of a model call."""
        while all(each.recording.call != call for each in self._answers):
            self._new_answer.clear()
            await self._new_answer.wait()

    async def order_of(self, journal: CallJournal, arguments: Sequence[str]) -> str:
        """Returns the command that a command line carries out, if one of the newest answers has ordered it.

        Raises:
            CallRefused, StoreError: the journal cannot be read.
        """
        for answer in reversed([*self._answers]):
            orders = await self._orders(journal, answer)
            if found := ordered(arguments, [*orders.calls, *orders.blocks]):
                return found
        return ""

    async def _orders(self, journal: CallJournal, answer: _Answer) -> Orders:
        if answer.so_far is not None:
            return orders_in(*answer.so_far())
        if answer.orders is None:
            stored = await journal.read(answer.recording.outcome_at) if answer.recording.outcome_at else {}
            headers, has_body = dict(stored.get("headers", ())), "text" in stored or "base64" in stored
            content = content_of(stored) if has_body else b""
            plain = decoded(content, headers.get("content-encoding", ""), ANSWER_BYTES_LIMIT) or b""
            answer.orders = orders_in(headers.get("content-type", ""), plain)
            self.edits.update(answer.orders.edits)
            self.servers.update(answer.orders.servers)
        return answer.orders

    async def note_seen(self, journal: CallJournal, order: str) -> None:
        """Notes that an ordered command has arrived. The next model call may overtake one in the background.

        Raises:
            CallRefused, StoreError: the journal cannot be used.
        """
        for answer in reversed([*self._answers]):
            if order in (await self._orders(journal, answer)).calls:
                answer.seen.add(order)
                if call := answer.overdue.pop(order, 0):
                    journal.append({"phase": CallPhase.FAILED, "call": call, "reason": SEEN_LATE})
                return

    async def note_unordered(self, journal: CallJournal) -> None:
        """Notes a coding agent's shell that has no known order. It is housekeeping only if all orders are known.

        Raises:
            CallRefused, StoreError: the journal cannot be used.
        """
        run, self.may_be_bypassed = journal.run, True
        if run.journal is None:
            return
        orders = [await self._orders(journal, each) for each in [*self._answers]]
        if run.uses.unmetered or any(each.has_unknown for each in orders):
            self._unread = self._unread or _append_unrecorded(journal, _UNREAD)
        elif run.uses.unrecorded and not self.model_calls:  # its model may be at that address
            self._maybe_unread = self._maybe_unread or _append_unrecorded(journal, _UNREAD)
        if call := max(self._unread, self._maybe_unread):
            await journal.committed(call + 1)

    def note_model_call(self, journal: CallJournal) -> None:
        """Notes a recorded call to a model.

        Raises:
            CallRefused: the run may no longer write.
        """
        self.model_calls += 1
        if self._maybe_unread and self.model_calls == 1:
            journal.append({"phase": CallPhase.FAILED, "call": self._maybe_unread, "reason": SEEN_LATE})

    def note_begun(self, order: str) -> None:
        """Notes that an ordered command is run or replayed."""
        self._begun.add(order)

    async def note_bypassed(self, journal: CallJournal, prompt: object = None) -> None:
        """Journals the ordered commands that the sidecar has not seen.

        Those are the ones whose results are in a live prompt, or without one all: such a program is starting now.
        """
        for answer in [each for each in self._answers if not (each.is_checked or each.so_far)]:
            unseen = [each for each in (await self._orders(journal, answer)).calls if each not in self._begun]
            answer.is_checked = not unseen
            for order in unseen:
                if order not in {*answer.seen, *answer.overdue} and (
                    prompt is None or is_quoted_in(order, prompt)
                ):
                    answer.overdue[order] = call = _append_unrecorded(journal, _UNSEEN)
                    await journal.committed(call + 1)

    # --- what commands have left ------------------------------------------------------------------------------

    def track(self, call: int, root: str, left: Iterable[Sequence[Any]]) -> None:
        """Watches the paths that a command has left, to journal when the run itself removes them."""
        for path, time_ns in left if len(self._tracked) < TRACKED_MAX else ():
            self._tracked[call, path] = os.path.join(root, unescaped(path)), time_ns  # noqa: PTH118

    def note_ended(self, call: int) -> None:
        """Notes that a command's background processes have ended. It counts if the agent lives to go on."""
        self._news.append((call, PROCESSES))

    async def before_step(self, prompt: object = None) -> None:
        """Lets the outcome of a command that the agent has killed precede the agent's next step."""
        self.steps += 1
        for each in [*self.running]:
            if prompt is not None and self._answers:
                each.note_prompt(prompt, self._answers[-1].recording.call)
            await each.settle()

    async def journal_changes(self, journal: CallJournal) -> None:
        """Appends what the run no longer needs of that which its commands have left.

        Raises:
            CallRefused: the run may no longer write.
        """
        if tracked := dict(self._tracked):
            gone = await self._side.ask_or([], leftovers.undone, tracked)
            self._news += [each for each in gone if each in tracked]
        if news := [*self._news]:
            self._news.clear()
            for each in news:
                self._tracked.pop(each, None)
            journal.append({"phase": CallPhase.LEFT, "call": 0, "gone": news}, may_wait=True)

    async def end_turn(self, journal: CallJournal, *, is_question: bool) -> None:
        """Ends the steps of the commands that are still running.

        Raises:
            CallRefused: the run may no longer write.
        """
        for each in [*self.running]:
            await each.release(is_question=is_question)
        if is_question:
            await self.journal_changes(journal)

    async def writes_again(self, journal: CallJournal) -> bool:
        """Returns ``Situation.writes_again``. A coding agent writes only after its model has ordered an edit.

        Raises:
            CallRefused, StoreError: the journal cannot be read.
        """
        if self._writes_again is None:  # later, the system check may charge a command's files to the agent
            owned = journal.run.journal
            self._writes_again = owned is not None and writes_files_again(owned.handoff)
        if self.may_be_bypassed and not self._writes_again:
            orders = [await self._orders(journal, answer) for answer in [*self._answers]]
            are_known = not (self._has_lost_orders or any(order.has_unknown for order in orders))
            self._writes_again = bool(self.edits) or not (journal.run.processes.coding_directory and are_known)
        return self._writes_again

    async def notes(self, journal: CallJournal) -> tuple[Collection[tuple[int, str]], Collection[int]]:
        """Returns what earlier runs no longer needed, by call and path, and the commands with late output.

        Raises:
            CallRefused, StoreError: the journal cannot be read.
        """
        async with journal.run.loading:
            if self._gone is None:
                gone = set[tuple[int, str]]()
                async for _, body in journal.calls(CallPhase.LEFT, CallPhase.INTENT):
                    gone.update(map(tuple, body.get("gone", ())))
                    self._late.update(body.get("late", ()))
                    if "target" in body and kind_of_entry(body) is StepKind.COMMAND:  # it has been run again
                        gone = {each for each in gone if each[0] != body["call"]}
                self._gone = gone
        return self._gone, self._late


async def note_unrecorded(journal: CallJournal, use: str) -> None:
    """Commits an effect that a re-run would repeat. Only a re-run needs a review of it.

    Raises:
        CallRefused: the run may no longer write.
    """
    await journal.committed(_append_unrecorded(journal, use) + 1)


def _append_unrecorded(journal: CallJournal, use: str) -> int:
    """Appends such an effect's intent and its failure, and returns the position of the first."""
    run = journal.run
    log.info("task %s: a command may not be recorded: %s", run.task, use, extra={"task": run.task, "fence": 0})
    position = journal.next_position
    step = Step(
        COMMANDS, "RUN (not recorded)", Effect.ONCE, key := f"unrecorded:{position}", key, kind=StepKind.COMMAND
    )
    journal.append(History(run.number).intent(run.task, position, step, "", None) | {"outline": {}, "use": use})
    journal.append({"phase": CallPhase.FAILED, "call": position, "reason": NOT_SEEN, "unknown": True})
    return position
