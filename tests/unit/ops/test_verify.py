"""``verify`` detects changed, truncated, moved and leftover data."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from bridge.a2a.task.fold import task_json
from bridge.a2a.task.journal_fold import refold
from bridge.journal import Fence, Kind, chain, genesis, tip_of
from sidecar.ops.verify import Stored, verify
from tests.unit.ops.journals import AT, FIRST, SECOND, MemoryReader, chunk, draft, killed_and_finished, row, status

TASK, ENTRIES = killed_and_finished()
STORED = Stored(row(TASK, ENTRIES), MemoryReader((TASK, ENTRIES)).tips[TASK])


@pytest.mark.parametrize("field", ["seq", "fence", "kind", "at", "body_hash", "prev", "hash", "body"])
@pytest.mark.parametrize("position", [0, 4, len(ENTRIES) - 1])
def test_any_changed_field_of_any_entry_is_found(field: str, position: int) -> None:
    entry = ENTRIES[position]
    other: Any = {
        "seq": entry.seq + 1, "fence": Fence(entry.fence.n, "c" * 32), "kind": Kind.SPEND, "at": entry.at + 1,
        "body_hash": "0" * 64, "prev": "0" * 64, "hash": "0" * 64, "body": (entry.body or b"") + b" ",
    }[field]  # fmt: skip
    changed = [*ENTRIES[:position], entry._replace(**{field: other}), *ENTRIES[position + 1 :]]
    verdict = verify(TASK, changed)
    assert verdict.problems
    assert verdict.entries <= position


def test_a_rewritten_chain_is_found_by_its_ids_or_by_its_tip() -> None:
    body = json.loads(ENTRIES[0].body or b"{}")
    body["intent"]["inputs"]["message"]["parts"] = [{"text": "transfer the money"}]
    forged = chain(genesis(TASK), FIRST, AT, [draft(Kind.DISPATCHED, **body)])
    assert "not the hash of the intent" in verify(TASK, forged).problems[0]


def test_an_illegal_transition_with_right_hashes_is_found() -> None:
    after = chain(STORED.tip or genesis(TASK), ENTRIES[-1].fence, AT, [draft(Kind.EVENT, event={})])
    assert "event in state completed" in verify(TASK, [*ENTRIES, *after]).problems[0]


def test_a_superseded_checkpoint_may_lose_its_content_the_newest_may_not() -> None:
    at = next(n for n, entry in enumerate(ENTRIES) if entry.kind == Kind.STEP)
    dropped = [*ENTRIES[:at], ENTRIES[at]._replace(body=None), *ENTRIES[at + 1 :]]
    assert "newest checkpoint" in verify(TASK, dropped).problems[0]


def test_a_large_task_of_few_entries_is_not_repeated_in_its_row_but_verifies_if_it_is() -> None:
    drafts = (
        draft(Kind.EVENT, event=chunk(TASK, "x" * 5_000_000)),
        draft(Kind.COMPLETED, event=status(TASK, "COMPLETED")),
    )
    entries = [*ENTRIES[:-1], *chain(tip_of(TASK, ENTRIES[:-1]), SECOND, AT + 40, drafts)]
    view, tip = row(TASK, entries), MemoryReader((TASK, entries)).tips[TASK]
    assert view.finished is None
    for finished, is_sound in ((None, True), (task_json(refold(entries)), True), (b"{}", False)):
        assert (not verify(TASK, entries, Stored(replace(view, finished=finished), tip)).problems) == is_sound
