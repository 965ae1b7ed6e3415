"""Keeps the text that clients have seen of the rounds which a resume skips.

An agent often streams its model's words before each tool call into one artifact. The resumed run is not given the
skipped answers, so its artifact would replace the shown one without them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple


class Said(NamedTuple):
    """The text of a model's answer, and whether the run is not given that answer."""

    text: str
    is_skipped: bool


class Narration:
    """Inserts the skipped answers into a run's text of one artifact.

    Args:
        shown: the artifact's text before the run.
        answers: those of the task's tool loops, in order.
    """

    def __init__(self, shown: str, answers: Sequence[Said]) -> None:
        self._shown, self._spans = shown, _skipped_spans(shown, answers)
        self._pending = deque(self._spans)

    def chunk(self, text: str, position: int) -> str:
        """Completes the run's next text, after it has repeated ``position`` shown characters."""
        return self._completed(text, position, self._pending)

    def whole(self, text: str) -> str:
        """Completes the run's whole text, unless that has the skipped answers or differs before them."""
        start = self._shown[: self._spans[-1][1] if self._spans else 0]
        completed = self._completed(text, 0, deque(self._spans))
        return completed if completed.startswith(start) and not text.startswith(start) else text

    def _completed(self, text: str, position: int, spans: deque[tuple[int, int]]) -> str:
        pieces = []
        while spans and position <= spans[0][0] <= position + len(text):
            start, end = spans.popleft()
            pieces += [text[: start - position], self._shown[start:end]]
            text, position = text[start - position :], end
        return "".join([*pieces, text])


@dataclass
class Narrations:
    """One run's narrations by public artifact id. It has no ``answers`` unless it skips some."""

    answers: Sequence[Said] = ()
    of_artifact: dict[str, Narration] = field(default_factory=dict)


def _skipped_spans(shown: str, answers: Sequence[Said]) -> list[tuple[int, int]]:
    """Returns the ranges of a shown text from each skipped answer to the next answer, in order."""
    starts, end = list[tuple[int, bool]](), 0
    for text, is_skipped in (answer for answer in answers if answer.text):
        if (start := shown.find(text, end)) >= 0:
            starts.append((start, is_skipped))
            end = start + len(text)
    # The kill may have cut an answer's stream.
    last = answers[-1].text
    tail = range(max(end, len(shown) - len(last)), len(shown))
    cut = next((start for start in tail if last.startswith(shown[start:])), len(shown))
    ends = [*(start for start, _ in starts[1:]), cut]
    return [(start, end) for (start, is_skipped), end in zip(starts, ends, strict=False) if is_skipped]
