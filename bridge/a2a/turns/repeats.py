"""Decides when an agent may be sent a message that it has had before.

A recorded step is never repeated. Everything else is, so the journal must show that there was nothing else: the
hook has watched the run, and has reported no use of anything that is not recorded.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from bridge.a2a.protocol.dialect import INPUT_REQUIRED, state_of
from bridge.a2a.task.journal_fold import message_of
from bridge.admission import REPLAYED_AGENT, Exempt, Verb, as_journalled, has_log_name, is_declared
from bridge.advice import repeatable_option
from bridge.calls.services.coding_agents import is_coding_agent
from bridge.calls.stored.ledger import OPEN_QUESTION, CallLedger, CallPhase
from bridge.calls.stored.passages import is_passage, text_of
from bridge.errors import FormatNewer
from bridge.journal import TERMINAL, Entry, Kind
from bridge.jsontext import Json, parse_stored
from bridge.lifecycle.chosen_ids import public_id
from bridge.lifecycle.coverage import NOT_SEEN
from bridge.review import DONE

APPENDED: Final = Verb.APPENDED
UNRECORDED: Final = (
    "has used a connection, a file or a program that is not recorded. The sidecar's log and dhp-sidecar show of "
    "that task name it; if a repeat does no harm, list it in --record-repeatable"
)
"""Clients read this, so it names no address and no path. ``in_words`` does, for operators."""
SAVED: Final = "the agent has saved the conversation in a file that it loads when it starts"
_NAMED_MAX: Final = 5
DRIVER: Final = "the driver "
_PROGRAM: Final = "the program "
_READ: Final = TERMINAL | {Kind.DISPATCHED, Kind.INPUT, Kind.BOUND, Kind.CALL, Kind.SUSPENDED, Kind.RESOLVED}

Uses = Mapping[tuple[str, str], bool]
"""Maps each unrecorded use, as a verb and an object, to whether the agent may have stored state there."""


def _names(text: str, id_: str) -> bool:
    """Returns whether an id occurs in a text, and not just as a part of a word."""
    name = re.escape(id_)  # it comes first, because a pattern that begins with a look-behind is tried everywhere
    return bool(
        id_ and id_ in text and re.search(rf"{name}(?![^\W_])(?:(?<![^\W_]{name})|(?<=\\[nt]{name}))", text)
    )


def unrecorded_uses(calls: CallLedger | None, repeatable: Sequence[str], *, is_hooked: bool) -> Uses:
    """Returns what another run of a task would do again, apart from what is declared harmless."""
    if calls is None:
        return {}
    uses = {("used", each): not each.startswith(_PROGRAM) for each in sorted(calls.unrecorded)} | calls.outside
    if calls.has_written and not (is_hooked or calls.outside):  # an older release has noted only this much
        uses["wrote", "a file"] = True
    return {use: may_store for use, may_store in uses.items() if not is_declared(use[1], repeatable)}


def unreplayable_uses(calls: CallLedger | None, repeatable: Sequence[str], *, is_hooked: bool) -> Uses:
    """Returns those of ``unrecorded_uses`` that keep a task's turns from being replayed."""
    rules, found = calls.rules if calls else {}, {}
    for use, may_store in unrecorded_uses(calls, repeatable, is_hooked=is_hooked).items():
        answer = as_journalled(rules.get(use, ""))
        if not isinstance(answer, Exempt) or answer.cost:
            found[use] = may_store
    return found


def in_words(uses: Uses) -> str:
    """Returns for an operator what a task has used, and how to declare that harmless."""
    named = [*uses][:_NAMED_MAX]
    return (
        f"the agent {', '.join(f'{verb} {name}' for verb, name in named)}, which is not recorded. If it does no "
        f"harm to repeat that, start the sidecar with {repeatable_option(name for _, name in named)}"
    )


@dataclass(slots=True)
class TaskRecord:
    """Folds the facts about one task that decide whether its messages may be sent again.

    Attributes:
        context: the id by which the agent knows its conversation.
        searched: whether a passage has a context's id, by its hash and that id. A conversation's tasks share it.
        began_ms, last_message_ms: when its first and its last message were journalled.
        bound: body of its last ``bound`` entry that is not the start of a run.
        processes: the launched processes that have had one of its messages.
        references: the tasks that its messages name.
        was_sent: a run has begun. A task may be canceled in the queue.
        is_asking: its agent's last word is a question.
        was_stopped: a client or the sidecar has ended it while its agent was at work.
        names_context: one of its recorded calls has the context's id.
        opened_context: the context's id if the first message had none, and the agent has made one and stored it
            in a recorded transaction; or else "". A replay of that transaction gives it the same id again.
        answered: ``calls`` as far as they are not recorded, at the client's last answer; None without one.
        decision: an operator's word on ``OPEN_QUESTION`` for the run that is about to begin, or "".
        left: its ``values`` entries that have the draws of the task before it.
        has_secrets: it has drawn a secret that a replay gives again.
        may_forget: an operator has let it run without those.
        has_late_use: its agent has had an effect for it after it ended. No journal has that.
        updated: the tables in which it has changed rows, and made none.
        loaded: see ``AgentProcess``; that of its first run.
        stores: the files of its task store and of its framework's sessions.
        unseen: the calls that stand for commands which have run past the sidecar.
    """

    task_id: str
    context: str = ""
    searched: dict[tuple[str, str], bool] = field(default_factory=dict, compare=False, repr=False)
    began_ms: int = 0
    last_message_ms: int = 0
    calls: CallLedger = field(default_factory=CallLedger)
    bound: Json = field(default_factory=dict)
    processes: set[str] = field(default_factory=set)
    references: list[str] = field(default_factory=list)
    is_fork: bool = False
    is_readable: bool = True
    was_sent: bool = False
    is_asking: bool = False
    was_stopped: bool = False
    names_context: bool = False
    opened_context: str = ""
    answered: CallLedger | None = None
    decision: str = ""
    left: list[Json] = field(default_factory=list)
    may_forget: bool = False
    has_late_use: bool = False
    has_secrets: bool = False
    unseen: set[int] = field(default_factory=set)
    updated: set[str] = field(default_factory=set)
    loaded: Mapping[str, int] = field(default_factory=dict)
    stores: set[str] = field(default_factory=set)
    _inserted: set[str] = field(default_factory=set)
    _may_open_context: bool = False

    @property
    def public(self) -> str:
        """The task id that clients know."""
        return str(self.bound.get("public") or public_id(self.task_id))

    @property
    def is_hooked(self) -> bool:
        """Whether the hook has watched its last run."""
        return "hooked" in self.bound

    @property
    def may_share_context(self) -> bool:
        """Whether a database, a service or a coding agent may hold something under the context's id."""
        has_stored = self.calls.has_stores or (self.names_context and bool(self.calls.affected))
        return self.has_coding_agent or (has_stored and not self.calls.has_volatile_session)

    @property
    def has_coding_agent(self) -> bool:
        """Whether it has started a coding agent, which reads and edits files without a step."""
        return any(
            rule == REPLAYED_AGENT.name or (verb == Verb.STARTED and is_coding_agent([name]))
            for (verb, name), rule in self.calls.rules.items()
        )

    def apply(self, entry: Entry) -> None:
        """Applies the journal's next entry."""
        kind, data = entry.kind, entry.body
        if kind is Kind.CANCEL:
            self.was_stopped |= not self.is_asking
        elif data is not None and kind is Kind.EVENT and self.is_asking:
            self.is_asking = state_of(parse_stored(data)["event"]) == INPUT_REQUIRED
        elif data is not None and is_passage(entry):
            if (key := (entry.body_hash, self.context)) not in self.searched:
                self.searched[key] = _names(text_of(parse_stored(data)), self.context)
            self.names_context |= self.searched[key]
        elif data is not None and kind is Kind.CALL:
            self.names_context |= _names(data.decode(errors="replace"), self.context)
            self._call(data)
        elif data is not None and kind in _READ:
            self._apply(kind, parse_stored(data), entry.at)

    def _call(self, data: bytes) -> None:
        body = parse_stored(data)
        self._note_opening(body)
        self._inserted.update(body.get("inserts", ()))
        counted = (counter.rpartition(".")[0] for counter in body.get("counters", ()))
        self.updated = self.updated.union(body.get("places", ()), counted) - self._inserted
        self.has_secrets |= body.get("phase") == CallPhase.VALUES and "secret" in body
        if body.get("phase") == CallPhase.EXEMPT:
            self.stores.update(target for rule, _, target in body["uses"] if rule == "store")
        if body.get("phase") == CallPhase.FAILED:
            (self.unseen.add if body.get("reason") == NOT_SEEN else self.unseen.discard)(body["call"])
        self.left += [body] if body.get("phase") == CallPhase.VALUES and "after" in body else []
        try:
            self.calls.apply(body)
        except FormatNewer:
            self.is_readable = False

    def _note_opening(self, body: Json) -> None:
        # A replay may not get the same id again if the A2A SDK has made it, or if it is marked as varying.
        self._may_open_context &= not _names(repr([body.get("server_ids"), body.get("varying")]), self.context)
        is_write = self._may_open_context and "transaction" in body
        if is_write and _names(repr([body.get("rows"), body.get("ids")]), self.context):
            self.opened_context, self._may_open_context = self.context, False

    def _apply(self, kind: Kind, body: Json, at_ms: int) -> None:
        if kind is Kind.DISPATCHED:
            self.began_ms, self.is_fork = at_ms, "fork" in body and "test" not in body["fork"]
            self._message(message := message_of(body) or {}, at_ms)
            self._may_open_context = not (self.is_fork or message.get("contextId"))
        elif kind is Kind.INPUT:
            self._message(body["message"], at_ms)
            if self.is_asking:
                calls = self.calls
                self.answered = CallLedger(
                    unrecorded={*calls.unrecorded}, outside={**calls.outside}, has_written=calls.has_written
                )
        elif kind is Kind.BOUND:
            self._bound(body)
        elif kind is Kind.SUSPENDED:
            self.is_asking = body.get("state") == INPUT_REQUIRED
        elif kind is Kind.RESOLVED:
            phases = {each["step"]: each["phase"] for each in body.get("effects") or ()}
            self.decision = phases.get(OPEN_QUESTION, self.decision)
            self.may_forget |= any(
                "shared" in mark and mark["phase"] == DONE for mark in body.get("effects") or ()
            )
            self.may_forget |= OPEN_QUESTION in phases  # that review names the loss too
        else:
            self.was_stopped |= "reason" in body and not self.is_asking
            self.is_asking &= "reason" in body or kind is Kind.CANCELED

    def _message(self, message: Json, at_ms: int) -> None:
        self.last_message_ms = at_ms
        self.references += message.get("referenceTaskIds") or ()

    def _bound(self, body: Json) -> None:
        self.loaded = self.loaded if self.was_sent else body.get("loaded", {})
        self.was_sent = True
        if not body.get("fresh"):
            self.bound, self.context = body, body.get("context") or self.context
            self.decision = ""
        self.processes.update([body["process"]] if "process" in body else ())


def replay_obstacle(
    tasks: Sequence[TaskRecord], repeatable: Sequence[str], late_ms: int, *, needs_hook: bool
) -> str:
    """Returns why an agent must not run some earlier tasks again, or "".

    Args:
        tasks: oldest first.
        repeatable: the items of ``record.repeatable``.
        late_ms: when the agent last had a late effect whose task is not known.
        needs_hook: a task that the hook has not watched is an obstacle.
    """
    for task in tasks:
        if obstacle := _obstacle(task, repeatable, late_ms, needs_hook=needs_hook):
            return f"task {task.public} {obstacle}"
    return ""


def _obstacle(task: TaskRecord, repeatable: Sequence[str], late_ms: int, *, needs_hook: bool) -> str:
    if not task.is_readable:
        return "was stored by a newer release"
    if unreplayable_uses(task.calls, repeatable, is_hooked=task.is_hooked):
        return UNRECORDED
    if task.calls.resumed is not None:
        return "has resumed from the model's transcript, which a replay cannot repeat"
    if task.unseen:
        return "has ordered a command that the sidecar has not seen"
    if any(name.startswith(DRIVER) for _, name in unrecorded_uses(task.calls, (), is_hooked=task.is_hooked)):
        return "has used a native driver, whose database may hold the conversation and would get that turn twice"
    if needs_hook and not task.is_hooked:
        return "was not watched by the hook, so it may have had effects that are not recorded"
    if needs_hook and task.was_stopped:
        return "was stopped while it was working, and a replay would run past that point"
    return "may have had an effect after it ended" if task.has_late_use or task.began_ms <= late_ms else ""


def unchecked_uses(calls: CallLedger | None, repeatable: Sequence[str]) -> list[tuple[str, str]]:
    """Returns the uses in which a ciphertext may have left the agent, so that nothing can compare a re-run's."""
    uses = unrecorded_uses(calls, repeatable, is_hooked=True)
    return [(verb, name) for verb, name in uses if verb not in (Verb.CREATED, Verb.OWN_SERVER)]


def secret_obstacle(
    tasks: Sequence[TaskRecord], later: Sequence[CallLedger | None], repeatable: Sequence[str]
) -> str:
    """Returns why some tasks must not get their secrets again, given the work that came after them, or ""."""
    task = next((each for each in tasks if each.has_secrets), None)
    if task is not None and any(unchecked_uses(each, repeatable) for each in later):
        return f"task {task.public} has drawn a secret, which a later turn may have used where nothing is recorded"
    return ""


def load_obstacle(tasks: Sequence[TaskRecord], loaded: Mapping[str, int]) -> str:
    """Returns why a replay would apply a write again to data that the agent has loaded at its start, or ""."""
    for task in tasks:
        tables = task.updated - task.calls.books
        has_changed = (loaded[name] != task.loaded.get(name) for name in task.calls.affected & loaded.keys())
        if not tables.isdisjoint(loaded) or any(has_changed):
            return f"task {task.public} has changed data that the agent loads when it starts"
    return ""


def possible_histories(tasks: Sequence[TaskRecord], files: Iterable[str], repeatable: Sequence[str]) -> list[str]:
    """Returns those of some files in which a background thread or an exit handler may have saved some tasks."""
    stores = {path for task in tasks for path in task.stores}
    return [path for path in files if not (path in stores or has_log_name(path) or is_declared(path, repeatable))]


def memory_obstacle(tasks: Sequence[TaskRecord]) -> str:
    """Returns why a conversation's tasks, run in order, would not give the memory that they gave before, or ""."""
    for task in tasks:
        if task.is_fork:
            return f"task {task.public} is a fork"
        if "forgotten" in task.bound or task.bound.get("restored", {}).get("mode") == "transcript":
            return f"task {task.public} ran without the turns before it"
    for task, later in pairwise(tasks):
        if task.last_message_ms > later.began_ms:
            return f"the turns of tasks {task.public} and {later.public} alternate"
    return ""


def needs_context(earlier: Sequence[TaskRecord], own: TaskRecord, repeatable: Sequence[str]) -> bool:
    """Returns whether a task must run again under its context's id, which a call or a store may have."""
    return own.is_asking or any(
        each.names_context
        or each.may_share_context
        or any(unrecorded_uses(each.calls, repeatable, is_hooked=each.is_hooked).values())
        for each in (*earlier, own)
    )


def question_uses(task: TaskRecord, previous: TaskRecord | None, repeatable: Sequence[str]) -> Uses:
    """Returns the uses in which a question may outlive the agent, if a re-run's first message could meet one.

    The task may have asked it itself. Or the task before it has, so that the first message is the answer, and the
    lost run may have used that question up. A framework's session is rewound, or has died with its process.
    """
    if task.calls.has_lasting_session or task.calls.has_volatile_session:
        return {}
    uses = {**unrecorded_uses(task.answered, repeatable, is_hooked=task.is_hooked)}
    if previous is not None and previous.is_asking:
        asked = unrecorded_uses(previous.calls, repeatable, is_hooked=previous.is_hooked)
        own = unrecorded_uses(task.calls, repeatable, is_hooked=task.is_hooked)
        uses |= own if any(asked.values()) or asked.keys() & own.keys() else {}
    # A file that is only appended to is a log, unless it belongs to the conversation or is read again.
    return {use: may_store or _names(use[1], task.context) for use, may_store in uses.items()}


def question_doubt(task: TaskRecord, uses: Uses, *, is_same_process: bool) -> Json | None:
    """Returns the entry that asks for a review, if the agent may take a re-run's first message for an answer.

    Args:
        task: the task that is about to run again.
        uses: from ``question_uses``.
        is_same_process: the agent's process has had the task before.
    """
    for (verb, name), may_store in uses.items():
        if may_store:
            return question_entry(f"it {verb} {name}") | {"place": name}
    if is_same_process and task.is_asking and not task.calls.has_lasting_session:
        return question_entry("it no longer knows the task, but is the same process that asked the question")
    return None


def question_entry(evidence: str) -> Json:
    """Returns the body of the ``call`` entry that asks for a review of ``OPEN_QUESTION``."""
    return {"phase": CallPhase.QUESTION, "call": 0, "label": evidence}
