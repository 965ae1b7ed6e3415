"""Recognises an agent that keeps one history for all conversations, and decides which tasks bring it back.

The evidence is a new conversation whose first prompt holds another conversation's message, although the run has
read nothing yet. Such a history is rebuilt by replaying the lost process's tasks in their order.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from bridge.a2a.task.content import text_of
from bridge.calls.stored.ledger import CallPhase
from bridge.jsontext import Json, parse, write

PREFIX: Final = "history/"
"""Begins the name of a stored ``Served``, which goes on with ``TIME-PROCESS``."""
TASKS_MAX: Final = 2000
SEARCHED_MAX: Final = 32
"""How many processes' histories are searched for a task that does not name its process."""
ELSEWHERE: Final = (
    "the agent shares one history among its conversations, and may keep it where nothing is recorded"
)
NOT_KEPT: Final = (
    "its tasks have used a file, a connection or a program that is not recorded. dhp-sidecar show of such a task "
    "names it; if a repeat does no harm, list it in --record-repeatable"
)

_TEXT_MIN, _TEXT_MAX = 8, 1000


class Sample(NamedTuple):
    """The start of a task's message, and how often its first prompt has that text."""

    text: str = ""
    occurrences: int = 0

    @classmethod
    def of(cls, message: Json, prompt: object) -> Sample:
        """Returns a task's sample. A text so short that any prompt may have it counts as absent."""
        text = _longest_text(message)
        return cls(text, _count(prompt, text) if len(text) >= _TEXT_MIN else 0)

    def is_remembered(self, message: Json, prompt: object) -> bool:
        """Returns whether another task's first prompt has the text, and not from instructions or its message."""
        own = _count(message, self.text) if self.occurrences else 0
        if not self.occurrences or (own and _longest_text(message) != self.text):
            return False
        return _count(prompt, self.text) - own >= self.occurrences


def _longest_text(message: Json) -> str:
    return max((text_of(each) or "" for each in message.get("parts") or ()), key=len, default="").strip()[
        :_TEXT_MAX
    ]


def _count(value: object, text: str) -> int:
    texts, values = list[str](), [value]
    for item in values:  # the list grows by the members of each container
        if isinstance(item, str):
            texts.append(item)
        elif isinstance(item, dict):
            values += item.values()
        elif isinstance(item, list):
            values += item
    return "\0".join(texts).count(text)  # preparing a search takes longer than searching one message


@dataclass(slots=True)
class Served:
    """The tasks whose messages one agent process has got.

    Attributes:
        tasks: oldest first. A task occurs again if it has got a further message after another task's.
        is_whole: no older task has been left out.
    """

    tasks: list[str] = field(default_factory=list)
    is_whole: bool = True

    @classmethod
    def parse(cls, text: str) -> Served:
        """Reads the result of ``written``."""
        found = parse(text.encode())
        return cls(found["tasks"], found["is_whole"])

    def written(self) -> str:
        """Returns its stored form."""
        return write({"tasks": self.tasks, "is_whole": self.is_whole}).decode()

    def add(self, task: str) -> None:
        """Notes a message."""
        self.tasks += [task] if self.tasks[-1:] != [task] else []
        self.is_whole &= len(self.tasks) <= TASKS_MAX
        del self.tasks[:-TASKS_MAX]

    def split(self, task: str, previous: str) -> tuple[list[str], list[str]]:
        """Returns the tasks that a run needs, and the later ones that only other conversations need.

        Args:
            task: the run's task. The tasks that the process has got later must wait, since they may have seen it.
            previous: the task before it in its conversation.
        """
        if task in self.tasks:
            return self.tasks[: _after_last(self.tasks, task) - 1], []
        end = _after_last(self.tasks, previous) or len(self.tasks)
        return self.tasks[:end], self.tasks[end:]

    def obstacle(self, tasks: Sequence[str], present: Collection[str]) -> str:
        """Returns why a process that has had the ``present`` tasks cannot be given some of these, or ""."""
        if not self.is_whole:
            return f"the lost process had served more than {TASKS_MAX} tasks"
        if not {*present} <= {*self.tasks}:
            return "the new process has already served other tasks"
        return "the turns of its tasks alternate" if len({*tasks}) < len(tasks) else ""


def _after_last(tasks: Sequence[str], task: str) -> int:
    return max((at + 1 for at, each in enumerate(tasks) if each == task), default=0)


def name_of(process: str, at_ms: int) -> str:
    """Returns the name under which a process's history is stored, without ``PREFIX``."""
    return f"{at_ms:013}-{process}"


def to_search(names: Iterable[str], process: str) -> list[str]:
    """Returns the histories that may hold a task, newest first. The last is that of its own process, if any."""
    newest = sorted(names, reverse=True)
    own = [each for each in newest if each.partition("-")[2] == process]
    return [*newest[: min(SEARCHED_MAX, newest.index(own[0]) if own else SEARCHED_MAX)], *own]


def doubt_entry(obstacle: str, *, is_shared: bool = True) -> Json:
    """Returns the body of the ``call`` entry that asks for a review. Older readers take it for a session's."""
    history = "history that the agent shares among its conversations" if is_shared else "conversation"
    reason = f"the {history} cannot be rebuilt" + (f", because {obstacle}" if obstacle else "")
    return {"phase": CallPhase.DOUBT, "call": 0, "reason": reason, "of": "history"}
