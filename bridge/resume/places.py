"""Answers a re-run's model calls by their place in a loop, whatever has changed in their prompts.

A request that continues an answer of this run is due for the next call of that loop. Any other request may open a
loop, if exactly one fits. The first run's decisions then stand. Rounds that the plan skips are passed over.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from bridge.resume.loops import Loop, ModelCall, TaskLoops, has_words_of, is_same_agent
from bridge.resume.splices import NOTE
from bridge.resume.transcript import PREFIX_MEMBERS, Item, Transcript, operation_of
from bridge.steps.records import is_within

_VALUE: Final = re.compile(r"\d+\.\d+|[\w-]+")
"""A decimal number or a word. A number such as 1.25 is one value, so that its parts are not taken for ids."""
_DISTINCT_MIN: Final = 3


class Places:
    """The place of one run in each loop.

    Args:
        task: the loops of the earlier runs.
        is_open: returns whether the run may still take a step's recording.
    """

    def __init__(self, task: TaskLoops, is_open: Callable[[int], bool]) -> None:
        self._task, self._is_open = task, is_open
        self._loop_of = {call.call: (loop, call) for loop in task.all_loops for call in loop.calls}
        self._given: dict[Loop, list[ModelCall]] = {}  # the loop that was last answered comes last

    def find(self, call: int) -> tuple[Loop, ModelCall] | None:
        """Returns a step's loop and model call, if it has any."""
        return self._loop_of.get(call)

    def predecessor(self, calls: Sequence[int], request: Transcript) -> int:
        """Returns the one of some calls from whose instructions a request's were edited, or 0 if that is unclear.

        Each call has words that no other has. The request must keep over half of those for one call, and under
        half for every other. A call without such words, or without a stored request, cannot be ruled out.
        """
        if len(calls) == 1:
            return calls[0]
        stored = {call: self._task.request(found[1]) if (found := self.find(call)) else None for call in calls}
        words = {call: _words_of(recorded) if recorded else set() for call, recorded in stored.items()}
        counts, kept = Counter(word for own in words.values() for word in own), _words_of(request)
        margins = {
            call: sum(1 if word in kept else -1 for word in own if counts[word] == 1)
            for call, own in words.items()
        }
        possible = [call for call, margin in margins.items() if margin >= 0]
        return possible[0] if len(possible) == 1 and margins[possible[0]] > 0 else 0

    def note_given(self, call: int) -> None:
        """Notes that the run is given a step's answer, or sends that step again."""
        if (found := self.find(call)) is not None:
            loop, given = found
            self._given[loop] = [*self._given.pop(loop, ()), given]

    def given(self, loop: Loop) -> Sequence[ModelCall]:
        """Returns the calls of a loop that the run has had."""
        return self._given.get(loop, ())

    @property
    def finished_rounds(self) -> list[int]:
        """The calls whose rounds the run is in, and a resume may skip."""
        return [calls[-1].call for loop, calls in self._given.items() if loop.may_skip(calls[-1])]

    def follows_skip(self, call: int) -> bool:
        """Returns whether the round before a call is skipped."""
        loop, found = self._loop_of[call]
        return any(before.call in self._task.skipped for before in loop.calls[: loop.calls.index(found)][-1:])

    def unopened(self, turn: int) -> list[Loop]:
        """Returns the loops of a turn that the run has yet to begin."""
        loops = (loop for loop in self._task.all_loops if loop.turn == turn)
        return [loop for loop in loops if loop not in self._given and self._next(loop.calls) is not None]

    def due(self, request: Transcript, turn: int) -> ModelCall | None:
        """Returns the recorded call that stands in a request's place, if there is exactly one."""
        if (continued := self._continued(request)) is not None:
            loop, last = continued
            later = loop.calls[loop.calls.index(last) + 1 :]
            call = None if self._uses_stale_values(loop, last, request, later) else self._next(later)
        elif (opened := self._opened(request, turn)) is not None:
            call = self._next(opened.calls)
        else:
            return None
        if call is None or operation_of(call.line) != request.operation:
            return None
        called = {tool.name for tool in (call.reply.calls if call.reply else ())}
        was_offered = called & self._loop_of[call.call][0].checkpoint.tools
        return call if was_offered <= request.tools else None

    def would_repeat(self, request: Transcript, turn: int) -> ModelCall | None:
        """Returns a skipped call whose tools the model may order again if it gets a request without a place."""
        continued = self._continued(request)
        for loop in [continued[0]] if continued else self.unopened(turn):
            for call in loop.calls[loop.calls.index(continued[1]) + 1 :] if continued else loop.calls:
                names = {tool.name for tool in (call.reply.calls if call.reply else ())}
                may_order = names & request.tools if names else is_same_agent(loop.checkpoint, request)
                if call.call in self._task.skipped and may_order:
                    return call
        return None

    def is_extra(self, request: Transcript) -> bool:
        """Returns whether a request offers no tools, in a task with tools that has no such recording left."""
        plain = (call for loop in self._task.loops if not loop.checkpoint.tools for call in loop.calls)
        has_tools = any(loop.checkpoint.tools for loop in self._task.loops)
        return has_tools and not request.tools and not any(self._is_open(call.call) for call in plain)

    def lacks_memory(self, request: Transcript) -> bool:
        """Returns whether a tool's result has lost a value that a skipped call was given, as a cart's item."""
        if (continued := self._continued(request)) is None:
            return False
        loop, last = continued
        skipped = (call.reply for call in loop.calls[: loop.calls.index(last)] if call.call in self._task.skipped)
        given = " ".join(str(tool.arguments) for reply in skipped if reply for tool in reply.calls)
        values = {value for value in _VALUE.findall(given) if len(value) >= _DISTINCT_MIN}
        return bool(values) and not values.isdisjoint(self._lost_values(loop, last, request))

    def _uses_stale_values(
        self, loop: Loop, last: ModelCall, request: Transcript, later: Sequence[ModelCall]
    ) -> bool:
        """Whether a later tool call uses a value that a tool has returned before, and does not return now."""
        if not (stale := self._lost_values(loop, last, request) - {*_VALUE.findall(loop.message)}):
            return False
        calls = (tool for call in later if call.reply for tool in call.reply.calls)
        return any(not stale.isdisjoint(_VALUE.findall(str(tool.arguments))) for tool in calls)

    def _lost_values(self, loop: Loop, call: ModelCall, request: Transcript) -> set[str]:
        """Returns the words that a call's tools have returned before, and do not return now."""
        names = call.reply.random_ids if call.reply else set()
        before = [item for item in loop.checkpoint.items if not names.isdisjoint(item.results)]
        if not before and call is not loop.calls[-1]:  # the API has no such ids, or the client has changed them
            recorded = self._task.request(loop.calls[loop.calls.index(call) + 1])
            before = recorded.last_round if recorded else []
        return _result_values(before) - _result_values(request.last_round)

    def _next(self, calls: Sequence[ModelCall]) -> ModelCall | None:
        call = next((call for call in calls if call.call not in self._task.skipped), None)
        return call if call is not None and self._is_open(call.call) else None

    def _continued(self, request: Transcript) -> tuple[Loop, ModelCall] | None:
        """Returns the loop and the answer that a request continues. Equal answers of two loops prove nothing."""
        found = []
        for loop, calls in reversed(self._given.items()):
            reply = calls[-1].reply
            if reply is None or not request.continues(reply):
                continue
            if any(map(reply.is_proved_by, request.last_round)):
                return loop, calls[-1]
            if calls[-1] is not loop.calls[-1] and (reply.has_calls or is_same_agent(loop.checkpoint, request)):
                found.append((loop, calls[-1]))
        return found[0] if len(found) == 1 else None

    def _opened(self, request: Transcript, turn: int) -> Loop | None:
        firsts = ((loop, self._task.request(loop.calls[0])) for loop in self.unopened(turn))
        fitting = [(loop, first) for loop, first in firsts if first and _may_open(loop, first, request)]
        for feature in ("tools", "last_text", "instructions"):
            equal = [pair for pair in fitting if getattr(pair[1], feature) == getattr(request, feature)]
            fitting = equal or fitting
        loops = [loop for loop, _ in fitting]
        if not loops or any(_overlap(loops[0], other) for other in loops[1:]):
            return None
        return loops[0]


def continues_job(task: TaskLoops, loop: Loop, request: Transcript) -> bool:
    """Returns whether a request goes on with a loop as an application has stored it, without a new message."""
    if not (loop.uses_tools and request.api == loop.checkpoint.api and is_same_agent(loop.checkpoint, request)):
        return False
    if _is_midway(request, loop.message):
        return any(reply.is_proved_by(item) for reply in loop.replies for item in request.last_round)
    first = task.request(loop.calls[0]) if loop.calls[0].has_token else None
    if first is None:
        return False
    recorded, asked = ([item.text for item in each.last_round] for each in (first, request))
    has_results = any(item.results for item in request.last_round)
    return recorded == asked or (not has_results and _reports_call(loop, recorded, "\n".join(asked)))


def _reports_call(loop: Loop, recorded: Sequence[str], text: str) -> bool:
    """Returns whether a text is the recorded ones with a note that quotes a tool call of a loop."""
    for part in recorded:
        if part not in text:
            return False
        text = text.replace(part, "", 1)
    calls = [call for reply in loop.replies for call in reply.calls]
    return any(all(word in text for word in re.findall(r"\w+", f"{call.name} {call.arguments}")) for call in calls)


def differ_in_instructions(paths: Sequence[str], request: Transcript) -> bool:
    """Returns whether the JSON paths at which a request differs from a recording are all in its system prompt.

    This needs only the recording's outline. So it also works for calls that have no place: those whose request
    is not stored, and those without tools whose instructions a deploy has rewritten.
    """
    body = "$.request" if request.wrapper else "$"
    items = [f"{request.member}[{index}]" for index in range(request.start)]
    instructions = [f"{body}.{part}" for part in (*PREFIX_MEMBERS, *items)]
    return bool(paths) and all(any(is_within(path, outer) for outer in instructions) for path in paths)


def _words_of(request: Transcript) -> set[str]:
    return {*_VALUE.findall(request.instructions.lower())}


def _overlap(first: Loop, second: Loop) -> bool:
    """Whether the second loop may have begun before the first had ended."""
    return second.calls[0].call < (first.calls[-1].answered_at or second.calls[0].call + 1)


def _may_open(loop: Loop, first: Transcript, request: Transcript) -> bool:
    """Whether a request may stand for a loop's first. Without tools, only its words tell its purpose."""
    if first.api != request.api or not is_same_agent(first, request):
        return False
    if first.quotes(loop.message) and not request.quotes(loop.message):
        return False
    if _is_midway(request, loop.message) and not _is_midway(first, loop.message):
        # An application may go on from the rounds that it has stored.
        return any(reply.is_proved_by(item) for reply in loop.replies for item in request.last_round)
    if _is_midway(first, loop.message) and not _is_midway(request, loop.message):
        return False  # new instructions have split a loop, and a first request must not open its later part
    if first.tools:
        return True
    if loop.uses_tools:
        return has_words_of(first.last_text, request.last_text)
    return first.quotes(loop.message) and first.last_text == request.last_text


def _is_midway(request: Transcript, message: str) -> bool:
    items = request.last_round
    return any(item.results for item in items) and not any(item.quotes(message) for item in items)


def _result_values(items: Iterable[Item]) -> set[str]:
    results = [item.value for item in items if item.results]
    text = json.dumps(results, ensure_ascii=False, default=str)
    return {*_VALUE.findall(text.replace(NOTE, "").replace("\\n", " "))}
