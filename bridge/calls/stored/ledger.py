"""The ``call`` entries of a journal, and their totals.

Each entry has a ``phase`` and the ``call`` that it is about: the position of that call's first entry. Members that
may hold a secret are encrypted together in ``sealed``. ``bodies`` has the members of a step's entries.

- ``intent``: the call is about to be sent. A retry of a failure that is not ``followed`` has another intent for
  the same call. If the agent gave that call up, or it may have happened, the retry is a new call, which
  ``replaces`` it. With ``origin``, the effect may be another task's, and is in the journal of each task that may
  have made it. With ``optional``, a re-run need not make it.
- ``held``: the call was not sent, and waits for an operator.
- ``answer``: the complete answer.
- ``failed``: the try has failed.
- ``effect``: a command is about to ``use`` more than the workspace, and is an effect from here on. The intents of
  the calls that it makes name it as their ``parent``.
- ``left``: of the paths and processes that commands have left, those that are ``gone`` while the run lives.
- ``followed``: the run went on from that failure, or hung up after ``waited_ms`` and went on. So a re-run fails
  there too, and the next try is a new call, which ``retries`` this one.
- ``overruled``: ``record.on_divergence`` has refused or sent a new effect, so effects may stay unused.
- ``unused``: a re-run was about to end its turn without this effect, and waits for an operator.
- ``delivered``: the agent has received an effect's outcome, so an equal call is a repeat and not a retry.
- ``replayed``: a run was given the recorded answer, or with ``failure`` the recorded failure.
- ``child``: the id or a new state of the task that the call, an A2A message, has begun or continued.
- ``local``: a run wrote a file or started a program, and no workspace is saved. It is about no call.
- ``unrecorded``: the agent is about to use a connection to an ``address`` that is not recorded. About no call.
  With ``repeatable``, here and in ``outside``, the sidecar had a declaration for it.
- ``outside``: the agent is about to make another ``use`` of something that is neither recorded nor saved, as a
  verb and its object. With ``may_store``, it may keep state there. Its ``rule`` is the exemption of
  ``bridge.admission``, or "". About no call.
- ``exempt``: the ``uses`` that the gate has exempted, each as a rule, a verb and a target. About no call.
- ``question``: a re-run waits for an operator, because the agent may still hold a question. About no call.
- ``session``: a coding agent is about to use a session that it saves by itself. About no call.
- ``agent``: the command calls a model, so steps inside it may be commands. With ``program``, a digest, it is a
  coding agent, and it ``withdraws`` an ``effect`` that was only a write to its own files. See ``SessionFiles``.
- ``mark``: a framework is about to use a session in a store that outlives its process; see ``sessions``. A
  ``doubt`` that is ``of`` such a session, or of a shared ``history``, asks for its review. Both are about no call.
  One ``of`` the ``task`` has its ``review``; see ``bridge.lifecycle.sender``.
- ``memory``: a framework keeps a session in its process's memory. About no call.
- ``closed``: the agent has closed an MCP ``session``; see ``bridge.steps.sessions``. About no call.
- ``grant``: the state of an OAuth grant, and the digests of some of its ``tokens``; see ``identity.grants``.
- ``reads``: transactions that are open or wrote nothing; see ``bridge.steps.kinds.transaction``. About no call.
- ``values``: random values and clock readings; see ``bridge.steps.kinds.value``. It is about no call.
- ``resume``: the next run resumes from the model's transcript; see ``bridge.resume.plan``. About no call.
- ``books``: the places of the application's bookkeeping; see ``bridge.resume.bookkeeping``. About no call.
- ``burst``: the journal has all writes of that ``burst``. An intent that names one has opened it. About no call.
- ``format``: the entries that follow need a reader of this format.
- ``fork``: the entries that ``bridge.forks.copies`` describes follow (``copying``), or are complete.
- ``decided``: among those, the ``effects`` of an operator's resolution.

``bridge.workspace.history`` describes the phases that hold a task's files. ``passages`` also uses ``content``.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final

from bridge.advice import described
from bridge.calls.services.children import Progress
from bridge.calls.stored.bodies import Intent, Result
from bridge.errors import FormatNewer
from bridge.jsontext import Json
from bridge.review import together
from bridge.step_kinds import OVER_HTTP, StepKind, database_of, kind_of_entry

UNKNOWN_EFFECT: Final = "unknown_effect"
DIVERGED: Final = "diverged"
SESSION_LOST: Final = "session_lost"
UNKNOWN_ORIGIN: Final = "unknown_origin"
NOT_RECORDED_HERE: Final = "not_recorded_here"
OPEN_QUESTION: Final = "open_question"
"""The reason of a review of a question that the agent may still hold, and its only step."""
WORKSPACE: Final = "workspace"
"""The reason of a review of a task's files, and its only step."""
SECRET_REUSED: Final = "secret_reused"  # noqa: S105
"""The reason of a review of a call or an output that was not sent because of a replayed secret, and its step."""
SECRET_SHARED: Final = "secret_shared"  # noqa: S105
"""The reason and the step of such a review if the secret was replayed to another task."""
STORED_SESSION: Final = "stored_session"
"""The reason of a review of a framework's session that cannot be set back, and its only step."""
IN_BURST: Final = "burst"
"""The cause of a review of the writes that a sidecar's death may have kept from the journal."""
FILES_TARGET: Final = "--workspace"
"""Stands for the files among the targets that a sidecar must record to run a task again."""
MISSES_KEPT: Final = 20

FORMAT: Final = 12
"""Precedes a task's first ``call`` entry of this release. A sidecar leaves a task with a higher number alone.

Release 0.6.0 reads up to 11. Raise it in a release whose entries the release before would misread.
"""
FORMAT_ENTRY: Final = {"phase": "format", "call": 0, "format": FORMAT, "usage": None}
REVIEW_ENTRY: Final = FORMAT_ENTRY | {"format": 9}
"""The stored mark of a task that has run under ``--unrecorded review``."""

_KNOWN: Final = ("task", "state")
_NOT_ATTEMPTED: Final = frozenset({501, 503})


class CallPhase(StrEnum):
    """The step of a call that a ``call`` entry records."""

    INTENT = "intent"
    HELD = "held"
    ANSWER = "answer"
    FAILED = "failed"
    EFFECT = "effect"
    LEFT = "left"
    FOLLOWED = "followed"
    UNUSED = "unused"
    OVERRULED = "overruled"
    DELIVERED = "delivered"
    REPLAYED = "replayed"
    CHILD = "child"
    LOCAL = "local"
    UNRECORDED = "unrecorded"
    OUTSIDE = "outside"
    EXEMPT = "exempt"
    QUESTION = "question"
    SESSION = "session"
    AGENT = "agent"
    MARK = "mark"
    MEMORY = "memory"
    CLOSED = "closed"
    GRANT = "grant"
    READS = "reads"
    VALUES = "values"
    FORMAT = "format"
    CONTENT = "content"
    FILES = "files"
    IGNORED = "ignored"
    UNPROTECTED = "unprotected"
    DOUBT = "doubt"
    FORK = "fork"
    DECIDED = "decided"
    RESUME = "resume"
    BOOKS = "books"
    BURST = "burst"


def check_format(number: int) -> None:
    """Raises FormatNewer if only a newer release can read the entries after a ``format`` entry."""
    if number > FORMAT:
        raise FormatNewer(f"its calls are recorded in format {number}; upgrade this sidecar")


def step_of(call: int) -> str:
    """Returns the name by which a review and its resolution refer to a call."""
    return f"call-{call}"


def is_server_failure(status: int) -> bool:
    """Returns whether an entry's status says that the server failed at a call, perhaps after it had acted."""
    return status >= 500 and status not in _NOT_ATTEMPTED


def content_members(content: bytes) -> Json:
    """Returns the member of an ``answer`` entry that holds the answer's body."""
    try:
        return {"text": content.decode()}
    except UnicodeDecodeError:
        return {"base64": b64encode(content).decode()}


def content_of(answer: Mapping[str, Any]) -> bytes:
    """Returns the body that an ``answer`` entry holds."""
    return b64decode(answer["base64"]) if "base64" in answer else str(answer["text"]).encode()


@dataclass(slots=True)
class CallLedger:
    """The totals of a task's calls, and the effects that stand in the way of a re-run.

    Attributes:
        sent, recorded, replayed, missed: numbers of calls.
        input_tokens, output_tokens: the usage that models reported, over all runs.
        saved_tokens: the usage of the answers that were replayed.
        metered_routes: see ``route`` in ``calls.spend``.
        misses: the first misses. The later ones usually follow from them.
        unsettled: the effects that must not be sent again without an operator, by step.
        unattributed: the answered effects of unknown origin, by step. They stop a re-run, but not their own run.
        affected: the targets on which a re-run could repeat an effect.
        children: the messages to other agents, by step.
        child_targets: the targets of those messages.
        local_change: the first file that the task wrote or program that it started without a workspace, or "".
        unrecorded: the addresses to which the agent has had connections that are not recorded.
        outside: the agent's other unrecorded uses, by verb and object, each with whether it may have stored state.
        grants: the names of the OAuth grants that the task has refreshed.
        coding_agents: the ``program`` of each ``agent`` entry.
        rules: the gate's answer for each of ``outside``; see ``bridge.admission.as_journalled``.
        has_written: the agent itself has written a file without a workspace.
        has_lasting_session: the agent's framework has used a session store that outlives the agent's process.
        has_volatile_session: the agent's framework has used a session store that is known to be in memory.
        has_values: a run has drawn a value or read a clock.
        has_stores: a run has used a database, a mail server or a framework's stored session.
        has_calls: a call was sent or held. Otherwise the entries are only about files.
        has_loop: a model call that offers tools has a checkpoint, so a re-run can resume.
        resumed: the body of the last ``resume`` entry that a run has begun with, or None.
        books: the places that are known to be bookkeeping.
        own_writes: the tables that code without a run has written to meanwhile.
        stores: the databases of those tables, and the servers to which the agent has kept a connection.
        before_loop: the verb and the name of each use from before the first model call that offers tools.
        used_in_round: the names in ``outside`` that were journalled after the last model call.
        bursts: the targets of each burst whose end is not journalled, and which may have had further writes.
        is_copying: the task is a fork that lacks some of its original's entries, and so must not run.
    """

    sent: int = 0
    recorded: int = 0
    replayed: int = 0
    missed: int = 0
    input_tokens: int = 0
    output_tokens: int = 0
    saved_tokens: int = 0
    metered_routes: set[str] = field(default_factory=set)
    misses: list[Json] = field(default_factory=list)
    unsettled: dict[str, Json] = field(default_factory=dict)
    unattributed: dict[str, Json] = field(default_factory=dict)
    affected: set[str] = field(default_factory=set)
    children: dict[str, Json] = field(default_factory=dict)
    child_targets: set[str] = field(default_factory=set)
    has_values: bool = False
    local_change: str = ""
    has_written: bool = False
    unrecorded: set[str] = field(default_factory=set)
    outside: dict[tuple[str, str], bool] = field(default_factory=dict)
    has_lasting_session: bool = False
    has_volatile_session: bool = False
    has_calls: bool = False
    is_copying: bool = False
    has_stores: bool = False
    rules: dict[tuple[str, str], str] = field(default_factory=dict)
    grants: set[str] = field(default_factory=set, kw_only=True)
    coding_agents: set[str] = field(default_factory=set, kw_only=True)
    has_loop: bool = field(default=False, kw_only=True)
    resumed: Json | None = field(default=None, kw_only=True)
    books: set[str] = field(default_factory=set, kw_only=True)
    own_writes: set[str] = field(default_factory=set, kw_only=True)
    used_in_round: set[str] = field(default_factory=set, kw_only=True)
    before_loop: set[tuple[str, str]] = field(default_factory=set, kw_only=True)
    stores: set[str] = field(default_factory=set, kw_only=True)
    bursts: dict[str, set[str]] = field(default_factory=dict, kw_only=True)
    _asked: list[Json] = field(default_factory=list)  # the reviews that ``resume`` and ``doubt`` entries hold
    _is_planned: bool = False  # a plan has found that no resume skips ``unattributed``
    _is_fork: bool = False
    _has_command: bool = False
    _may_have_left: set[str] = field(default_factory=set)  # the commands and functions that may have changed files
    _drift: tuple[int, str] = (0, "")  # the newest run, and its first miss in words
    _failed: set[str] = field(default_factory=set)  # the steps whose run has been given their failure

    @property
    def tokens(self) -> int:
        """The task's spend."""
        return self.input_tokens + self.output_tokens

    @property
    def has_command(self) -> bool:
        """Whether a command was recorded."""
        return self._has_command

    @property
    def may_have_changed_files(self) -> bool:
        """Whether a re-run without a workspace may find other files than the first run did."""
        is_harmless = self._has_command and not (self.has_written or self._may_have_left or self.unrecorded)
        return bool(self.local_change) and not is_harmless

    def apply(self, body: Mapping[str, Any]) -> None:  # noqa: C901, PLR0915
        """Applies the body of a ``call`` entry. An erased one has no phase and changes nothing.

        Raises:
            FormatNewer: only a newer release can read the entries that follow.
        """
        phase, step = body.get("phase"), step_of(body.get("call", 0))
        if (
            phase in (CallPhase.INTENT, CallPhase.HELD, CallPhase.REPLAYED, CallPhase.READS)
            and "copied" not in body
        ):
            self._note_drift(body)
        self.has_values |= phase == CallPhase.VALUES
        self.has_stores |= _uses_store(body)
        if phase == CallPhase.FORMAT:
            check_format(body["format"])
        elif phase == CallPhase.FORK:
            self._is_fork, self.is_copying = True, "copying" in body
        elif phase == CallPhase.AGENT:
            self.coding_agents.add(body.get("program", ""))
            self.unsettled.pop(step if "withdraws" in body else "", None)
        elif "copied" in body:  # an effect of unknown outcome stops a fork only when it makes that call
            self.has_calls, self.has_loop = True, self.has_loop or "has_tools" in body
            self.affected.update([body["target"]] if body.get("effect") in ("once", "idempotent") else ())
        elif phase in (CallPhase.INTENT, CallPhase.HELD):
            self._begin(step, body)
        elif phase == CallPhase.FOLLOWED:  # a re-run gets the failure, and sends nothing
            self.unsettled.pop(step, None)
        elif phase == CallPhase.EFFECT:
            self.affected.add(body["target"])
            self.unsettled |= {} if "has_ended" in body else {step: self.unsettled.get(step) or _mark(step, body)}
        elif phase == CallPhase.UNUSED:
            self.unsettled[step] = self._explained(step, body) | (
                {"happened": True} if body["reason"] == DIVERGED else {}
            )
        elif phase in (CallPhase.LOCAL, CallPhase.UNRECORDED, CallPhase.OUTSIDE):
            self._note_use(body)
        elif phase in (CallPhase.RESUME, CallPhase.BOOKS):
            self._note_resume(body)
        elif phase == CallPhase.BURST:
            self.bursts.pop(body["burst"], None)
        elif phase == CallPhase.GRANT:
            self.grants.add(body["grant"]["name"])
        elif phase == CallPhase.QUESTION:
            self.unsettled[OPEN_QUESTION] = _mark(OPEN_QUESTION, {**body, "reason": OPEN_QUESTION})
        elif phase in (CallPhase.MARK, CallPhase.MEMORY):
            self.has_lasting_session |= phase == CallPhase.MARK
            self.has_volatile_session |= phase == CallPhase.MEMORY
        elif phase in (CallPhase.FILES, CallPhase.UNPROTECTED):
            self.affected.add(FILES_TARGET)
        elif phase == CallPhase.VALUES and "refused" in body:
            reason = SECRET_SHARED if "shared" in body else SECRET_REUSED
            self.unsettled[reason] = _mark(reason, {"label": body["refused"], "reason": reason}) | (
                {"unchecked": True} if "unchecked" in body else {}
            )
        elif phase == CallPhase.DOUBT and "review" in body:
            self._asked.append(body["review"])
        elif phase == CallPhase.DOUBT:
            reason = STORED_SESSION if "of" in body else WORKSPACE
            self.unsettled[reason] = {"step": reason, "call": body["reason"], "key": "", "reason": reason} | (
                {"shared": True} if body.get("of") == "history" else {}
            )
        elif phase == CallPhase.CHILD:
            self.children[step] |= {"task": body["task"], "state": body["state"]}
        elif phase == CallPhase.REPLAYED:
            self.replayed += 1
            self.saved_tokens += sum(Result.of(body).usage or ())
        elif phase in (CallPhase.ANSWER, CallPhase.FAILED):
            self._end(step, Result.of(body))

    def _note_resume(self, body: Mapping[str, Any]) -> None:
        self.books.update(body.get("places", ()))
        self.own_writes.update(tables := body.get("own_writes", ()))
        self.stores.update(body.get("stores", ()), (table.rpartition("#")[0] for table in tables))
        if "review" in body:
            self._asked += filter(None, [body["review"]])
            self._is_planned = not body["review"]
        elif body["phase"] == CallPhase.RESUME and not body.keys() & {"blamed", "turned_away"}:
            self.resumed = dict(body)
            for step in map(step_of, body.get("dropped", ())):
                self.unattributed.pop(step, None)

    def _note_drift(self, body: Mapping[str, Any]) -> None:
        run, first = self._drift
        self._drift = (
            body.get("run", run),
            (first * (body.get("run", run) == run) or body.get("miss", {}).get("words", "")),
        )

    def _explained(self, step: str, body: Mapping[str, Any]) -> Json:
        """Returns an effect's mark. That of a divergence says in words where the run has left the earlier one."""
        words = filter(None, (self._drift[1], body.get("miss", {}).get("words")))
        because = [*dict.fromkeys(words)] if body.get("reason") == DIVERGED else []
        because += [body["because"]] if "because" in body else []
        return _mark(step, body) | ({"because": because} if because else {})

    def _note_use(self, body: Mapping[str, Any]) -> None:
        if body["phase"] == CallPhase.LOCAL:
            self.local_change = self.local_change or body["change"]
            self.has_written |= body["change"].startswith("wrote")
        elif body["phase"] == CallPhase.UNRECORDED:
            self.unrecorded.add(body["address"])
            self.before_loop.update(() if self.has_loop else [("used", body["address"])])
        else:
            verb, name = body["use"]
            self.outside[verb, name] = "may_store" in body
            self.used_in_round.add(name)
            self.before_loop.update(() if self.has_loop else [(verb, name)])
            if self.rules.get((verb, name)) != "":  # a later exemption does not undo an unrecorded use
                self.rules[verb, name] = body.get("rule", "")

    def _end(self, step: str, result: Result) -> None:
        is_answer = result.phase == CallPhase.ANSWER
        self.recorded += is_answer and result.is_stored and result.again is None
        self._may_have_left.discard(step if result.left_nothing else "")
        (used_in, used_out), (earlier_in, earlier_out) = result.usage or (0, 0), result.again or (0, 0)
        self.input_tokens += used_in - earlier_in
        self.output_tokens += used_out - earlier_out
        self.metered_routes.update(filter(None, [result.meter.get("route")]))
        mark = None if result.unknown else self.unsettled.pop(step, None)
        self._failed.update([step] if result.unknown and step in self.unsettled else ())
        is_clear = result.is_stored and not result.unknown
        if is_clear and step in self.children and not any(map(self.children[step].get, _KNOWN)):
            del self.children[step]  # its agent has refused the message
        if is_answer and mark is not None and mark["reason"] == UNKNOWN_ORIGIN:
            self.unattributed[step] = mark

    def _begin(self, step: str, body: Mapping[str, Any]) -> None:
        intent, self.has_calls = Intent.of(body), True
        self._failed.discard(step)
        if intent.kind in (StepKind.COMMAND, StepKind.FUNCTION):
            self._has_command |= intent.kind is StepKind.COMMAND
            self._may_have_left.add(step)
        self.sent += intent.phase == CallPhase.INTENT
        self.missed += intent.miss is not None
        if intent.miss is not None and len(self.misses) < MISSES_KEPT:
            nearest = step_of(intent.miss.nearest)
            self.misses.append(
                {"step": step, "call": intent.label, "nearest": nearest, "paths": intent.miss.paths}
            )
        self.unsettled.pop(step_of(intent.replaces), None)  # its retry is in doubt from now on
        self.has_loop |= intent.has_tools
        if intent.checkpoint:
            self.used_in_round.clear()
        # A resume writes bookkeeping again, whatever its outcome was.
        if intent.phase == CallPhase.HELD or (intent.effect == "once" and not intent.is_books):
            self.unsettled[step] = self._explained(step, body)
        if intent.effect in ("once", "idempotent"):
            self.affected.add(intent.target)
        if intent.effect == "once" and "burst" in body:
            self.bursts.setdefault(body["burst"], set()).add(intent.target)
        if intent.child is not None:
            child = {"step": step, "number": intent.call, "call": intent.label, "task": "", "state": ""}
            self.children[step] = self.children.get(step, child) | {"group": intent.child["group"]}
            self.children[step]["target"] = intent.target
            self.child_targets.add(intent.target)

    @property
    def has_child_at_work(self) -> bool:
        """Whether any child is at work, according to this task's journal."""
        return any(not Progress(state=each["state"]).is_settled for each in self.children.values())

    def waits_for(self, group: str) -> bool:
        """Whether a child in a group of sidecars is at work, according to this task's journal."""
        return bool(self.children_at_work(group))

    def children_at_work(self, group: str) -> set[str]:
        """Returns the ids of the children at work in a group. "" stands for any whose id is not known."""
        return {
            each["task"]
            for each in self.children.values()
            if each["group"] == group and not Progress(state=each["state"]).is_settled
        }

    def waits_beyond(self, group: str) -> bool:
        """Whether a child is at work behind a sidecar of any other group."""
        groups = {each["group"] for each in self.children.values()} - {group, ""}
        return any(map(self.waits_for, sorted(groups)))

    def checkpoint(self) -> None:
        """Notes a checkpoint. A re-run resumes there, and does not make the calls before it."""
        self.unattributed.clear()

    def settle(self, effects: Iterable[Mapping[str, Any]], reasons: Collection[str] = ()) -> None:
        """Applies the effects of a ``resolved`` entry, which ends a review with these reasons and causes."""
        for each in effects:
            self.unsettled.pop(each["step"], None)
            self.unattributed.pop(each["step"], None)
        if NOT_RECORDED_HERE in reasons:
            self.affected.clear()
        if IN_BURST in reasons:
            self.bursts.clear()
        self._asked, self._is_planned = [], False

    @property
    def awaits_plan(self) -> bool:
        """Whether a resume may yet skip the rounds with the effects in ``unattributed``."""
        return self.has_loop and not (self._is_planned or self.unsettled)

    def review(self, *, rerun: bool = True, records: Callable[[str], bool] = lambda _: True) -> Json | None:
        """Returns the body of the ``review`` entry that must come before a run goes on, or None if it may.

        Args:
            rerun: a new run is due. Otherwise the same run goes on, and repeats only calls that were cut off.
            records: returns whether this sidecar records the calls to a target.
        """
        reviews: list[Json] = []
        unsettled = [each for step, each in self.unsettled.items() if rerun or step not in self._failed]
        if effects := [*unsettled, *(self.unattributed.values() if rerun and not self.awaits_plan else ())]:
            reasons = {each["reason"] for each in effects}
            reason = reasons.pop() if len(reasons) == 1 else UNKNOWN_EFFECT
            fork = {"fork": True} if self._is_fork else {}
            reviews.append(described({"reason": reason, "effects": effects, **fork}))
        reviews += self._asked
        if rerun and (targets := sorted(set[str]().union(*self.bursts.values()))):
            use = f"wrote to {', '.join(targets)}"
            reviews.append(described({"reason": "unrecorded", "cause": IN_BURST, "use": use, "places": targets}))
        if rerun and (targets := sorted(each for each in self.affected if not records(each))):
            review = described({"reason": NOT_RECORDED_HERE})
            reviews.append(review | {"detail": f"{review['detail']} ({', '.join(targets)})"})
        return together(reviews)

    def secret_review(self) -> Json | None:
        """Returns the ``review`` body for a replayed secret, or None. The agent's output waits for that review."""
        for reason in (SECRET_REUSED, SECRET_SHARED):
            if reason in self.unsettled:
                return described({"reason": reason, "effects": [self.unsettled[reason]]})
        return None

    def totals(self) -> Json:
        """Returns the totals as ``show`` and ``evidence`` print them."""
        return {
            "sent": self.sent,
            "recorded": self.recorded,
            "replayed": self.replayed,
            "missed": self.missed,
            "tokens": {"input": self.input_tokens, "output": self.output_tokens, "saved": self.saved_tokens},
            "misses": [*self.misses],
            "unsettled": [*self.unsettled.values()],
            **({"unrecorded": sorted(self.unrecorded)} if self.unrecorded else {}),
        }

    def child_tasks(self) -> list[Json]:
        """Returns each child once, with its first step, its address, its id and its last known state."""
        found: dict[tuple[str, str], Json] = {}
        for each in self.children.values():
            child = each["target"], each["task"] or each["step"]
            first = found.setdefault(child, {name: each[name] for name in ("step", "call", "task")})
            first["state"] = each["state"]
        return [*found.values()]


def _uses_store(body: Mapping[str, Any]) -> bool:
    phase = body.get("phase")
    if phase in (CallPhase.INTENT, CallPhase.HELD):
        return kind_of_entry(body) in (StepKind.SQL, StepKind.MAIL)
    is_of_session = phase == CallPhase.DOUBT and body.get("of") in ("session", "history")
    return is_of_session or phase in (CallPhase.READS, CallPhase.MARK)


def _mark(step: str, body: Mapping[str, Any]) -> Json:
    reason = body.get("reason", UNKNOWN_ORIGIN if "origin" in body else UNKNOWN_EFFECT)
    mark = {"step": step, "call": body["label"], "key": body.get("idempotency_key", ""), "reason": reason}
    if body.get("miss", {}).get("paths"):
        mark["differs"] = body["miss"]["paths"]
    if "kind" in body and body["kind"] not in OVER_HTTP:
        mark["kind"] = body["kind"]
    if database := database_of(body.get("target", "")):
        mark["database"] = database
    return mark | {name: body[name] for name in ("skipped", "use", "statement", "place", "status") if name in body}
