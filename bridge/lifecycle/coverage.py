"""What a journal shows of the part of its runs that no recording covers. ``bridge.protection`` judges it.

A run is *observed* only if the journal says that the hook has watched it. The hook reports each use once between
two model calls, before it happens. So a checkpoint clears nothing: the run may have repeated a use after it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from bridge.calls.stored.ledger import IN_BURST, CallPhase
from bridge.entries import BoundBody
from bridge.lifecycle import answered
from bridge.step_kinds import StepKind

UNRECORDED: Final = "unrecorded"
"""The reason of a review before a re-run that may repeat something that is not recorded."""

NOT_SEEN: Final = "not recorded"
"""The ``reason`` in the ``failed`` entry of a command that has run past the sidecar."""
SEEN_LATE: Final = "recorded later"
"""The ``reason`` in a second such entry, which withdraws the first: the command had not started yet."""

Use = tuple[str, str]
"""A verb, and the address, path or program that it was done to."""


@dataclass(slots=True)
class Coverage:
    """The fold of a journal's facts about the hook, and about uses that were not recorded.

    Attributes:
        asks_review: a sidecar with ``--unrecorded review`` has had the task, which binds every later owner.
        is_guarded: the newest run's sidecar asks for a review before a re-run repeats an unrecorded write.
        is_hooked: the hook has watched a run.
        is_unconfirmed: the newest run has begun, and there is no sign of it yet.
        outlives: the newest run's agent goes on if its sidecar dies, and its hook can then report nothing.
        has_gap: a run was not observed, or not all the time.
        further: the uses that the ledger lacks: those that the agent's sockets showed, and those of an original.
        declared: the addresses and names that were declared repeatable when they were used.
        unreviewed: the uses since an operator last allowed a re-run.
        has_unreviewed_gap: there was such a gap since an operator last allowed a re-run.
        was_unattached: a run's agent should have attached to its sidecar, and had not.
        home: the home directory of the newest attached agent, or "" if none has attached.
        is_checked: the system has checked the hook in a run.
        exemptions: the rule, the verb and the target of each use in an ``exempt`` entry.
        unreplayable: by label, the finished steps that a re-run cannot be given, each with the cause and the cost.
        asking_tools: the labels of the MCP calls that were open when the task asked its client a question.
        obstacles: the other causes for which its turns cannot be given to a restarted agent.
    """

    asks_review: bool = False
    is_guarded: bool = False
    is_hooked: bool = False
    is_unconfirmed: bool = False
    outlives: bool = False
    has_gap: bool = False
    further: dict[Use, None] = field(default_factory=dict)
    declared: set[str] = field(default_factory=set)
    unreviewed: set[Use] = field(default_factory=set)
    has_unreviewed_gap: bool = False
    was_unattached: bool = False
    home: str = ""
    is_checked: bool = False
    exemptions: dict[tuple[str, ...], None] = field(default_factory=dict)
    unreplayable: dict[str, str] = field(default_factory=dict)
    asking_tools: set[str] = field(default_factory=set)
    obstacles: set[str] = field(default_factory=set)
    _unseen: dict[int, str] = field(default_factory=dict)  # the labels of the commands that are ``NOT_SEEN``
    _tools: dict[int, str] = field(default_factory=dict)  # the labels of the newest run's open MCP calls
    _open: dict[int, tuple[str, bool]] = field(default_factory=dict)  # by call: its label, and if it is an effect

    @property
    def is_kept(self) -> bool:
        """Whether the newest run's hook has shown that a keeper ends its process with the sidecar."""
        return self.is_hooked and not (self.is_unconfirmed or self.outlives)

    @property
    def must_know_uses(self) -> bool:
        """Whether a review depends on the journal having each unrecorded use before it happens."""
        return self.asks_review or self.is_guarded

    def on_bound(self, body: BoundBody) -> None:
        """Applies a ``bound`` entry."""
        self.was_unattached |= "unattached" in body
        self.is_checked |= "checked" in body
        self.home = body.get("home", self.home)
        if "unparsed" in body:
            self.unreplayable["a frame of its stream"] = "it is not valid JSON, so only its client has had it"
        (self.obstacles.add if "forgotten" in body else self.obstacles.discard)("it ran without the earlier turns")
        if body.get("fresh"):
            self._note_gap(holds=self.is_unconfirmed)
            self.is_unconfirmed, self.outlives = True, "outlives" in body
            self.is_guarded, self._tools = "guarded" in body, {}
        if "hooked" in body:
            self.is_hooked, self.is_unconfirmed = True, False
        else:
            self._note_gap(holds=bool(body.get("task")))

    def on_call(self, body: Mapping[str, Any]) -> None:
        """Applies a ``call`` entry."""
        phase = body.get("phase")
        self._note_step(phase, body)
        if phase == CallPhase.INTENT:
            # A step of unknown origin may belong to another task.
            self._note_gap(holds=self.is_unconfirmed and "origin" not in body)
            if body.get("kind") in (StepKind.MCP, StepKind.STDIO):
                self._tools[body["call"]] = body["label"]
        elif phase in (CallPhase.ANSWER, CallPhase.FAILED):
            self._tools.pop(body["call"], None)
        elif phase == CallPhase.RESUME and body.get("review"):  # a plan has stopped the run before its message
            self.on_unsent()
        elif phase in (CallPhase.UNRECORDED, CallPhase.OUTSIDE):
            verb, name = body.get("use") or ("used", body["address"])
            self.unreviewed.add((verb, name))
            (self.declared.add if "repeatable" in body else self.declared.discard)(name)

    def _note_step(self, phase: str | None, body: Mapping[str, Any]) -> None:
        call = body.get("call", 0)
        if phase in (CallPhase.INTENT, CallPhase.EFFECT):
            self._open[call] = body.get("label", ""), phase == CallPhase.EFFECT or body.get("effect") == "once"
        elif phase in (CallPhase.ANSWER, CallPhase.FAILED) and call in self._open:
            label, is_effect = self._open.pop(call)
            cause = "the sidecar has not seen it" if body.get("reason") == NOT_SEEN else body.get("omitted")
            if body.get("reason") == NOT_SEEN:
                self._unseen[call] = label
            if cause:
                cost = "needs a review" if is_effect else "sends it again"
                self.unreplayable[label] = f"its answer is not stored, because {cause}, so a re-run {cost}"
        elif body.get("reason") == SEEN_LATE:
            if (label := self._unseen.pop(call, "")) not in self._unseen.values():
                self.unreplayable.pop(label, None)
        elif phase == CallPhase.UNPROTECTED:
            self.unreplayable["the workspace"] = f"it is no longer saved: {body['reason']}"

    def on_record(self, record: answered.Hooked | answered.Unobserved | answered.Inherited) -> None:
        """Applies an ``answered`` entry."""
        if isinstance(record, answered.Hooked):
            self.is_hooked, self.is_unconfirmed, self.outlives = True, False, record.outlives
            return
        if isinstance(record, answered.Inherited):
            uses, has_gap = record.uses, record.has_gap
        else:
            uses, has_gap = tuple(("used", each) for each in record.addresses), True
        self.further |= dict.fromkeys(uses)
        self.unreviewed.update(uses)
        self._note_gap(holds=has_gap)

    def on_question(self) -> None:
        """Applies a ``suspended`` entry."""
        self.asking_tools.update(self._tools.values())

    def on_owner_lost(self) -> None:
        """Notes that a sidecar has claimed the task while a run was at work."""
        self._note_gap(holds=self.outlives)

    def on_unsent(self) -> None:
        """Notes that no agent has begun the newest run."""
        self.is_unconfirmed = False

    def on_resolved(self, question: Mapping[str, Any]) -> None:
        """Applies a question's answer. A review of a run without a sign has come before its message."""
        self.is_unconfirmed = False
        if question.get("reason") == UNRECORDED and question.get("cause") != IN_BURST:
            self.has_gap |= "unobserved" in question
            self.unreviewed, self.has_unreviewed_gap = set(), False

    def _note_gap(self, *, holds: bool) -> None:
        self.has_gap |= holds
        self.has_unreviewed_gap |= holds
