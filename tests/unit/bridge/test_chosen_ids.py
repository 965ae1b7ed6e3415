"""A chosen task id has journals with safe names, from which it can be read back."""

import re

import pytest

from bridge.errors import BrokenChain
from bridge.lifecycle.chosen_ids import as_uuid, chosen_id, journal_id, public_id
from bridge.lifecycle.envelope import handoff_id, intent_of_message, verify_envelope

UUID = "3f2b8c1e-9d4a-4f6b-8a7c-0e1d2c3b4a59"
ODD = ["../a", "..", "a\0", "ü", "a\n", "-x", "_a.try1", "%41", "a:41~", "members", UUID.replace("-4f6b", "-8f6b")]


@pytest.mark.parametrize("chosen", [UUID, "1", "Task_1.a", *ODD])
def test_each_journal_has_a_safe_name_of_its_own(chosen):
    names = [journal_id(chosen, number) for number in (0, 1, 12)]
    assert len({*names}) == 3
    assert (names[0] == chosen) == (chosen not in ODD)
    assert all(re.fullmatch(r"\w[\w.:-]*", each, re.ASCII) and public_id(each) == chosen for each in names)


def test_the_spellings_of_a_uuid_are_one_id():
    spellings = (UUID, UUID.upper(), f"urn:uuid:{UUID}", f"{{{UUID}}}", UUID.replace("-", ""))
    assert {*map(as_uuid, spellings)} == {UUID.replace("-", "")}
    assert not as_uuid("task-1")


def test_an_envelope_has_the_id_that_its_message_chose():
    intent = intent_of_message({"message": {"messageId": "m", "taskId": "a/b"}})
    key = {"tenant": "", "principal": "p", "task": None, "messageId": "m", "generation": 0}
    dispatched = {"intent": intent, "handoff": handoff_id(intent), "key": key}
    verify_envelope(dispatched | {"task": journal_id("a/b", 2)})
    with pytest.raises(BrokenChain):
        verify_envelope(dispatched | {"task": "other"})
    assert not chosen_id({"intent": {"kind": "a2a.adopted", "inputs": {"message": {"taskId": "t"}}}})
