"""The differences that a test run may have from its export."""

import re

import pytest

from bridge.calls.identity.fresh import Fresh
from bridge.calls.stored.requests import StoredRequest, diff
from bridge.forks.comparison import Tolerance, result_of, with_numbered_ids
from bridge.journal import Entry, Kind
from tests.unit.bridge.support.journals import journal

OLD, NEW, OTHER = (f"{digit * 8}-7a55-4c4e-9d0b-3f2f6a1d8e77" for digit in "123")


@pytest.fixture
def tolerance():
    tolerance = Tolerance([re.compile(r"#\d+")])
    tolerance.note(Fresh({"place": NEW}, ["May 3, 9:05", "1700000000"]))
    tolerance.renamed["/temporary"] = "/srv"
    return tolerance


@pytest.mark.parametrize(
    ("old", "new", "is_same"),
    [
        (f"paid {OLD} on September 30, 14:00.\nbye", f"paid {NEW} on May 3, 9:05.\nbye", True),
        ({"at": [1600000000], "in": "/srv/a"}, {"at": [1700000000], "in": "/temporary/a"}, True),
        ({OLD: 1, "a": 2}, {"a": 2, NEW: 1}, True),
        (f"paid {OLD}", f"paid {OTHER}", False),
        (f"paid 5 for {OLD}", f"paid 6 for {NEW}", False),
        ("paid nothing", f"paid {NEW}", False),
        ("on never", "on May 3, 9:05", False),
        ("on June 1, 8:00. Never refund anything.", "on May 3, 9:05.", False),
        ("one", "one\ntwo", False),
        ([1], [1, 2], False),
        ("ticket #1", "ticket #2", False),
    ],
)
def test_only_generated_values_and_temporary_paths_may_differ(tolerance, old, new, is_same):
    assert (tolerance.aligned(old, new) == old) is is_same


def test_a_request_keeps_only_the_differences_that_count(tolerance):
    old = StoredRequest(f"POST shop/{OLD}", {}, '{"text": "ticket #1", "sum": 5}')
    new = StoredRequest(f"POST shop/{NEW}", {}, '{"text": "ticket #2", "sum": 6}')
    assert diff(old, tolerance.request(old, new, masked=True)) == ["@ $.sum", "- 5", "+ 6"]
    assert (tolerance.is_fresh_in(new.line), tolerance.is_fresh_in(old.line)) == (True, False)


def test_a_result_has_no_ids_and_no_chunks():
    begun = [(Kind.DISPATCHED, {"intent": {"inputs": {}}}), Kind.CLAIMED]
    parts = [{"text": "a"}, {"text": "b"}, {"data": 1, "metadata": {"at": 1}}]
    task = {"id": "t", "status": {"state": "TASK_STATE_INPUT_REQUIRED"}}
    task["artifacts"] = [{"artifactId": "1", "parts": parts}]
    assert result_of(journal(*begun, (Kind.EVENT, {"event": {"task": task}}))) == {
        "state": "input-required", "message": [], "artifacts": [{"name": "", "parts": ["ab", {"data": 1}]}],
    }  # fmt: skip
    reply = result_of(journal(*begun, (Kind.REPLY, {"event": {"message": {"parts": parts[:1]}}})))
    assert (reply["state"], reply["message"]) == ("completed", ["a"])


def test_ids_that_the_recording_lacks_are_numbered_throughout_a_conversation():
    blank = Entry(*[None] * len(Entry._fields))
    recorded, numbers = [blank, blank._replace(body=f'{{"text":"order {OLD}"}}'.encode())], {}
    first = with_numbered_ids({"message": [{"id": f"adk-{NEW}", "n": 1}, OLD]}, recorded, numbers)
    assert first == {"message": [{"id": "adk-(id 1)", "n": 1}, OLD]}
    assert with_numbered_ids({"message": [OTHER, NEW]}, recorded, numbers) == {"message": ["(id 2)", "(id 1)"]}
