"""Compares what a killed and an unkilled run of a test have left in files and SQLite tables.

It does not ask the journal, so it also finds writes that no hook has seen. Two unkilled runs show what varies
anyway, such as a process id. One of them starts the agent twice, as a killed run does.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from bridge.admission import is_declared
from bridge.calls.identity.keys import MASKS
from bridge.resume.bookkeeping import covers_file, place_of, private_directories
from bridge.step_kinds import DATABASES

BINARY: Final = "(binary)"
"""Begins the one line that stands for a file which is no text."""
_FRESH: Final = [re.compile(each) for each in MASKS.values()]
_DERIVED: Final = re.compile(r"/(?:__pycache__|node-compile-cache|\.\w+_cache)/|/\.git/(?!refs/(?:heads|tags)/)")
_LOG: Final = re.compile(r"\.log(?:\.\d+)?$|/_?logs?/[^/]+$")
_CODING_AGENT: Final = re.compile(
    r"/\.(?:claude|codex|gemini|pi|qwen)[/.]|/\.(?:local/\w+|config)/opencode/"
    r"|/claude-\d+/(?:fswatch-probe-|.*/tasks/\w+\.output$)"  # a model's own files may lie beside these
)
_SHOWN_MAX: Final = 3


class Place(NamedTuple):
    """A file, or a table in it."""

    path: str
    table: str = ""

    def __str__(self) -> str:
        return f"the table {self.table} of {self.path}" if self.table else self.path


class Change(NamedTuple):
    """The lines or rows that a run has added and removed.

    Attributes:
        directory: for a new file, the nearest directory that the run has not made; otherwise "".
    """

    directory: str
    added: Counter[str]
    removed: Counter[str]


Changes = Mapping[Place, Change]


class Difference(NamedTuple):
    """A place that a kill has left otherwise, the lines of a diff, and the reason if that does not count."""

    place: Place
    lines: list[str]
    excuse: str


class Rules(NamedTuple):
    """The user's declarations, the temporary directories, the databases with sessions, and the bookkeeping."""

    masks: Sequence[re.Pattern[str]] = ()
    repeatable: Sequence[str] = ()
    temporary: Collection[str] = ()
    sessions: Collection[str] = ()
    books: Collection[str] = ()

    def differences(self, killed: Changes, unkilled: Sequence[Changes]) -> list[Difference]:
        """Returns the places in which a killed run equals none of the unkilled ones."""
        shared = {*killed}.intersection(*unkilled)
        after, *controls = (self._lines(each, shared) for each in (killed, *unkilled))
        found = []
        for key in sorted({*after}.union(*controls)):
            (place, excuse), lines, usual = key, after[key], [each[key] for each in controls]
            if lines not in usual:
                diff = [f"- {each}" for each in usual[0] - lines][:_SHOWN_MAX]
                diff += [f"+ {each}" for each in lines - usual[0]][:_SHOWN_MAX]
                varies = "varies without a kill too" if varies_alike(lines, usual[0], usual[-1]) else ""
                found.append(Difference(place, diff, excuse or varies))
        return found

    def _lines(self, run: Changes, shared: Collection[Place]) -> dict[tuple[Place, str], Counter[str]]:
        """New files that not every run has may have random names, so those of a directory are taken together."""
        found = defaultdict[tuple[Place, str], Counter[str]](Counter)
        for place, change in run.items():
            if _DERIVED.search(place.path):
                continue
            key, prefix = (place, self._excuse(place, change)), ""
            if change.directory and place not in shared:
                is_temporary = change.directory in self.temporary
                key = Place(f"{change.directory}/*"), key[1] or ("temporary" if is_temporary else "")
                prefix = re.sub(r"\d{4,}", "…", self._masked(f"{place}: ".replace(f"{change.directory}/", "")))
            for verb, lines in (("", change.added), ("(removed) ", change.removed)):
                for line, count in lines.items():
                    found[key][prefix + verb + self._masked(line)] += count
        return found

    def _masked(self, text: str) -> str:
        return _masked(text, (*self.masks, *_FRESH))

    def _excuse(self, place: Place, change: Change) -> str:
        if is_declared(place.path, self.repeatable):
            return "declared repeatable"
        if is_bookkeeping(self.books, place.path) or place_of(DATABASES + place.path, place.table) in self.books:
            return "the agent's bookkeeping, which a resume writes again"
        if place.table and place.path in self.sessions:
            return "a framework's session store, which keeps traces of a rewind"
        if _CODING_AGENT.search(place.path):
            return "a coding agent's own state"
        is_text = not (place.table or any(each.startswith(BINARY) for each in change.added))
        if is_text and _LOG.search(place.path):  # a database may call its data a log too
            return "taken for a log"
        return "taken for a cache" if "/.cache/" in place.path else ""


def is_bookkeeping(books: Collection[str], path: str) -> bool:
    """Returns whether a file is bookkeeping, or in a hidden directory with some.

    Random parts of names do not count: each run may have its own file, and a kill may precede its evidence.
    """
    places = {_masked(place, _FRESH) for place in books}
    is_private = f"{path}/".startswith(private_directories(books, (), ""))
    return is_private or covers_file(places, _masked(path, _FRESH))


def _masked(text: str, masks: Sequence[re.Pattern[str]]) -> str:
    for mask in masks:
        text = mask.sub("…", text)
    return text


def varies_alike(killed: Counter[str], first: Counter[str], second: Counter[str]) -> bool:
    """Whether the killed run has the size of an unkilled one, and the words on which those two agree."""
    after, one, other = (
        Counter(re.findall(r"[\w.+/=…-]+", "\n".join(each.elements()))) for each in (killed, first, second)
    )
    has_steady_words = all(after[word] == count for word, count in one.items() if other[word] == count)
    has_size = (killed.total(), after.total()) in ((first.total(), one.total()), (second.total(), other.total()))
    return first != second and has_size and has_steady_words
