"""Gives the provider the transcript of an unbroken run, although the agent has another.

Within its loop, a request goes on from the recorded one, whole: signed reasoning is bound to that prefix. In later
turns, the agent's own history is only mended. It loses the *debris* of the lost run, which is a doubled message
and half a turn, and it gets the skipped rounds. Each function returns its request itself if it has nothing to
change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import pairwise, takewhile
from typing import Final

from bridge.jsontext import Json, object_at
from bridge.resume.loops import Loop, has_words_of, is_same_agent
from bridge.resume.transcript import (
    ASSISTANT,
    PREFIX_MEMBERS,
    SYSTEM,
    TOOL,
    TOOL_MEMBERS,
    USER,
    Item,
    Reply,
    Transcript,
    blocks_of,
    rounds_of,
)

NOTE: Final = (
    "[The agent's process was restarted. Finished tool calls were not repeated, and their results stand. "
    "What tools held only in memory is gone.]"
)
_THINKING: Final = ("thinking", "redacted_thinking")


@dataclass
class Splice:
    """A request of the agent that stands for a recorded one.

    Attributes:
        recorded: the request that the provider has seen.
        asked: the agent's request.
        reply: the answer that the agent got; None until it has come.
        handed: the ids of the tool calls that the agent has carried out again.
        has_note: rounds were skipped, and the model has yet to be told.
        keeps_settings: the agent asks another server, which may know neither the recorded model nor its options.
    """

    recorded: Transcript
    asked: Transcript
    reply: Reply | None
    handed: Collection[str] = ()
    has_note: bool = False
    keeps_settings: bool = False

    def again(self) -> Transcript:
        """Returns the recorded request, to be sent in the place of the agent's."""
        items = self._recorded_items()
        items = _with_note(self.recorded, items, len(items)) if self.has_note else items
        self.recorded, self.has_note = self.recorded.with_items(items), False
        return self.asked.with_items(items, self._members(self.asked))

    def applied(self, request: Transcript) -> Transcript | None:
        """Returns a later request as the provider must see it, or None if it does not go on from the answer."""
        if self.reply is None:
            return None
        if (at := self._answer_in(request, self.reply)) is None:
            if not request.continues(self.reply):
                return None
            items = request.items  # the provider has stored the rest
            items = _with_note(request, items, len(items)) if self.has_note else items
            return request.with_items(items, self._members(request))
        recorded, new = self._recorded_items(), request.items[at:]
        if self.has_note and (end := _end_of_results(new)):
            new = _with_note(request, new, end)
        system = request.items[: request.start]
        if _values(system) == _values(self.asked.items[: self.asked.start]):
            system = recorded[: self.recorded.start]
        middle = recorded[self.recorded.start : len(recorded) - self._passing(request, at)]
        return request.with_items([*system, *map(_without_cache_markers, middle), *new], self._members(request))

    def _answer_in(self, request: Transcript, reply: Reply) -> int | None:
        """Returns the index of the answer's first item. Debris or a later round may have an equal one."""
        items, asked = request.items, self.asked.items
        found = [at for at, item in enumerate(items) if reply.is_proved_by(item)]
        if not found:
            found = [at for at, item in enumerate(items) if reply.is_in(item)]
            found = found if reply.has_calls or is_same_agent(self.asked, request) else []
        debris = sum(map(reply.is_proved_by if reply.random_ids else reply.is_in, asked))
        if not found or (
            len(found) <= debris and _values(items[: found[-1] + 1]) == _values(asked[: found[-1] + 1])
        ):
            return None
        at = found[min(debris, len(found) - 1)]
        while at and items[at - 1].role == ASSISTANT:
            at -= 1
        return at

    def _passing(self, request: Transcript, at: int) -> int:
        """Returns how many items the agent puts at the end of each request, and leaves out of the next."""
        asked, kept = self.asked.items, request.items[:at]
        if not kept or (kept[-1].role, kept[-1].text) == (asked[-1].role, asked[-1].text):
            return 0
        items = reversed(self.recorded.items[self.recorded.start + 1 :])
        trailing = [*takewhile(lambda item: item.role in (USER, SYSTEM) and not item.results, items)]
        return max(0, min(len(asked) - at, len(trailing)))

    def _recorded_items(self) -> list[Item]:
        """A tool that has run again may have returned another id. Only signed reasoning needs the old result."""
        items = self.recorded.items
        if not self.handed or has_signed_reasoning(items):
            return items
        counts = Counter(name for item in items for name in item.results)
        fresh = {(*item.results,): item for item in self.asked.items if item.results and not item.text}
        usable = {names for names in fresh if all(name in self.handed and counts[name] == 1 for name in names)}
        renewed: list[Item] = []
        for item in items:
            new = fresh[*item.results,] if (*item.results,) in usable else item
            renewed += _with_note(self.recorded, [new], 1) if is_noted(item) and new is not item else [new]
        return renewed

    def _members(self, request: Transcript) -> Json:
        """Returns the recorded members, except those that the agent has changed since its request."""
        now, before = request.body, self.asked.body
        if self.keeps_settings:
            return now
        changed = {name for name in now.keys() | before.keys() if now.get(name) != before.get(name)}
        recorded = {name: value for name, value in self.recorded.body.items() if name not in changed}
        return recorded | {name: value for name, value in now.items() if name in changed}


def _end_of_results(items: Sequence[Item]) -> int:
    """Returns the index after the results of the answer that some items begin with, or 0 if none follow it."""
    first = rounds_of(items)[1]
    replies = [at for at, item in enumerate(first) if item.role != ASSISTANT]
    results = [at for at in replies if first[at].results]
    return max(results or replies[:1], default=-1) + 1


def _with_note(request: Transcript, items: Sequence[Item], at: int) -> list[Item]:
    """Puts the note before an index, if possible into the item that has the last result.

    Some APIs refuse a user's message there, and a small model may answer that by repeating its last tool call.
    """
    last, note = items[at - 1], request.text_item(USER, NOTE)
    content = object_at(last.value).get("content")
    if last.role == USER and last.results and isinstance(content, list):
        block = {"type": "text", "text": NOTE} if "type" in object_at(content[0]) else {"text": NOTE}
        return [*items[: at - 1], Item.of(last.value | {"content": [*content, block]}), *items[at:]]
    if name := _text_member(last):
        return [*items[: at - 1], Item.of(last.value | {name: f"{last.value[name]}\n{NOTE}"}), *items[at:]]
    return [*items[:at], note, *items[at:]]


def _text_member(item: Item) -> str:
    """Returns the member of a tool's item that has its result as text, or ""."""
    names = ("content", "output") if item.role == TOOL else ()
    return next((name for name in names if isinstance(item.value.get(name), str)), "")


def is_noted(item: Item) -> bool:
    """Returns whether an item has the note."""
    return NOTE in (item.value[name] if (name := _text_member(item)) else item.text)


# --- Later turns. ------------------------------------------------------------------------------------------------


def without_doubled_message(request: Transcript, message: str) -> Transcript:
    """Leaves out the copies of a turn's message that a run has stored before it got any answer."""
    items = request.items
    doubled = {
        at
        for at, (item, following) in enumerate(pairwise(items))
        if item.quotes(message) and not item.results and (following.role, following.text) == (USER, item.text)
    }
    return request.with_items(item for at, item in enumerate(items) if at not in doubled) if doubled else request


def mended(request: Transcript, loop: Loop, skipped: Collection[int], *, is_current: bool) -> Transcript:
    """Returns a request whose history has a loop as an unbroken run would have left it.

    Args:
        request: the agent's.
        loop: of a turn that has run more than once.
        skipped: the calls whose rounds the agent was not given.
        is_current: the request belongs to that turn.
    """
    if request.member != loop.checkpoint.member:
        return request
    items = _without_debris(request.items, loop, is_current=is_current)
    if (last := _last_answer(items, loop)) is not None:
        items = _without_second_answer(items, last)
        if skipped and is_same_agent(loop.checkpoint, request):
            items, last = _with_skipped_rounds(items, last, loop, skipped)
        if not is_current and has_signed_reasoning(items) and not _has_prefix(request, items[:last], loop):
            items = [*map(_without_reasoning, items[: last + 1]), *items[last + 1 :]]
    return request if _values(items) == _values(request.items) else request.with_items(items)


def _without_debris(items: Sequence[Item], loop: Loop, *, is_current: bool) -> list[Item]:
    """Removes each try of the turn before its last. A try reaches from one copy of the message to the next."""
    message, items = loop.message, [*items]
    own_turn = rounds_of(loop.checkpoint.items)[-len(loop.calls) :]
    if sum(item.quotes(message) for group in own_turn for item in group) > 1:
        return items  # an unbroken turn has several copies too
    copies = [at for at, item in enumerate(items) if item.quotes(message)]
    for start, end in reversed([*pairwise(copies)]):
        after = next((at for at in range(end + 1, len(items)) if items[at].quotes(message)), len(items))
        is_open = is_current and after == len(items)
        tried, is_same = items[start + 1 : end], has_words_of(items[start].text, items[end].text)
        is_next_stage = not is_same and any(map(Reply(loop.final_text).is_in, tried))
        if not is_next_stage and _is_debris(tried, items[end + 1 : after], loop, is_open=is_open):
            # The first copy is the one that an unbroken run has. The last may have this request's additions.
            kept = items[end] if is_open and not items[end].results else items[start]
            items[start : end + 1] = [kept]
    return items


def _is_debris(tried: Sequence[Item], following: Sequence[Item], loop: Loop, *, is_open: bool) -> bool:
    replies, final = loop.replies, Reply(loop.final_text)
    was_begun = any(reply.is_proved_by(item) for reply in replies for item in tried)
    is_repeated = any(reply.is_proved_by(item) for reply in replies for item in following)
    if was_begun and (is_open or is_repeated):
        return True
    rounds = [reply for reply in replies[:-1] if not reply.has_calls]  # of tools that are written as text
    has_ended = any(item.is_answer and not any(reply.is_in(item) for reply in rounds) for item in tried)
    is_the_turn = is_open or any(reply.is_in(item) for reply in replies for item in following)
    if was_begun and has_ended and not any(map(final.is_in, tried)):  # start-up code has closed the turn
        return any(map(final.is_in, following))
    return is_the_turn and not has_ended


def _last_answer(items: Sequence[Item], loop: Loop) -> int | None:
    """Returns the index of a loop's last answer, after its message and its proved rounds."""
    if (reply := loop.calls[-1].reply) is None:
        return None
    names = {name for earlier in loop.replies[:-1] for name in earlier.random_ids}
    proved = [at for at, item in enumerate(items) if any(call.id in names for call in item.calls)]
    begun = proved[-1:] or [at for at, item in enumerate(items) if item.quotes(loop.message)][:1]
    return next((at for start in begun for at in range(start + 1, len(items)) if reply.is_in(items[at])), None)


def _without_second_answer(items: list[Item], last: int) -> list[Item]:
    """A runner that start-up code has begun gets the final answer too, and stores it."""
    start = last - len([*takewhile(lambda item: item.role == ASSISTANT, reversed(items[:last]))])
    answer, end = _values(items[start : last + 1]), 2 * (last + 1) - start
    return [*items[: last + 1], *items[end:]] if _values(items[last + 1 : end]) == answer else items


def _with_skipped_rounds(
    items: list[Item], last: int, loop: Loop, skipped: Collection[int]
) -> tuple[list[Item], int]:
    """Returns the items with a loop's skipped rounds, unless the agent keeps no rounds; and the new ``last``."""
    start = max((at + 1 for at in range(last) if items[at].quotes(loop.message)), default=0)
    end = last
    while end > start and items[end - 1].role == ASSISTANT:
        end -= 1
    opening, *own = rounds_of(items[start:end])
    merged: list[list[Item]] = []
    recorded = rounds_of(loop.checkpoint.items)[1:]
    for call, group in zip(reversed(loop.calls[:-1]), reversed(recorded), strict=False):
        reply = call.reply or Reply()
        if call.call in skipped:
            merged.append([*map(_without_cache_markers, _without_note(group))])
        elif own and any(map(reply.is_in, own[-1])):
            merged.append(own.pop())
        else:
            return items, last
    # An application that has gone on from its stored rounds has them twice.
    merged += [group for group in own[::-1] if not any(r.is_proved_by(i) for r in loop.replies for i in group)]
    middle = [*opening, *(item for group in reversed(merged) for item in group)]
    if not start:  # the agent's window no longer has the turn's beginning
        return items, last
    return [*items[:start], *middle, *items[end:]], last + len(middle) - (end - start)


def _without_note(items: Sequence[Item]) -> list[Item]:
    kept = []
    for item in items:
        if name := _text_member(item):
            kept.append(item._replace(value=item.value | {name: item.value[name].removesuffix(f"\n{NOTE}")}))
        elif item.results and item.text == NOTE:
            blocks = [block for block in blocks_of(item.value) if object_at(block).get("text") != NOTE]
            kept.append(Item.of(item.value | {"content": blocks}))
        elif item.text != NOTE:
            kept.append(item)
    return kept


def _has_prefix(request: Transcript, items: Sequence[Item], loop: Loop) -> bool:
    """Whether a request has the prefix to which the reasoning of a loop's last answer is bound."""

    def prefix(transcript: Transcript, items: Sequence[Item]) -> object:
        members = [transcript.body.get(name) for name in (*PREFIX_MEMBERS, *TOOL_MEMBERS)]
        return _unmarked([members, _values(items)])

    return prefix(request, items) == prefix(loop.checkpoint, loop.checkpoint.items)


# --- A lost conversation. ----------------------------------------------------------------------------------------


def has_history(loop: Loop) -> bool:
    """Returns whether a loop's requests have an answer before their turn's message."""
    items = loop.checkpoint.items
    last = max((at for at, item in enumerate(items) if item.quotes(loop.message)), default=0)
    return any(item.role == ASSISTANT for item in items[:last])


def remembers(request: Transcript, loop: Loop) -> bool:
    """Returns whether a request has the answer with which an earlier turn's loop has ended, in any place."""
    reply = loop.calls[-1].reply or Reply()
    if any(map(reply.is_in, request.items)):
        return True
    text = "".join("".join([request.instructions, *(item.text for item in request.items)]).split())
    return bool(loop.final_text) and all("".join(part.split()) in text for part in (loop.message, reply.text))


def with_history(request: Transcript, loop: Loop, message: str, *, is_first: bool) -> Transcript:
    """Gives a request the conversation up to the end of a loop, if it has the first message that followed it.

    It comes before that message, or with ``is_first`` before all others too.
    """
    at = next((at for at, item in enumerate(request.items) if item.quotes(message)), None)
    recorded = loop.checkpoint
    if at is None or not loop.final_text or request.member != recorded.member:
        return request
    if "previous_response_id" in recorded.body.keys() | request.body.keys():
        return request
    at = request.start if is_first else at
    own = {(item.role, item.text) for item in request.items[:at]}  # such as examples before every conversation
    earlier = _without_note(recorded.items[recorded.start :])
    earlier = earlier[len([*takewhile(lambda item: (item.role, item.text) in own, earlier)]) :]
    lost = [_without_reasoning(_without_cache_markers(item)) for item in earlier]
    answer = request.text_item(ASSISTANT, loop.final_text)
    return request.with_items([*request.items[:at], *lost, answer, *request.items[at:]])


# --- Items. ------------------------------------------------------------------------------------------------------


def has_signed_reasoning(items: Sequence[Item]) -> bool:
    """Returns whether some items have reasoning that a provider refuses after another prefix."""
    return any(_is_reasoning(block) for item in items for block in blocks_of(item.value))


def _is_reasoning(block: object) -> bool:
    return object_at(block).get("type") in _THINKING or "reasoningContent" in object_at(block)


def _without_reasoning(item: Item) -> Item:
    blocks = [block for block in blocks_of(item.value) if not _is_reasoning(block)]
    is_changed = blocks and len(blocks) < len(blocks_of(item.value)) and "tool_calls" not in item.value
    return item._replace(value=item.value | {"content": blocks}) if is_changed else item


def _without_cache_markers(item: Item) -> Item:
    """A request may have only four, and the agent sets its own."""
    return item._replace(value=_unmarked(item.value))


def _unmarked(value: object) -> object:
    if isinstance(value, list):
        return [_unmarked(member) for member in value if "cachePoint" not in object_at(member)]
    if isinstance(value, dict):
        kept = (pair for pair in value.items() if pair[0] != "cache_control")
        return {name: member if name == "input" else _unmarked(member) for name, member in kept}
    return value


def _values(items: Sequence[Item]) -> list[object]:
    return [item.value for item in items]
