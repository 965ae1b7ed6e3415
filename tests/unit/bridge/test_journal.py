import json
from hashlib import sha256
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bridge.canonical import canonical
from bridge.errors import BrokenChain
from bridge.journal import (
    NO_FENCE,
    Draft,
    Entry,
    Fence,
    Kind,
    Tip,
    chain,
    check_link,
    entry_hash,
    from_line,
    genesis,
    tip_of,
    to_line,
    verify,
)
from tests.unit.bridge.support.journals import TASK, walks

MANY = settings(deadline=None, max_examples=75)


@settings(deadline=None)
@given(walks())
def test_a_chain_verifies_and_survives_an_export(walk: Any) -> None:
    entries = walk[2]
    assert verify(TASK, entries) == tip_of(TASK, entries)
    assert [from_line(to_line(TASK, entry) + b"\n") for entry in entries] == [(TASK, entry) for entry in entries]
    for entry in entries:
        header = {
            "seq": entry.seq,
            "fence": {"n": entry.fence.n, "session": entry.fence.session},
            "kind": entry.kind.value,
            "at": entry.at,
            "body_hash": entry.body_hash,
            "prev": entry.prev,
        }
        assert sha256(canonical(header)).hexdigest() == entry.hash
        assert json.loads(to_line(TASK, entry))["seq"] == entry.seq


def test_hashes_are_fixed_for_ever() -> None:
    assert genesis("t") == Tip(NO_FENCE, 0, sha256(b"dhp-journal:t").hexdigest())
    assert entry_hash(1, Fence(1, "s"), "event", 5, "aa", "bb") == (
        sha256(
            b'{"at":5,"body_hash":"aa","fence":{"n":1,"session":"s"},"kind":"event","prev":"bb","seq":1}'
        ).hexdigest()
    )


def change_byte(text: bytes, data: st.DataObject) -> bytes:
    at = data.draw(st.integers(0, len(text) - 1))
    other = data.draw(st.integers(0, 255).filter(lambda byte: byte != text[at]))
    return text[:at] + bytes([other]) + text[at + 1 :]


def changed(entry: Entry, field: str, data: st.DataObject) -> Entry:
    """The entry with one field changed to another value of its type."""
    if field == "fence.n":
        return entry._replace(
            fence=entry.fence._replace(n=data.draw(other_than(st.integers(0, 99), entry.fence.n)))
        )
    if field == "fence.session":
        session = data.draw(other_than(st.text("s0123456789", max_size=3), entry.fence.session))
        return entry._replace(fence=entry.fence._replace(session=session))
    if field == "kind":
        return entry._replace(kind=data.draw(other_than(st.sampled_from(list(Kind)), entry.kind)))
    value: Any = getattr(entry, field)
    other: Any
    if isinstance(value, int):
        other = data.draw(other_than(st.integers(0, 10_000), value))
    else:
        other = change_byte(value.encode() if isinstance(value, str) else value, data)
        other = other.decode("latin-1") if isinstance(value, str) else other
    fields: dict[str, Any] = {field: other}
    return entry._replace(**fields)


def other_than(strategy: st.SearchStrategy[Any], value: Any) -> st.SearchStrategy[Any]:
    return strategy.filter(lambda drawn: drawn != value)


@MANY
@given(
    walks(min_size=1),
    st.sampled_from(["seq", "fence.n", "fence.session", "kind", "at", "body_hash", "prev", "hash", "body"]),
    st.data(),
)
def test_any_changed_field_of_any_entry_is_found(walk: Any, field: str, data: st.DataObject) -> None:
    entries = list(walk[2])
    at = data.draw(st.integers(0, len(entries) - 1))
    entries[at] = changed(entries[at], field, data)
    with pytest.raises(BrokenChain) as caught:
        verify(TASK, entries)
    assert caught.value.seq in (entries[at].seq, at + 1, at + 2)


@MANY
@given(walks(min_size=2), st.data())
def test_a_missing_repeated_or_moved_entry_is_found(walk: Any, data: st.DataObject) -> None:
    entries = walk[2]
    at = data.draw(st.integers(0, len(entries) - 2))
    missing = entries[:at] + entries[at + 1 :]
    repeated = entries[: at + 1] + entries[at:]
    moved = [*entries[:at], entries[at + 1], entries[at], *entries[at + 2 :]]
    for wrong in (missing, repeated, moved):
        with pytest.raises(BrokenChain):
            verify(TASK, wrong)


def test_an_older_fence_after_a_newer_one_is_found() -> None:
    tip = Tip(Fence(3, "s"), 1, "0" * 64)
    (entry,) = chain(tip, Fence(2, "s"), 1, [Draft(Kind.EVENT, b"{}")])
    with pytest.raises(BrokenChain):
        check_link(tip, entry)


def test_a_line_that_is_cut_off_in_its_body_is_no_entry() -> None:
    with pytest.raises(BrokenChain, match="cut off"):
        from_line(b'{"seq":1,"body":{"text":"a')
