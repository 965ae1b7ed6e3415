"""The reads with which a new process fills its caches, and for which its task has no recording.

Such a read is sent only if it cannot see a write that came later in the lost process.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from bridge.step_kinds import StepKind
from bridge.steps.model import Step
from bridge.steps.records import Recording

TOO_EARLY: Final = "no earlier run has made this read, and it could see an effect that this run has yet to repeat"

_METHODS: Final = ("GET ", "HEAD ")
_DESCRIPTION: Final = re.compile(
    r".*/(?:\.well-known/.+|models|api/tags|healthz?|ping|version|(?:openapi|swagger)\.\w+|[^/]+\.tiktoken)/?"
)


def is_read(step: Step) -> bool:
    """Returns whether a step is a download or a listing of the agent's own."""
    is_plain = step.kind is StepKind.HTTP and not (step.effect or step.is_paid or step.parent or step.is_optional)
    return is_plain and step.label.startswith(_METHODS)


def describes_server(step: Step) -> bool:
    """Returns whether a step asks what a server is or offers. Effects are assumed not to change that."""
    return is_read(step) and bool(_DESCRIPTION.fullmatch(step.path))


def is_new_read(step: Step, unused: Iterable[Recording]) -> bool:
    """Returns whether a step is a read, and not a recorded one in another form."""
    return is_read(step) and not any(each.has_operation_of(step) for each in unused)


def has_read(unused: Iterable[Recording]) -> bool:
    """Returns whether a run has left out a read, for which its process may have cached a newer answer."""
    return any(each.kind is StepKind.HTTP and each.label.startswith(_METHODS) for each in unused)


def sees_effects(step: Step, affected: Collection[str]) -> bool:
    """Returns whether a read may show effects that were made on these targets."""
    return step.target in affected and not describes_server(step)


def is_new_probe(arguments: Sequence[str], unused: Iterable[Recording]) -> bool:
    """Returns whether a command only asks a program for its version, and has no recording."""
    is_probe = re.fullmatch(r"(?:\S*sh -c )?[\w./+-]+ --?version", " ".join(arguments))
    return bool(is_probe) and not any("-version" in each.label for each in unused)
