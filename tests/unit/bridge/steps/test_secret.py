"""Which outputs and which tasks may hold a replayed secret."""

import pytest

from bridge.calls.stored.ledger import CallLedger
from bridge.journal import Kind
from bridge.steps.kinds.secret import ProcessSecrets, User, marks_of, words_with
from tests.unit.bridge.steps.test_value import Journal, given

IV = "5f3a9c2e7b1d4a6c8e0f2b4d"
DRAWN = {"secrets": {"iv": IV}, "texts": {"iv": [IV[:12]]}}
ID, OTHER_ID = "3f2b8c1e-5a4d-4e6f-9b7a-0c1d2e3f4a5b", "00000000-5a4d-4e6f-9b7a-0c1d2e3f4a5b"


def parts(*values):
    return [{"text": each} if isinstance(each, str) else {"data": each} for each in values]


def chunk(*values, name="a", append=False, **members):
    artifact = {"artifactId": name, "parts": parts(*values), **members}
    return {"artifactUpdate": {"artifact": artifact, "append": append}}


def more(*values):
    return chunk(*values, append=True)


def said(*values, role="ROLE_AGENT"):
    return {"statusUpdate": {"status": {"message": {"role": role, "parts": parts(*values)}}}}


def rerun_after(*events):
    task = Journal()
    task.drew(**DRAWN)
    for event in events:
        task.add(Kind.EVENT, event=event)
    assert given(task.rerun()) == {"iv": IV}
    return task


def shows(task, *events):
    """Returns whether the run may show all of these events."""
    entries = [entry for event in events for entry in task.values.check_output(event, "an output")]
    for entry in entries:
        task.add(**entry)
    return not any("refused" in each for each in entries)


@pytest.mark.parametrize(
    ("before", "again"),
    [
        ([chunk(f"{IV} one")], [chunk("new", name="b"), chunk(f"{IV} one", name="c"), said(f"{IV} two")]),
        ([chunk(IV), more(" one")], [chunk(IV[:5]), more(f"{IV[5:]} o"), more("ne"), more(" and two")]),
        ([chunk(IV), more(" one")], [{"task": {"artifacts": [{"parts": parts(IV, " one")}]}}, said(IV)]),
        ([said({"id": ID, "iv": IV})], [said({"iv": IV, "id": OTHER_ID})]),
        ([chunk(IV, metadata={"at": 1})], [chunk(IV, metadata={"at": 2})]),
        ([said(f"{IV} one"), said(f"{IV} two")], [said(f"{IV} two"), said(f"{IV} three")]),
        ([said(f"{IV} one")], [said(f"{IV}?", role="ROLE_USER")]),
    ],
)
def test_a_secret_may_be_shown_as_before_and_then_with_anything(before, again):
    assert shows(rerun_after(*before), *again)


@pytest.mark.parametrize(
    ("before", "again"),
    [
        ([chunk(f"{IV} one")], [chunk(f"{IV} two")]),
        ([chunk(IV, "one")], [chunk(IV, "two")]),
        ([chunk(IV), more("one")], [chunk(IV), more("two")]),
        ([chunk("one"), more(IV)], [chunk("two"), more(IV[:5]), more(IV[5:])]),
        ([chunk("one", metadata={"iv": IV})], [chunk("two", metadata={"iv": IV})]),
        ([said({"iv": IV, "text": 1})], [{"message": {"parts": parts({"iv": IV, "text": 2})}}]),
        ([said(f"{IV} one"), said(f"{IV} two")], [said(f"{IV} one"), said(f"{IV} three")]),
        ([chunk(f"{IV} one")], [chunk("XzqcLnsdSmyODytN two")]),  # in base64
        ([said("nothing")], [said(IV)]),
    ],
)
def test_a_secret_with_other_content_needs_a_review_and_is_withdrawn(before, again):
    task, ledger = rerun_after(*before), CallLedger()
    assert ledger.secret_review() is None
    assert not shows(task, *again)
    ledger.apply(task.bodies()[-1])

    assert ledger.secret_review() == ledger.review()
    assert ledger.review()["reason"] == "secret_reused"
    assert given(task.rerun()) == {}
    assert IV[:12] in task.values.shown.withdrawn


def test_a_secret_is_redacted_beyond_its_mark():
    assert words_with([IV[:12]], f"/keys?iv={IV}&a=1") == [IV]


OWNER, OTHER = User("owner", "chat"), User("other", "other chat")


@pytest.fixture
def process():
    secrets = ProcessSecrets()
    secrets.add(User("owner"), "token", [marks_of([IV], None)])
    assert not secrets.misused(OWNER, IV, ())
    return secrets


def test_a_secret_belongs_to_its_conversation(process):
    assert not process.misused(User("later", "chat"), IV, ())
    assert not process.misused(OTHER, "no secret", ())
    assert process.misused(OTHER, IV, ())
    assert process.misused(User(""), IV, ())


def test_an_echo_does_not_pass_a_secret_on(process):
    assert process.misused(OTHER, IV, ())
    process.note_answer(OTHER, IV)

    assert process.misused(OTHER, IV, ())


def test_a_withdrawn_secret_is_kept_from_its_own_task(process):
    process.revoke(["another"])
    assert not process.misused(OWNER, IV, ())
    process.revoke([IV[:12]])

    assert process.misused(OWNER, IV, ())
