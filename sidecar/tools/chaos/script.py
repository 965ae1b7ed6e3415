"""Task scripts, from which the agent produces its output and the checker derives the expected output.

The message's text is the whole script, such as ``kind=long steps=12 pace=0.05 nonce=k3f``. It determines the
agent's output completely, whichever process runs the task and however often it is killed.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

# -----------------------------------------------------------------------------------------------------------------
# Scripts and their expected output.


RPC_PATH, REST_PATH = "/a2a/jsonrpc", "/a2a/rest"
"""The endpoint paths of every agent in a storm."""

HOOKED_TURN = "finished a turn under the hook:"
"""Begins a line in an attached agent's log."""
UNHOOKED_TURN = "began a turn without the hook:"
"""Begins a line in another agent's log, which ends with the script's nonce and the monotonic time."""
PAYING = ("paid", "recorded")
CHILD_STEPS, ENDLESS_STEPS = 2, 4000


@dataclass(frozen=True, slots=True)
class Script:
    """One task's script.

    Attributes:
        kind: ``steady`` writes checkpoints; ``paid`` also pays for each step; ``long`` does neither; ``prose``
            streams chunks of random size under random artifact ids; ``twins`` alternates between two such
            artifacts; ``ask`` asks for input; ``endless`` runs until it is canceled; ``echo`` replies with a
            Message; ``recorded`` asks a model and pays for each step, through the recording proxy;
            ``tree`` sends a message to its own group for each step, all at once, and reports the results.
        nonce: makes the task's output unique.
        steps: the number of steps.
        pace: the delay before each step, in seconds.
        every: the number of steps between checkpoints.
        questions: how many times ``ask`` asks for input.
        below: for ``tree``, the kind of the tasks on each level below it, joined by commas.
    """

    kind: str
    nonce: str
    steps: int = 10
    pace: float = 0.05
    every: int = 1
    questions: int = 0
    below: str = ""

    @property
    def text(self) -> str:
        """The script as message text."""
        return (
            f"kind={self.kind} nonce={self.nonce} steps={self.steps} pace={self.pace:.3f} every={self.every} "
            f"questions={self.questions}{self.below and ' below='}{self.below}"
        )

    def child(self, step: int) -> Script:
        """Returns the script of the child task that a ``tree`` begins for a step."""
        kind, _, below = self.below.partition(",")
        steps = ENDLESS_STEPS if kind == "endless" else CHILD_STEPS
        return Script(kind, f"{self.nonce}c{step}", steps, self.pace, below=below)

    def descendants(self) -> Iterator[Script]:
        """Yields the scripts of all tasks below this one."""
        for child in map(self.child, range(1, self.steps + 1) if self.kind == "tree" else ()):
            yield child
            yield from child.descendants()

    def chunk(self, step: int, name: str = "result") -> str:
        """Returns the text that a step appends to an artifact."""
        if self.kind in PAYING:
            return f"[paid {step} {receipt_of(self, step)}]"
        if self.kind == "tree":
            return f"[child {step} {outcome(self.child(step), []).artifacts['result']}]"
        if self.kind == "prose":
            return f"w{step} {self.nonce * (step % 4)}é "
        return f"[{name} {step} {self.nonce}]"


@dataclass(slots=True)
class Outcome:
    """The expected output of a completed task.

    Attributes:
        artifacts: each artifact's text, by name.
        statuses: the status texts, in order.
    """

    artifacts: dict[str, str] = field(default_factory=dict)
    statuses: list[str] = field(default_factory=list)


def parse(text: str) -> Script:
    """Parses a script from a message's text."""
    fields = dict(pair.partition("=")[::2] for pair in text.split())
    return Script(
        fields["kind"], fields["nonce"], int(fields["steps"]), float(fields["pace"]), int(fields["every"]),
        int(fields["questions"]), fields.get("below", ""),
    )  # fmt: skip


def receipt_of(script: Script, step: int) -> str:
    """Returns the deterministic receipt for a step's payment."""
    return f"{script.nonce}-{step}"


def question(number: int) -> str:
    """Returns the text of an ``ask`` script's n-th question."""
    return f"question {number}?"


def status_text(step: int) -> str:
    """Returns the status text of a step."""
    return f"step {step}"


def part_of(script: Script, step: int) -> str:
    """Returns the name of the artifact to which a step writes."""
    return ("left", "right")[step % 2] if script.kind == "twins" else "result"


def outcome(script: Script, answers: list[str]) -> Outcome:
    """Returns a script's expected output; for ``endless``, the output if it had reached its last step."""
    whole = Outcome()
    for part in range(script.questions + 1):
        if part:
            whole.artifacts["result"] = whole.artifacts.get("result", "") + f"<{answers[part - 1]}>"
        for step in range(script.steps * part + 1, script.steps * (part + 1) + 1):
            name = part_of(script, step)
            whole.artifacts[name] = whole.artifacts.get(name, "") + script.chunk(step, name)
            if script.kind in ("steady", "long", "ask"):
                whole.statuses.append(status_text(step))
        if part < script.questions:
            whole.statuses.append(question(part + 1))
    return whole


# -----------------------------------------------------------------------------------------------------------------
# A fake payment service for the storm's agents: a directory with one symlink per idempotency key.
#
# The link's target names the paid step, so a payment is atomic even if the agent is killed. Paying again under the
# same key has no effect. The checker detects a step that was paid under two keys.


def pay(directory: Path, key: str, script: Script, step: int) -> str:
    """Pays for a step, at most once per key, and returns the receipt."""
    with suppress(FileExistsError):
        (directory / key.replace("/", "-")).symlink_to(f"{script.nonce} {step}")
    return receipt_of(script, step)


def was_paid(directory: Path, key: str) -> bool:
    """Returns whether a payment exists under a key."""
    return (directory / key.replace("/", "-")).is_symlink()


def payments(directory: Path) -> Iterator[tuple[str, str, int]]:
    """Yields (key, nonce, step) for every payment."""
    for link in sorted(directory.iterdir()):
        nonce, step = str(link.readlink()).split()
        yield link.name, nonce, int(step)
