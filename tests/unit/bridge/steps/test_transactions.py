"""Which recorded transaction answers a statement, and when none may."""

import pytest

from bridge.calls.identity.keys import CallContext, Effect
from bridge.calls.stored.ledger import CallLedger
from bridge.calls.stored.requests import RequestWriter
from bridge.journal import Kind
from bridge.steps.history import History
from bridge.steps.kinds import transaction
from bridge.steps.kinds.catalog import kind_of
from bridge.steps.kinds.transaction import NO_ROWS, OTHER_DATABASE, Transactions

TARGET = "sql:db.example:5432/shop"


def write(call, *keys, xid="", status=200, database="A", run=1):
    intent = {"phase": "intent", "call": call, "run": run, "target": TARGET, "label": "SQL", "key": f"k{call}"}
    intent |= {"effect": "idempotent" if xid else "once", "idempotency_key": f"i{call}"}
    intent |= {"transaction": {"database": database, "xid": xid, "tables": ["orders"]}}
    intent |= {"rows": [[each, f"{each} of {call}" if each != "same" else ""] for each in keys]} if keys else {}
    return [(call, intent), *([(call + 1, {"phase": "answer", "call": call, "status": status})] if status else [])]


def reads(position, *keys, run=1, **more):
    rows = [
        {"id": f"{position}.{at}", "target": TARGET, "database": "A", "rows": [[key, str(at)]], "commits": True}
        for at, key in enumerate(keys)
    ]
    return [(position, {"phase": "reads", "call": 0, "run": run, "secret_rows": rows, **more})]


def loaded(*groups, sends=True, begins_at=0):
    found = Transactions(history := History(2), sends=sends)
    for position, body in (each for group in groups for each in group):
        history.apply(position, Kind.CALL, body)
        found.apply(position, body)
    found.end_loading(begins_at)
    return found, history


def results(recorded, key, database="A"):
    """Takes every read of one statement."""
    found = []
    while (held := recorded.next(TARGET, database, None, 0, key)) is not None:
        found.append(recorded.end(held, 1, commits=True).rows[0][1])
    return found


def test_equal_reads_are_given_once_and_in_order():
    recorded, _ = loaded(reads(1, "a", "b", "a"))
    assert (results(recorded, "a"), results(recorded, "a", "B"), recorded.has_any(TARGET)) == (
        ["0", "2"],
        [],
        True,
    )
    assert (results(recorded, "b"), recorded.has_any(TARGET)) == (["1"], False)


def test_reads_that_are_used_dropped_own_or_before_the_runs_start_are_not_given():
    later = reads(6, run=1, used=["5.0"], dropped=["5.1"]), reads(7, "a", run=2, used=["5.2"])
    recorded, history = loaded(
        [(2, {"phase": "answer", "call": 0})], reads(1, "a"), reads(5, "a", "a", "a", "a"), *later, begins_at=3
    )
    assert results(recorded, "a") == ["0", "3"]
    history.apply(9, Kind.STEP, {"state": {}})
    assert history.begins_at(from_turn=False) == 9


def test_a_new_write_outdates_the_reads_that_no_connection_holds():
    recorded, _ = loaded(reads(1, "a", "b"))
    recorded.next(TARGET, "A", None, 0, "a")
    assert [recorded.drop_reads(), recorded.drop_reads()] == [{"dropped": ["1.1"]}, {}]


def test_a_transaction_changes_to_one_that_began_alike_and_gave_the_same_rows():
    recorded, _ = loaded(write(1, "same", "x"), write(3, "same", "y"), write(5, "same", "y", "z"), write(7))
    held = recorded.next(TARGET, "A", None, 0, "same")
    assert recorded.next(TARGET, "A", held, 1, "x") is held
    held = recorded.next(TARGET, "A", held, 1, "y")
    assert (held.call, recorded.next(TARGET, "A", held, 2, "z")) == (3, None)
    assert (recorded.end(held, 2, commits=False), recorded.end(held, 2, commits=True)) == (None, held)


def test_a_later_try_replaces_the_rows_of_a_write_and_a_used_write_has_none():
    recorded, history = loaded(write(1, "a", status=0), write(1, "b"), write(3, "c"))
    history.cancel_retry(history.unused[3])
    assert [bool(recorded.next(TARGET, "A", None, 0, key)) for key in "abc"] == [False, True, False]


def test_the_server_settles_a_doubtful_write_and_confirms_the_others():
    doubtful = [write(call, "a", xid=str(call), status=0) for call in (1, 3, 5)]
    done = write(7, "b", xid="7"), write(9, "c", xid="9"), write(11, "d", xid="11", status=422)
    recorded, history = loaded(*doubtful, *done, write(13, "e", xid="13", database="B"))
    assert recorded.to_check(TARGET, "A") == [("1", True), ("3", True), ("5", True), ("7", False), ("9", False)]
    statuses = {"1": "committed", "3": "aborted", "5": "in progress", "7": "forgotten", "9": "aborted"}
    assert recorded.check(TARGET, statuses) == [(1, True), (3, False)]
    assert history.unused[5].effect is Effect.ONCE
    assert [bool(recorded.next(TARGET, "A", None, 0, key)) for key in "abcde"] == [0, 1, 0, 1, 0]


def test_a_write_stands_only_for_one_that_was_given_its_rows_on_the_same_database():
    recorded, history = loaded(write(1, "a"))
    reasons = [recorded.objection(history.unused[1], name, has_run=ran) for name in "AB" for ran in (False, True)]
    assert reasons == ["", NO_ROWS, OTHER_DATABASE, OTHER_DATABASE]
    recorded, history = loaded(write(1, "a"), sends=False)
    assert recorded.objection(history.unused[1], "B", has_run=True) == ""


def test_another_databases_writes_do_not_count():
    recorded, _ = loaded(write(1, "a"))
    assert (recorded.has_any(TARGET), recorded.has_any("sql:/a.db")) == (True, False)


def test_a_new_query_must_not_see_a_table_that_an_unused_write_has_changed():
    recorded, history = loaded(write(1, "a"), write(3, "b", database="B"))
    assert "orders further on" in recorded.conflict(TARGET, "A", ["select", "orders"])
    assert (recorded.conflict(TARGET, "B", ["orders"]), recorded.conflict(TARGET, "A", [])) == (OTHER_DATABASE, "")
    recorded.give_up_others(TARGET, "B")
    assert [each.call for each in history.unused_effects()] == [3]


@pytest.mark.parametrize(
    ("xid", "declared", "effect"),
    [("", [], Effect.ONCE), ("7@1", [], Effect.IDEMPOTENT), ("", ["db.example"], Effect.REPEATABLE)],
)
def test_a_commit_is_an_effect_whose_values_are_not_stored(xid, declared, effect):
    request = {"target": TARGET, "fresh": "", "xid": xid, "summary": "DELETE\n x", "statements": [], "values": []}
    call = transaction.identify(request, CallContext(), declared)
    assert (kind_of(call), call.effect, call.label, call.private) == (
        transaction,
        effect,
        "SQL DELETE x",
        ("values",),
    )


@pytest.mark.parametrize(
    ("text", "target"),
    [
        ("postgresql+asyncpg://ann:a@b@db.example:5432/shop?ssl=true", TARGET),
        ("postgres://DB.example/shop", TARGET), ("db.example:5432", TARGET), ("*.example", TARGET),
        ("sqlite:////data/a.db", "sql:/data/a.db"), ("sqlite+aiosqlite:///a.db?x", "sql:/data/a.db"),
        ("/data/*", "sql:/data/a.db"),
    ],
)  # fmt: skip
def test_a_database_is_declared_as_people_write_it(text, target):
    assert transaction.is_declared(target, [transaction.declared_form(text)])
    assert not transaction.is_declared("sql:other:5432/shop", [transaction.declared_form(text)])


@pytest.mark.parametrize(
    ("rows", "statement", "member"),
    [
        ("tea", "SELECT item", "rows"), ("x", "SELECT * FROM Secrets", "secret_rows"),
        ("API_KEY", "SELECT *", "secret_rows"), ("known value", "SELECT code", "secret_rows"),
    ],
)  # fmt: skip
def test_rows_that_may_hold_a_secret_go_into_the_encrypted_member(rows, statement, member):
    assert transaction.rows_member(rows, [statement], [*RequestWriter().secrets, b"known value"]) == {member: rows}


def test_the_review_of_a_statement_gives_its_reason():
    ledger = CallLedger()
    ledger.apply({"phase": "held", "call": 1, "label": "SQL SELECT", "reason": "diverged", "use": NO_ROWS})
    assert NO_ROWS in ledger.review()["detail"]


@pytest.mark.parametrize(
    ("opened", "root", "exported"),
    [
        ("/ci/shop.db", "/ci", "/ann/shop.db"),
        ("/ci/data/shop.db", "/ci", "/ann/data/shop.db"),
        ("/ci/other.db", "/ci", "/ci/other.db"),
        ("/srv/shop.db", "/ci", "/srv/shop.db"),
        ("/ann/moved.db", "/ann", "/ann/moved.db"),
    ],
)
def test_a_tests_file_stands_for_the_exported_one_at_the_same_relative_path(opened, root, exported):
    [(_, intent), _] = write(1, "a")
    files = ("/ann/data/shop.db", "/ann/shop.db", "/ann/data/moved.db")
    recorded, _ = loaded(
        [(at, intent | {"call": at, "target": f"sql:{each}"}) for at, each in enumerate(files, 1)]
    )
    assert recorded.exported_target(f"sql:{opened}", [root]) == f"sql:{exported}"
