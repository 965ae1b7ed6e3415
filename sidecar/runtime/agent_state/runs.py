"""The runs at this sidecar's agent, for the recording proxy to attribute calls to.

A run is *active* while a driver follows it. A run that the sidecar gave up may still be at work: it is kept as a
*zombie*, so that its calls are refused and are not taken for another run's.

A call belongs to its task, not to a turn. So a run that asks its client a question while it has open calls stays
*between turns*: it can journal their answers, and the next turn goes on with it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol
from uuid import uuid4

from bridge.a2a.reconciliation.narration import Said
from bridge.a2a.task.journal_fold import message_of
from bridge.calls.identity.attribution import REHEARSAL, run_token
from bridge.calls.identity.keys import Call
from bridge.calls.services.apis import MODELS
from bridge.calls.spend import Spend
from bridge.calls.stored.requests import RequestWriter
from bridge.forks.retries import RETRY
from bridge.journal import Entry
from bridge.jsontext import object_at
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from bridge.steps.attribution import Finished, Suspect
from bridge.steps.history import History
from bridge.steps.kinds.secret import User
from bridge.steps.kinds.value import DrawnValues
from bridge.workspace.tree import Exclusions
from sidecar.base.records import Json
from sidecar.base.util.background import wait_for_event
from sidecar.base.util.caches import BoundedDict
from sidecar.base.util.secret_search import SecretSearch
from sidecar.runtime.agent_state.mcp_sessions import Conversation
from sidecar.runtime.journals.journal import OwnedJournal

CALL_WAIT_S = 600.0
"""The longest wait for the answer to a call that its agent no longer reads."""
POLL_S = 0.05
HALT_S = 5.0
ZOMBIES_MAX = 1_000
ENDED_MAX = 10_000
KEPT_CHARACTERS_MAX = 500
"""A finished run's last message is kept as evidence if its text is no longer."""

caller_held: ContextVar[asyncio.Event | None] = ContextVar("caller_held", default=None)
"""Ends the command that has made the current call. ``Run.stop`` and that command would wait for each other."""


class CallFiles(Protocol):
    """Keeps a run's files in step with its calls. ``unused`` is ``History.expects``.

    Methods that return members return those for the call's next entry. All but ``after_answer`` may raise
    ``FilesInDoubt``.
    """

    def during(self, call: Call) -> AbstractContextManager[None]:
        """Counts a call as open."""
        ...

    def note_agent(self, call: Call) -> None:
        """Stops counting a command as open, because it is part of the agent."""
        ...

    async def skip_to(self, recorded: int) -> None:
        """Brings the files to their state at a recorded model call, because the rounds before it are skipped."""
        ...

    async def before_match(self, call: Call, recorded: int, unused: Callable[[int], bool]) -> None:
        """Brings the files to the state that they had when a recorded call was made, if that is safe."""
        ...

    async def before_replay(self, call: Call, recorded: int) -> Json:
        """Applies the changes of a recorded call whose answer the agent is about to get."""
        ...

    async def before_send(self, call: Call, unused: Callable[[int], bool], *, may_be_skipped: bool) -> Json:
        """Takes a snapshot. With ``may_be_skipped``, the target may only repeat a lost run's answer."""
        ...

    async def after_answer(self, call: Call) -> Json:
        """Takes a snapshot after a tool."""
        ...

    async def root(self) -> str:
        """Returns the directory's path."""
        ...

    def exclusions(self) -> Exclusions:
        """Returns the paths in it that are not saved. Call ``root`` first."""
        ...

    def left_by(self, recorded: int) -> Sequence[Sequence[Any]]:
        """Returns what a call has written to paths that became exclusions after it began, as ``Result.left``."""
        ...

    async def newly_left(self) -> Mapping[int, Sequence[Sequence[Any]]]:
        """Returns ``left_by`` for the run's own calls, if it has changed since this was last called."""
        ...

    def contains(self, path: str) -> bool:
        """Returns whether a path is known to be in the directory."""
        ...

    async def are_as_before(self, recorded: int) -> bool:
        """Returns whether the files are as they were when a recorded call was made."""
        ...

    def undoing(self) -> AbstractAsyncContextManager[None]:
        """Takes back the changes to the saved files that are made meanwhile, unless another call is open."""
        ...

    def let_go(self) -> None:
        """Unlocks the directory of a dead run, unless a call other than to a model is still open."""
        ...


class RunSteps(Protocol):
    """The driver of a run's step machine."""

    def note_output(self) -> None:
        """Notes that the run's output is about to be journalled."""
        ...

    def forget(self) -> None:
        """Drops what is kept for the run's next turn, because none will come."""
        ...


class TurnGuard(Protocol):
    """Decides whether a run may end its turn."""

    async def __call__(self, run: Run, *, is_question: bool) -> bool:
        """Returns False if the run has left effects unused. The journal then asks for their review."""
        ...


async def _may_always_end(run: Run, *, is_question: bool) -> bool:  # noqa: ARG001
    return True


class ResumePlanner(Protocol):
    """Reads the tool loops of tasks; see ``bridge.resume``. Its methods raise the store's errors."""

    async def plan(self, journal: OwnedJournal, *, from_answer: bool = False) -> bool:
        """Journals whether a re-run resumes. Returns False if the journal then asks for a review.

        With ``from_answer``, the run is sent only the client's last answer.
        """
        ...

    async def may_begin(self, journal: OwnedJournal, *, from_turn: bool) -> bool:
        """Returns False if a planned re-run would repeat an unrecorded write. The journal then asks for a review.

        With ``from_turn``, the run is sent only the client's last answer.
        """
        ...

    async def conditions(self, journal: OwnedJournal, *, from_answer: bool, from_turn: bool) -> list[Json]:
        """Returns the reviews that the checks before a re-run would ask for now, and journals nothing.

        A condition has ``until``, the position of the last entry that it covers.
        """
        ...

    async def has_loops(self, task: str) -> bool:
        """Returns whether a later request can be searched for a task's answer."""
        ...

    async def answers(self, task: str) -> list[Said]:
        """Returns the texts of the answers in a task's tool loops, in order."""
        ...

    async def untraced_tools(self, task: str, *, is_open: bool) -> set[str]:
        """Returns the tools that may have left nothing outside the agent. ``is_open`` omits the newest turn."""
        ...

    async def asks_by_answering(self, task: str, *, is_waiting: bool) -> tuple[bool, bool]:
        """Returns whether each question of a task was just the end of a loop, and whether its agent stores all.

        With ``is_waiting``, its newest turn has ended with a question too.
        """
        ...


class UseCheck(Protocol):
    """Journals the uses of a run that no hook has reported, and its exemptions."""

    async def watch(self, run: Run) -> None:
        """Begins to watch a run, which is about to be sent a message."""
        ...

    async def settle(self, run: Run) -> None:
        """Journals what is left, before a run ends its turn or is given up."""
        ...


class OutputGuard(Protocol):
    """Finds replayed secrets in outputs that must not hold them."""

    async def prepare(self, run: Run, life: int) -> None:
        """Loads what ``check`` needs, before each request to the agent.

        Args:
            run: the run that the request belongs to.
            life: changes when the agent's process is known to have ended.
        """
        ...

    def check(self, run: Run, event: Json) -> None:
        """Notes an event. If it must be withheld, the ledger then has a ``secret_review``."""
        ...

    def may_begin(self, run: Run, uses: Sequence[tuple[str, str]]) -> bool:
        """Returns False if a re-run might use a nonce again in these unrecorded uses. It then needs a review."""
        ...

    def note_restored(self, tasks: Sequence[str], conversation: str) -> None:
        """See ``ProcessSecrets.note_restored``."""
        ...


class CodingAgentCheck(Protocol):
    """Gives a run up if a coding agent that works for it has been killed, and nothing has reported that yet."""

    async def __call__(self, *, awaits_report: bool = False) -> None:
        """With ``awaits_report``, waits briefly for the hook's word on one that is gone altogether."""
        ...


async def _has_no_coding_agents(*, awaits_report: bool = False) -> None:
    pass


async def _always(_target: str, _is_step: bool) -> bool:
    return True


async def _never() -> bool:
    return False


class Turn(NamedTuple):
    """Where a run is in its task's conversation.

    Attributes:
        answers: how many of the client's answers it has been given, if more are recorded; otherwise None.
        is_first: it began with the client's last answer.
    """

    answers: int | None = None
    is_first: bool = False


def token_of_run(task: str, number: int) -> str:
    """Returns the token of a task's run."""
    return run_token(f"{task}/{number}")


def messages_of(handoff: Handoff) -> list[Json]:
    """Returns the client's messages in a task."""
    return [message_of(handoff.dispatched) or {}, *(each["message"] for each in handoff.inputs)]


def conversation_of(handoff: Handoff, context: str) -> str:
    """Returns ``User.conversation`` for a context of a task's creator."""
    return f"{handoff.dispatched['key']['principal']}\0{context}"


def _finished(run: Run) -> Finished:
    texts = [str(part.get("text") or "") for each in run.messages()[-1:] for part in each.get("parts") or ()]
    parts = [{"text": each} for each in texts if each] if sum(map(len, texts)) <= KEPT_CHARACTERS_MAX else []
    return Finished(run.task, Suspect(run.token, [{"parts": parts}]), time.monotonic(), run.token_is_shared)


async def _needs_no_slot(_: float) -> bool:
    return True


@dataclass(eq=False, slots=True)
class OwnerCallbacks:
    """Lets the proxy act on the owner that follows a run. A rehearsal has no owner, and keeps the defaults.

    Attributes:
        halt: stops following the run, and fails the task with the given text. An empty text starts a review.
        lose: drops the run at once, and reads none of its further events. It may be given a reason.
        hand_over: gives the run up once its calls have ended, which costs no attempt.
        meets_shutdown: returns whether a shutdown may have caused a failure, and another run can follow.
        should_go_on: returns whether a re-run would repeat unrecorded work, and the run still has its network.
        holds_effects: stops the run for a review and returns True, if ``Environment.doubt_of`` has a doubt.
        on_children: called when ``CallLedger.waits_for`` may have changed.
        has_slot: waits some seconds for the slot of a run whose children have ended; returns whether it may go on.
        blocks_child: returns whether a child with this group and context would wait for the run's directory.
    """

    halt: Callable[[str], None] = lambda _: None
    lose: Callable[..., None] = lambda *_: None
    hand_over: Callable[[], None] = lambda: None
    meets_shutdown: Callable[[], Awaitable[bool]] = _never
    should_go_on: Callable[[], bool] = bool
    holds_effects: Callable[[], Awaitable[bool]] = _never
    on_children: Callable[[], None] = lambda: None
    has_slot: Callable[[float], Awaitable[bool]] = _needs_no_slot
    blocks_child: Callable[[str, str], bool] = lambda _group, _context: False

    @property
    def may_wait_for_slot(self) -> bool:
        """Whether ``has_slot`` can take time, because the agent's slots are limited."""
        return self.has_slot is not _needs_no_slot


@dataclass(eq=False, slots=True)
class RunProcesses:
    """The agent's processes that work on a run.

    Attributes:
        has_died: returns whether the supervised agent that got the run's last message has ended since.
        has_lost_worker: returns whether a worker has taken the run's last message, and has ended since.
        restart_agent: restarts the agent unless its process has served another run. Returns whether it does.
        coding_directory: the working directory of the coding agent that the run has started last, or "".
    """

    check_coding_agents: CodingAgentCheck = _has_no_coding_agents
    has_died: Callable[[], bool] = bool
    has_lost_worker: Callable[[], Awaitable[bool]] = _never
    restart_agent: Callable[[], bool] = bool
    coding_directory: str = ""


@dataclass(eq=False, slots=True)
class RunConversation:
    """A run's place in its conversation.

    Attributes:
        context: returns the task's context id, or "".
        sessions: looks up where the conversation may have MCP sessions. It raises the store's errors.
        previous: the task before this one in the agent's memory, or "".
        splices: returns that member of the task's ``bound`` entries; see ``bridge.resume.requests``.
        has_failed: the agent is ending the turn with a failure or a rejection.
        has_called_model: the run has sent a model a conversation.
        on_history: is told whether a request has the turn before a loss, and whether a splice gives it that.
        may_act: is given a new effect's target, and whether it is a step. If the agent lacks earlier turns, it
            stops the run for a review and returns False. It raises the store's errors.
        may_lack_turns: returns False if ``may_act`` lets every effect pass.
        on_prompt: is given the first model call's body, and whether the run may have read anything before that.
    """

    turn: Callable[[], Turn] = Turn
    context: Callable[[], str] = str
    sessions: Callable[[], Awaitable[Conversation]] | None = None
    previous: str = ""
    on_prompt: Callable[[object, bool], Awaitable[None]] | None = None
    splices: Callable[[], Json] = dict
    on_history: Callable[[bool, Callable[[], bool]], None] = lambda *_: None
    may_act: Callable[[str, bool], Awaitable[bool]] = _always
    may_lack_turns: Callable[[], bool] = bool
    has_failed: bool = False
    has_called_model: bool = False
    _has_called: bool = False

    async def note_call(self, call: Call, *, has_read: bool) -> None:
        """Calls ``on_prompt`` if this is the run's first model call."""
        if self.on_prompt is not None and not call.is_optional:
            has_read, self._has_called = has_read or self._has_called, True
            if call.api in MODELS:
                on_prompt, self.on_prompt = self.on_prompt, None
                await on_prompt(call.body, has_read)


@dataclass(eq=False, slots=True)
class OpenCalls:
    """The calls of a run that have not ended.

    Attributes:
        hang_ups: for each call that the proxy is handling, the event of the agent's hang-up.
        on_closed: called when the last of those calls has ended.
        reclaim: also called then. A new claim of the task sets it while it waits for those calls.
        in_flight: an event for each call that waits for its answer.
        held_failures: how many failed calls wait for ``meets_shutdown``. The agent may give them up meanwhile.
        has_met_outage: the agent has given a call up while the store was down.
        metering: by paid call, the events of the agent's hang-up and of the call's end.
        reporters: the first call that has reported a usage, by its answer's id and that usage.
        spend: the cost of the task's ended calls, as far as a cap has needed it.
        child_waits: the requests in which the run waits for a child that is at work.
        waited_at: the monotonic time at which the last such request ended, or another call showed progress.
        close_burst: closes the run's burst of writes; None if it has none.
    """

    hang_ups: list[asyncio.Event] = field(default_factory=list)
    on_closed: Callable[[Run], None] = lambda _: None
    reclaim: Callable[[], object] | None = None
    in_flight: set[asyncio.Event] = field(default_factory=set)
    held_failures: int = 0
    has_met_outage: bool = False
    metering: dict[int, tuple[asyncio.Event, asyncio.Event]] = field(default_factory=dict)
    reporters: dict[tuple[str, int, int], int] = field(default_factory=dict)
    spend: Spend | None = None
    child_waits: set[object] = field(default_factory=set)
    waited_at: float = float("-inf")
    close_burst: Callable[[], None] | None = None

    def end_child_wait(self, request: object) -> None:
        """Takes a request out of ``child_waits``, if it is there."""
        if request in self.child_waits:
            self.child_waits.remove(request)
            self.waited_at = time.monotonic()


@dataclass(eq=False, slots=True)
class RunUses:
    """The gate's notes about the files, programs and connections that a run uses outside its steps.

    Attributes:
        note, note_call: see ``note_use`` and ``note_call`` of ``UnrecordedWatch``.
        unrecorded: the addresses of the connections that are journalled as not recorded.
        connected: the databases among them to which the agent had a connection at the system check's last look.
        has_opened_page: code outside a recorded function has opened a page in a browser.
        unmetered: the addresses among those that lead to a model.
        files_reported: how many files of the workspace the hook has reported.
        left_open: the files that have changed during the turn, and that the agent still has open.
        is_muted: the hook has reported so many unrecorded files that it reports no more.
        exemptions: the rule, the verb and the target of each exempt use that is not journalled yet.
        watched_files: the files that an earlier run has appended to, if reading one could bring a question back.
        has_repeated: the run has made a use that every run makes again, and whose result it may wait for.
        round: how many model calls have been sent or replayed. A round lasts from one's entry to the next one's.
        of_round: the verb and the target of each use that is journalled in this round.
    """

    note: Callable[[str, str, str], bool] = lambda _task, _verb, _name: False
    note_call: Callable[[Call], None] = lambda _: None
    unrecorded: set[str] = field(default_factory=set)
    connected: set[str] = field(default_factory=set)
    has_opened_page: bool = False
    unmetered: set[str] = field(default_factory=set)
    files_reported: int = 0
    left_open: set[str] = field(default_factory=set)
    is_muted: bool = False
    exemptions: dict[tuple[str, ...], None] = field(default_factory=dict)
    watched_files: Sequence[str] = ()
    has_repeated: bool = False
    round: int = 0
    of_round: set[tuple[str, str]] = field(default_factory=set)

    def begin_round(self) -> None:
        """Has each use journalled again. Nothing may be awaited between this and the model call's entry."""
        self.round += 1
        self.of_round.clear()


@dataclass(eq=False, slots=True)
class RehearsalState:
    """The inputs and the result of a run that repeats an earlier turn.

    Attributes:
        entries: the task's journal while it is played, if it is small. Several readers need it in turn.
        on_replay: gives the run the files that belong to a recording.
        left: the entries in which the next task has noted this turn's draws.
        gets_secrets: the run is given the secrets that its task has drawn.
        affected: the targets of the conversation's effects, those of later turns too.
        has_warmed_up: the run has read something that has no recording.
        has_differed: a model call was answered although its prompt differs.
        is_played: the run has ended well, and the work that it has started in the background may go on.
        missed, miss: a call without a recording was refused, and the description of the first such call.
    """

    entries: Sequence[Entry] = ()
    on_replay: Callable[[int], Awaitable[None]] | None = None
    left: Sequence[Json] = ()
    gets_secrets: bool = False
    affected: Collection[str] = ()
    has_warmed_up: bool = False
    has_differed: bool = False
    is_played: bool = False
    missed: asyncio.Event = field(default_factory=asyncio.Event)
    miss: str = ""

    def note_miss(self, text: str) -> None:
        """Notes that a call was refused because of ``Run.recorded_only``."""
        self.miss = self.miss or text
        self.missed.set()


@dataclass(eq=False, slots=True)
class Run:
    """An active run.

    Attributes:
        task: the task whose recordings answer the run's calls.
        number: 0 for a rehearsal.
        messages: returns the client's messages that the run was sent.
        journal: None for a rehearsal, which writes nothing and sends nothing.
        recorded_only: a call without a recording is refused, because the run is a rehearsal.
        files: the run's workspace, if it has one.
        steps: the driver of its step machine; None until the first call.
        history: its unused recordings; None until the first call.
        values: the values that it and earlier runs have drawn; None until they are needed.
        server_ids: the ids in ``History.server_ids`` that its hook may use again.
        requests: encodes the requests that are stored.
        secrets: finds secrets in its requests and answers.
        loading: held while one of these parts is read from the journal.
        halting: the run is about to be given up, so no further call may be sent.
        token_is_shared: a call of another run has carried its token, which is therefore no evidence.
        has_diverged: the run has made another call in the place of a recorded one.
        was_turned_away: the agent has ended it at once, so nothing of it is left in the agent's memory.
        detached: set when the run is no longer active, nor between turns.
    """

    task: str
    number: int
    token: str
    messages: Callable[[], Sequence[Json]]
    journal: OwnedJournal | None = None
    recorded_only: bool = False
    owner: OwnerCallbacks = field(default_factory=OwnerCallbacks)
    processes: RunProcesses = field(default_factory=RunProcesses)
    conversation: RunConversation = field(default_factory=RunConversation)
    calls: OpenCalls = field(default_factory=OpenCalls)
    uses: RunUses = field(default_factory=RunUses)
    rehearsal: RehearsalState = field(default_factory=RehearsalState)
    files: CallFiles | None = None
    steps: RunSteps | None = None
    history: History | None = None
    values: DrawnValues | None = None
    server_ids: dict[str, str] = field(default_factory=dict)
    requests: RequestWriter = field(default_factory=RequestWriter)
    secrets: SecretSearch = field(default_factory=SecretSearch)
    loading: asyncio.Lock = field(default_factory=asyncio.Lock)
    halting: bool = False
    token_is_shared: bool = False
    has_diverged: bool = False
    was_turned_away: bool = False
    detached: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def has_finished(self) -> bool:
        """Whether the agent has ended the run or its turn, as opposed to the run being lost or given up."""
        if self.journal is None or self.halting:
            return self.rehearsal.is_played
        handoff = self.journal.handoff
        return handoff.cancel is None and (handoff.terminal is not None or handoff.state is State.SUSPENDED)

    @property
    def user(self) -> User:
        """Its task and conversation, as the users of a secret."""
        if self.journal is None or not (context := self.conversation.context()):
            return User(self.task)
        return User(self.task, conversation_of(self.journal.handoff, context))

    @property
    def follows_others(self) -> bool:
        """Whether earlier runs may have left recordings: its task's own, or those of a fork's original."""
        return self.number > 1 or (self.journal is not None and bool(self.journal.handoff.fork))

    @property
    def continues_others(self) -> bool:
        """Whether it must catch up with earlier runs: its task's own, or those of a retried dead letter."""
        return self.number > 1 or (self.journal is not None and RETRY in self.journal.handoff.fork)

    @property
    def is_wanted(self) -> bool:
        """Whether an answer can still be journalled, and a later run could use it."""
        journal = self.journal
        if journal is None or journal.lost.is_set() or self.detached.is_set():
            return False
        return journal.handoff.cancel is None and journal.handoff.terminal is None

    def open_call(self, hung_up: asyncio.Event) -> Callable[[], None]:
        """Counts a call as open, and returns the function that ends that."""

        def close() -> None:
            self.note_outage()
            self.calls.hang_ups.remove(hung_up)
            if not self.calls.hang_ups:
                self.calls.on_closed(self)
                if self.calls.reclaim is not None:
                    asyncio.get_running_loop().call_soon(self.calls.reclaim)

        self.calls.hang_ups.append(hung_up)
        return close

    def close_burst(self) -> None:
        """Journals the writes that the agent has made without asking, and makes it ask before the next."""
        if self.calls.close_burst is not None:
            self.calls.close_burst()

    def note_outage(self) -> None:
        """Brings ``has_met_outage`` up to date."""
        if self.journal is not None and self.journal.is_stalled:
            self.calls.has_met_outage |= any(each.is_set() for each in self.calls.hang_ups)

    async def may_act(self, target: str, *, is_step: bool, is_new: bool = True) -> bool:
        """Returns False if an effect has stopped the run for a review. With ``is_new``, no run has tried it."""
        may_go_on = not is_new or await self.conversation.may_act(target, is_step)
        return may_go_on and not await self.owner.holds_effects()

    async def stop(self, failure: str = "") -> None:
        """Calls ``halt`` once. Returns when the agent's reaction to a refusal can no longer end the task."""
        if self.journal is not None and self.detached.is_set() and self.has_finished:
            return
        if (held := caller_held.get()) is not None:
            held.set()
        first = not self.halting
        await self.hold_calls()
        if first and not self.detached.is_set():
            self.owner.halt(failure)
        await wait_for_event(self.detached, HALT_S)

    async def blames_shutdown(self, *, is_final: bool = False) -> bool:
        """Returns whether a shutdown may have caused a failure just now, which must then not be replayed.

        The run is dropped too, unless it ``should_go_on`` and the failure is only a call's.
        """
        self.calls.held_failures += 1
        try:
            if not (self.is_wanted and not self.has_finished and await self.owner.meets_shutdown()):
                return False
        finally:
            self.calls.held_failures -= 1
        if is_final or not self.owner.should_go_on():
            if (held := caller_held.get()) is not None:
                held.set()
            self.halting = True
            self.owner.lose("agent_gone")
        return True

    async def hold_calls(self) -> None:
        """Lets no further call be sent, and waits for the calls in flight, so that a re-run gets their answers.

        A cancel or the loss of the fence ends the wait.
        """
        self.halting = True
        self.close_burst()
        with suppress(TimeoutError):
            async with asyncio.timeout(CALL_WAIT_S):
                while self.calls.in_flight and self.is_wanted:
                    await wait_for_event(next(iter(self.calls.in_flight)), POLL_S)

    def learn_secrets_of_message(self) -> None:
        """Lets ``secrets`` know those in the client's last message."""
        for message in self.messages()[-1:]:
            for part in message.get("parts") or ():
                self.secrets.learn(object_at(part).get("text"))


@dataclass(eq=False, slots=True)
class Zombie:
    """A run that no driver follows, and that may still be at work.

    Attributes:
        agent_task, headers, tenant: for asking the agent about it.
        seen_at: the monotonic time at which it was last known to be at work.
        ended: the agent has said that it has ended. Some agents say so and go on for a while.
        canceled_at: the monotonic time at which it was given up, if its task is canceled.
        since_ms: the Unix time at which it was given up or found.
    """

    task: str
    token: str
    messages: Sequence[Json]
    agent_task: str
    headers: Mapping[str, str]
    tenant: str
    seen_at: float = field(default_factory=time.monotonic)
    ended: bool = False
    canceled_at: float | None = None
    since_ms: int = field(default_factory=lambda: time.time_ns() // 1_000_000)


class Runs:
    """The table of runs, by token. It stays empty unless ``Config.recording`` is set.

    Attributes:
        tasks: the task of each recent run.
        ended: for recent runs that are not active, whether they finished by themselves.
        closed: those of them whose tasks have ended or are canceled, and so never run again.
        finished: those of them that finished by themselves, oldest first, without rehearsals.
        waiting: those of them that have ended a turn, and whose tasks may therefore run again.
        put_back: the rehearsals among them whose changes to a workspace have been undone, each with its task.
        between_turns: by task, those of them that still have open calls.
        drained: the runs that a drain hands over. The next run would repeat their further unrecorded work.
        lost_at: the monotonic time at which a run last ended unfinished, or 0.
        reserving: the slots in which ``traces.reserve_trace`` is at work.
        passes_state: whether the agent's calls carry their run's ``tracestate``; None before the first one.
        server_ids: returns a run's ``History.server_ids``.
        on_change: called when a run becomes active, and when it no longer is.
        uses: None until the recorder is made.
    """

    def __init__(
        self,
        may_end_turn: TurnGuard = _may_always_end,
        outputs: OutputGuard | None = None,
        server_ids: Callable[[Run], Awaitable[dict[str, str]]] | None = None,
        resumes: ResumePlanner | None = None,
        retries_message: Callable[[Run], Awaitable[bool]] | None = None,
    ) -> None:
        self.resumes, self.retries_message = resumes, retries_message
        self.may_end_turn, self.outputs, self.server_ids = may_end_turn, outputs, server_ids
        self.active: dict[str, Run] = {}
        self.zombies = BoundedDict[str, Zombie](ZOMBIES_MAX)
        self.tasks = BoundedDict[str, str](ENDED_MAX)
        self.ended = BoundedDict[str, bool](ENDED_MAX)
        self.closed = BoundedDict[str, None](ENDED_MAX)
        self.finished = BoundedDict[str, Finished](ENDED_MAX)
        self.waiting = BoundedDict[str, Run](ENDED_MAX)
        self.put_back = BoundedDict[str, str](ENDED_MAX)
        self.between_turns: dict[str, Run] = {}
        self.drained = BoundedDict[str, None](ENDED_MAX)
        self.lost_at = 0.0
        self.reserving: set[str] = set()
        self.passes_state: bool | None = None
        self.uses: UseCheck | None = None
        self.on_change: Callable[[Run], None] = lambda _: None

    def attach(self, journal: OwnedJournal, halt: Callable[[str], None]) -> Run:
        """Makes the newest run of a handoff active."""
        handoff = journal.handoff
        task, number = handoff.task_id, handoff.attempts
        run = self.between_turns.get(task)
        if run is not None and (run.journal is not journal or run.number != number or run.halting):
            self._end_between_turns(run)
        if (run := self.between_turns.pop(task, None)) is None:
            run = Run(task, number, token_of_run(task, number), lambda: messages_of(handoff), journal)
            run.history = None if handoff.calls is not None and handoff.calls.has_calls else History(number)
        run.owner.halt, run.calls.on_closed = halt, self._end_between_turns
        self.active[run.token], self.tasks[run.token] = run, task
        self.on_change(run)
        self.zombies.pop(run.token, None)
        self.waiting.pop(run.token, None)
        self.finished.pop(run.token, None)
        return run

    def detach(self, run: Run, zombie: Zombie | None = None) -> None:
        """Ends a run's activity, unless a newer owner in this process has attached to it since."""
        run.close_burst()
        is_waiting = zombie is None and run.journal is not None and run.journal.handoff.state is State.SUSPENDED
        is_current = self.active.get(run.token) is run
        if is_current and is_waiting and run.calls.hang_ups and not run.halting:
            self.between_turns[run.task], run.files = run, None  # another task may take the directory
        else:
            run.detached.set()
        if not is_current:
            return
        del self.active[run.token]
        self.on_change(run)
        self.ended[run.token] = zombie is None and run.has_finished
        if not self.ended[run.token]:
            self.lost_at = time.monotonic()
        if run.journal is not None and (run.journal.handoff.cancel or run.journal.handoff.terminal):
            self.closed[run.token] = None
        if run.steps is not None and (run.journal is None or run.token in self.closed):
            run.steps.forget()
        if run.journal is not None and self.ended[run.token]:
            self.finished[run.token] = _finished(run)
        if zombie is not None:
            if run.journal is not None and run.journal.handoff.cancel is not None:
                zombie.canceled_at = time.monotonic()
            self.add_zombie(zombie)
        elif is_waiting:
            self.waiting[run.token] = Run(run.task, run.number, run.token, list, uses=RunUses(run.uses.note))
            self.waiting[run.token].detached.set()

    def _end_between_turns(self, run: Run) -> None:
        if self.between_turns.get(run.task) is run:
            del self.between_turns[run.task]
            run.detached.set()
            self.on_change(run)

    async def hold_calls(self, task: str) -> None:
        """Calls ``Run.hold_calls`` for a task's active run, if it has one."""
        for run in [each for each in self.active.values() if each.task == task and each.journal is not None]:
            await run.hold_calls()
            with suppress(TimeoutError):  # a frozen container must not keep its task
                async with asyncio.timeout(HALT_S):
                    if self.uses is not None:
                        await self.uses.settle(run)

    def add_zombie(self, zombie: Zombie) -> None:
        """Notes a run that may still be at work."""
        self.zombies[zombie.token] = zombie

    @asynccontextmanager
    async def rehearsal(self, task: str, messages: Sequence[Json]) -> AsyncIterator[Run]:
        """Makes a hidden run active, whose calls are answered from a task's recordings and are never sent.

        Args:
            task: the earlier task. The caller must have checked that it has the same creator.
            messages: the messages that the hidden run will be sent.
        """
        run = Run(task, 0, run_token(uuid4().hex, REHEARSAL), lambda: messages, recorded_only=True)
        self.active[run.token], self.tasks[run.token] = run, task
        self.on_change(run)
        try:
            yield run
        finally:
            self.detach(run)
