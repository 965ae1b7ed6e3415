"""Classification of damaged tasks as lost, repeated or forked.

``checker`` reports violations by invariant; this module counts them by task and by their effect on a client. It
shares no code with the product.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

from sidecar.storm.checker import FINAL, final_task
from sidecar.storm.fold import TERMINAL, Folded, terminal
from sidecar.storm.record import Record
from sidecar.storm.script import outcome
from sidecar.storm.sights import folded

Json = dict[str, Any]
LOST, REPEATED, FORKED = "lost", "repeated", "forked"
_IN_FILES = re.compile(r"task (\S+): (?:committed otherwise|it has \d+ ends|fence )")


def harms(record: Record, wrong: Sequence[str]) -> dict[str, list[str]]:
    """Returns the ids of the lost, repeated and forked tasks.

    Args:
        record: the storm's history.
        wrong: the findings of ``files.disagreements``.
    """
    found: dict[str, set[str]] = {LOST: set(), REPEATED: set(), FORKED: set()}
    found[FORKED].update(match[1] for match in map(_IN_FILES.search, wrong) if match)
    for task, script in record.scripts.items():
        if script.kind == "echo":  # answered with a Message
            continue
        for harm in (*_of_streams(record, task), *_of_the_end(record, task)):
            found[harm].add(task)
    begun: dict[str, set[str]] = {}
    for op in record.ops:
        if op.first and op.task:
            begun.setdefault(op.note["message"], set()).add(op.task)
    for tasks in begun.values():
        found[REPEATED].update(tasks if len(tasks) > 1 else ())
    return {harm: sorted(tasks) for harm, tasks in found.items()}


def _of_streams(record: Record, task: str) -> Iterator[str]:
    events: dict[int, Json] = {}
    ends = set()
    for op in record.streams.get(task, []):
        seen = Counter(number for _, number, _ in op.frames if number is not None)
        if any(times > 1 for times in seen.values()):
            yield REPEATED
        for _, number, event in op.events:
            if number is not None and events.setdefault(number, event) != event:
                yield FORKED
            if terminal(event):
                ends.add(number)
    if len(ends) > 1:
        yield REPEATED


def _of_the_end(record: Record, task: str) -> Iterator[str]:
    final = final_task(record, task)
    if final is None or final.state not in TERMINAL:
        yield LOST
        return
    at_gates = [folded(op.end["answer"]) for op in record.gets.get(task, []) if op.client == FINAL]
    if any(each.whole != final.whole for each in at_gates):
        yield FORKED
    script = record.scripts[task]
    if script.kind == "paid" and any(len(keys) > 1 for (by, _), keys in record.paid.items() if by == script.nonce):
        yield REPEATED
    if final.state == "COMPLETED":
        yield from _of_the_words(record, task, final)


def _of_the_words(record: Record, task: str, final: Folded) -> Iterator[str]:
    script = record.scripts[task]
    whole = outcome(script, [*record.answers.get(task, []), *[""] * script.questions])
    said = [text for _, text in final.said]
    if said != whole.said:
        yield LOST if len(said) < len(whole.said) else REPEATED
    shown = dict(final.by_name)
    if len(final.by_name) != len(shown) or shown.keys() - whole.artifacts.keys():
        yield REPEATED
    for name, text in whole.artifacts.items():
        if shown.get(name, "") != text:
            yield LOST if len(shown.get(name, "")) < len(text) else REPEATED
