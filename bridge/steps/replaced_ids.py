"""The ids that a re-run has in place of those that its replayed effects had, such as its task's.

A step matches its recording although such an id differs. The target then knows only the old id, so a live step
with the new one would act on another cart, or read an empty one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from bridge.step_kinds import StepKind
from bridge.steps.model import Outcome, Step
from bridge.steps.records import Recording

_HEX_RUN = re.compile(r"[0-9a-f]{32,128}")


def ids_in(text: str) -> set[str]:
    """Returns the 32 digits of everything in a text that may be a UUID, in any case and with any hyphens."""
    runs = _HEX_RUN.findall(text.lower().replace("-", ""))
    return {each[at : at + 32] for each in runs for at in range(len(each) - 31)}


class ReplacedIds:
    """The replaced ids of one run.

    Attributes:
        sent: the ids that earlier runs have sent. A run that has one of them has been given it again.
        effects: by replaced id, the keys of the effects that had the old one. All transactions count as ``sql``.
            The runs at one agent may share this, because it may remember an id from one task to the next.
    """

    def __init__(self) -> None:
        self.sent: set[str] = set()
        self.effects: dict[str, set[str]] = {}

    def in_match(self, step: Step, recording: Recording) -> list[str]:
        """Returns the ids that a step has in place of those in an earlier run's effect."""
        if not (recording.effect and (recording.outcome is Outcome.ANSWERED or recording.is_open_effect)):
            return []
        new = ids_in(" ".join(step.fresh.varying)) - self.sent
        return sorted(new and new & ids_in(step.text()))

    def note(self, ids: Iterable[str], recording: Recording) -> None:
        """Notes the result of ``in_match``."""
        for each in ids_in(" ".join(ids)) - self.sent:
            self.effects.setdefault(each, set()).add("sql" if recording.kind is StepKind.SQL else recording.key)

    def forbid(self, step: Step, earlier: Recording | None) -> bool:
        """Whether a step must not be sent. A prompt may be, and a retry of the only effect with that id."""
        if not self.effects or (step.is_paid and not step.effect):
            return False
        found = (self.effects.get(each, set()) for each in ids_in(step.text()))
        retried = {earlier.key} if earlier is not None else set()
        # The hook translates or holds the statements that follow a replayed transaction.
        return any(keys - retried and not (step.kind is StepKind.SQL and "sql" in keys) for keys in found)
