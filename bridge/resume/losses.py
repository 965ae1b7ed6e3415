"""Decides whether a run may have an effect although its agent has lost its memory of earlier turns or rounds."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from bridge.a2a.turns.repeats import DRIVER, TaskRecord
from bridge.admission import FILE_VERBS, Admitted, Exempt, Fact, Use
from bridge.resume.bookkeeping import covers_file

UNPROVED: Final = "nothing proves that they were this caller's"
_WORD: Final = re.compile(r"[A-Z]?[a-z]+")
_CHANGES: Final = re.compile(
    "add|append|buy|change|choose|clear|create|delete|drop|enable|increment|insert|keep|pick|push|put|register"
    "|remember|remove|reserve|save|select|set|store|switch|take|update|write"
)
_STATE: Final = re.compile("(?:basket|book|cart|item|memory|note|order|record|todo)s?")
"""These may name what a tool reads, too."""
_CART: Final = re.compile(r"(?i)cart|basket")
_FILLS: Final = re.compile(r"(?i)(?:add|put|remove|remember)(?:[_-]?items?)?")
_READS: Final = frozenset(
    ("check", "fetch", "find", "get", "glob", "grep", "list", "lookup", "query", "read", "search", "show", "view")
)


def only_reads(tool: str) -> bool:
    """Returns whether a tool is named for a read."""
    words = _words(tool)
    return not _READS.isdisjoint(words) and not any(map(_CHANGES.fullmatch, words))


def changes_memory(tools: Iterable[str]) -> bool:
    """Returns whether one of some tools, which have changed nothing outside the agent, is named for a change."""
    words = (word for tool in tools if not only_reads(tool) for word in _words(tool))
    return any(_CHANGES.fullmatch(word) or _STATE.fullmatch(word) for word in words)


def fills_cart(tools: Iterable[str], uses: Iterable[tuple[str, str]]) -> bool:
    """Returns whether a tool is named for collecting items, and has left only files that are no such collection.

    Those files are then a log, and the items were in memory.
    """
    collects = any(not only_reads(tool) and (_CART.search(tool) or _FILLS.fullmatch(tool)) for tool in tools)
    return collects and all(
        verb in FILE_VERBS and not _CART.search(name.rpartition("/")[2]) for verb, name in uses
    )


def _words(tool: str) -> list[str]:
    return [word.lower() for word in _WORD.findall(tool)]


def is_preventable(use: Use, answer: Admitted | Exempt) -> bool:
    """Returns whether a use is an unrecorded one that a known run is about to make."""
    is_announced = Fact.SEEN not in use.facts and Fact.NO_RUN not in use.facts
    return answer is Admitted.UNRECORDED and is_announced and not use.target.startswith(DRIVER)


def is_settled(tasks: Sequence[TaskRecord], holds: Callable[[TaskRecord], bool]) -> bool:
    """Returns whether a store keeps a conversation, or an operator has let this process go on without it."""
    return any(task.calls.has_lasting_session or (task.may_forget and holds(task)) for task in tasks)


def is_routine(target: str, tasks: Sequence[TaskRecord], *, is_step: bool, is_doubted: bool) -> bool:
    """Returns whether a write may be part of keeping the conversation, and so is no act.

    Args:
        target: that of a step, or else a path, an address or a program.
        tasks: those of the conversation.
        is_step: the write is recorded.
        is_doubted: the run's first prompt will show whether the agent has the turns. Until then, the agent may
            be loading or saving them wherever it has written before.
    """
    if is_step:
        return is_doubted and any(target in task.calls.affected for task in tasks)
    return is_doubted or covers_file({place for task in tasks for place in task.calls.books}, target)
